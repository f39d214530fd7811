//! Packed lists, which copy a partition: many keys per reply, in pages of bounded size that may share a view.

use std::sync::Arc;

use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_shard_protocol::protocol::request::HeldView;
use odgm_shard_protocol::protocol::{Code, End, Plane, Refusal, cursor, pack};
use odgm_transport::session::ReplyStream;
use openraft_rt::Instant as _;

use super::handler::RequestHandler;
use super::held_views::MAX_VIEWS;
use super::refusal;
use super::request::ListRead;
use super::rows::{PACK_BYTES, put_of};
use crate::runtime::Runtime;
use crate::state::{ObjectView, Record};

/// Size in bytes at which a page ends.
const PAGE_BYTES: usize = 4 << 20;

impl<R: Runtime> RequestHandler<R> {
    /// Streams a page, like [`RequestHandler::stream_list`]. `current` is used unless the list names a view.
    pub(super) fn stream_packed(
        &self,
        current: ObjectView,
        plane: Plane,
        list: &ListRead,
        replies: &ReplyStream,
        deadline: R::Instant,
    ) -> Result<(), Refusal> {
        let view = match list.view {
            Some(HeldView::Id(id)) => self.views.get(id, R::uptime()).ok_or_else(|| {
                let oldest = current.history().map_or(0, |history| history.oldest);
                self.compacted("the view has expired, or another replica is serving", oldest)
            })?,
            Some(HeldView::New) | None => Arc::new(current),
        };
        let (count, next) = self.send_packs(&view, plane, list, replies, deadline)?;
        let held = match (list.view, &next) {
            (Some(HeldView::New), Some(_)) => {
                Some(self.views.hold(view.clone(), R::uptime()).ok_or_else(|| {
                    refusal::busy(&format!(
                        "the partition cannot hold another view now, the limit is {MAX_VIEWS}"
                    ))
                })?)
            }
            (Some(HeldView::Id(id)), Some(_)) => Some(id),
            (Some(HeldView::Id(id)), None) => {
                self.views.finish(id, R::uptime());
                None
            }
            _ => None,
        };
        self.metrics.listed.increment(count);
        self.metrics.reads_ok(plane).increment(1);
        let (shard, next) = (self.encoder.shard(), next.as_ref().map(cursor::encode));
        let next = self.pinned_cursor(list.period.as_ref(), next);
        let mut end = End::new(shard, self.encoder.incarnation(), view.revision(), count, next);
        end.view = held.map(|id| format!("{:032x}", u128::from_be_bytes(id)));
        end.queue = view.is_queue().map_err(refusal::of)?.then_some(true);
        // The caller may be gone.
        let _ = replies.send(Err(end.encode()));
        Ok(())
    }

    /// Returns the number of keys sent and, if more follow, the last of them.
    fn send_packs(
        &self,
        view: &ObjectView,
        plane: Plane,
        list: &ListRead,
        replies: &ReplyStream,
        deadline: R::Instant,
    ) -> Result<(u64, Option<ObjectKey>), Refusal> {
        let rows = view.list(&list.selection, list.after.as_ref());
        let has_value = |record: &Record| record.value.encoding != Value::NONE_ENCODING;
        let mut rows =
            rows.filter(|row| row.as_ref().map_or(true, |(_, record)| has_value(record))).peekable();
        let (mut count, mut page_bytes, limit) = (0, 0, list.limit.unwrap_or(u64::MAX));
        loop {
            let (mut changes, mut pack_bytes) = (Vec::new(), 0);
            while pack_bytes < PACK_BYTES
                && count < limit
                && let Some(row) = rows.next()
            {
                let (key, mut record) = row.map_err(refusal::of)?;
                // An omitted payload counts too, because it was read.
                let omitted =
                    if list.keys_only { std::mem::take(&mut record.value.payload).len() } else { 0 };
                let change = put_of(key, record);
                pack_bytes += pack::weight(&change) + omitted;
                changes.push(change);
                count += 1;
            }
            let Some(last) = changes.last().map(|change| change.key.clone()) else {
                return Ok((count, None));
            };
            if self.stop.is_cancelled() || replies.send(Ok(self.encoder.pack_on(plane, changes))).is_err() {
                return Err(Refusal::new(Code::Unavailable, "the shard is closing, or the caller is gone"));
            }
            page_bytes += pack_bytes;
            if count >= limit || page_bytes >= PAGE_BYTES || R::Instant::now() > deadline {
                return Ok((count, rows.peek().map(|_| last)));
            }
        }
    }
}
