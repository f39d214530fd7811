//! Lists with `tally=1`, which hash the keys instead of sending them.

use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_shard_protocol::protocol::bulk::Write;
use odgm_shard_protocol::protocol::tally::Tally;
use odgm_shard_protocol::protocol::{Code, End, Plane, Refusal, cursor};
use odgm_transport::session::Query;
use openraft_rt::Instant as _;

use super::handler::RequestHandler;
use super::refusal;
use super::request::ListRead;
use crate::runtime::Runtime;
use crate::state::ObjectView;

impl<R: Runtime> RequestHandler<R> {
    /// Replies with the END record of a page. May block on disk I/O.
    pub(super) fn answer_tally(
        &self,
        view: &ObjectView,
        plane: Plane,
        list: &ListRead,
        query: Query,
        deadline: R::Instant,
    ) {
        match self.tally(view, list, deadline) {
            Ok((tally, next)) => {
                let (shard, next) = (self.encoder.shard(), next.as_ref().map(cursor::encode));
                let mut end = End::new(shard, self.encoder.incarnation(), view.revision(), 0, next);
                end.tally = Some(Box::new(tally));
                self.metrics.reads_ok(plane).increment(1);
                query.respond(Err(end.encode()));
            }
            Err(refused) => self.refuse(plane, query, refused),
        }
    }

    /// A page has whole objects, because an entry expires with its object. It ends after `limit` keys, or after
    /// half of the time, and then has a last key.
    fn tally(
        &self,
        view: &ObjectView,
        list: &ListRead,
        deadline: R::Instant,
    ) -> Result<(Tally, Option<ObjectKey>), Refusal> {
        let start = R::Instant::now();
        let halfway = start + (deadline.max(start) - start) / 2;
        let (mut tally, mut last) = (Tally::default(), None::<ObjectKey>);
        // A restore compares the keys as its backup has them, whatever the collection retains.
        let is_restoring = self.limits.borrow().is_restoring;
        for row in view.list(&list.selection, list.after.as_ref()) {
            let ((key, record), now) = (row.map_err(refusal::of)?, R::Instant::now());
            let is_full = list.limit.is_some_and(|limit| tally.keys >= limit || now > halfway);
            if is_full && last.as_ref().is_some_and(|last| last.object != key.object) {
                return Ok((tally, last));
            }
            if now > deadline || self.stop.is_cancelled() {
                return Err(Refusal::new(Code::Timeout, "the list timed out, or the shard is closing"));
            }
            let value = Some(record.value).filter(|value| value.encoding != Value::NONE_ENCODING);
            let stored = record.expires_unix_ms;
            let expiry_ms =
                if is_restoring { stored } else { self.encoder.expires_unix_ms(&key, record.time, stored) };
            let write = Write { key, value, expiry_ms };
            tally.add(&write);
            last = Some(write.key);
        }
        Ok((tally, None))
    }
}
