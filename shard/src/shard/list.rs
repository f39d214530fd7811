//! Lists: one consistent view of the partition, streamed in key order with bounded memory.

use odgm_storage::data::index::IndexValue;
use odgm_transport::session::{Query, ReplyStream, Sample};
use openraft_rt::Instant as _;
use uuid::Uuid;

use super::handler::RequestHandler;
use super::read_ahead::{self, ReadAhead};
use super::refusal;
use super::request::ListRead;
use crate::object::ObjectKey;
use crate::protocol::refusal::not_found;
use crate::protocol::{Code, Plane, Refusal, cursor};
use crate::runtime::Runtime;
use crate::state::{ObjectView, Record};

/// Keys with their records and, for an index query, the matching index values.
type Rows<'a> = Box<dyn Iterator<Item = crate::Result<(Option<IndexValue>, ObjectKey, Record)>> + Send + 'a>;

/// The position of a row in the list: its index value, if any, and its key.
type RowPosition = (Option<IndexValue>, ObjectKey);

impl<R: Runtime> RequestHandler<R> {
    /// Streams a list. May block on disk I/O or on a slow caller. Stops when the caller is gone, the deadline
    /// passes, or the shard closes.
    pub(super) fn stream_list(
        &self,
        view: &ObjectView,
        plane: Plane,
        list: &ListRead,
        query: Query,
        deadline: R::Instant,
    ) {
        let replies = query.stream();
        let outcome = self.send_list(view, plane, list, &replies, deadline);
        if let Err(refused) = outcome {
            self.metrics.refused(plane.name(), refused.code.name());
            // The caller may be gone.
            let _ = replies.send(refused.reply_to("", Uuid::new_v4));
        }
    }

    fn send_list(
        &self,
        view: &ObjectView,
        plane: Plane,
        list: &ListRead,
        replies: &ReplyStream,
        deadline: R::Instant,
    ) -> Result<(), Refusal> {
        let rows: Rows<'_> = match &list.find {
            None => {
                let rows = view.list(&list.selection, list.after.as_ref());
                Box::new(rows.map(|row| row.map(|(key, record)| (None, key, record))))
            }
            Some(find) => {
                let rows =
                    view.find(&find.query, &list.selection, find.after.clone()).map_err(refusal::of)?;
                Box::new(rows.map(|row| row.map(|(value, key, record)| (Some(value), key, record))))
            }
        };
        let rows = rows.map(|row| {
            let (value, key, record) = row?;
            let sample = (!list.count_only).then(|| self.record_reply(plane, &key, record, list.keys_only));
            Ok(((value, key), sample))
        });
        let sent = std::thread::scope(|scope| {
            self.send_rows(
                ReadAhead::new(scope, rows, read_ahead::reply_bytes),
                list.limit,
                replies,
                deadline,
            )
        })?;
        let Some((count, next)) = sent else { return Ok(()) };
        self.metrics.listed.increment(count);
        self.metrics.reads_ok(plane).increment(1);
        if let Some(key) = list.concrete.as_ref().filter(|_| count == 0) {
            let head = view.head(&key.object).map_err(refusal::of)?;
            let refused = not_found(head.map_or(0, |head| head.entries));
            let _ = replies.send(refused.reply_to("", Uuid::new_v4));
        }
        if list.end {
            let next = next.map(|(value, key)| match value {
                None => cursor::encode(&key),
                Some(value) => cursor::encode_hit(&value, &key),
            });
            let _ = replies.send(Err(self.encoder.end(view.revision(), count, next)));
        }
        Ok(())
    }

    /// Sends a page. Returns the row count and, if more rows follow, the position of the last row sent.
    /// Returns `None` if the caller is gone.
    fn send_rows(
        &self,
        rows: impl Iterator<Item = crate::Result<(RowPosition, Option<Sample>)>>,
        limit: Option<u64>,
        replies: &ReplyStream,
        deadline: R::Instant,
    ) -> Result<Option<(u64, Option<RowPosition>)>, Refusal> {
        let (mut count, mut last) = (0_u64, None);
        for row in rows {
            let (position, sample) = row.map_err(refusal::of)?;
            if limit.is_some_and(|limit| count >= limit) {
                return Ok(Some((count, last)));
            }
            if self.stop.is_cancelled() {
                return Err(Refusal::new(Code::Unavailable, "shard is closing"));
            }
            if R::Instant::now() > deadline {
                return Err(Refusal::new(Code::Timeout, "list timed out"));
            }
            if let Some(sample) = sample
                && replies.send(Ok(sample)).is_err()
            {
                return Ok(None);
            }
            count += 1;
            last = Some(position);
        }
        Ok(Some((count, None)))
    }
}
