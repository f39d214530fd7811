//! Replays: the retained changes from a revision on, each once and in order, streamed in bounded memory, one a reply
//! or packed.

use odgm_storage::data::Direction;
use odgm_transport::session::{Query, ReplyStream, Sample};
use openraft_rt::Instant as _;
use uuid::Uuid;

use super::handler::RequestHandler;
use super::read_ahead::{self, ReadAhead};
use super::refusal;
use crate::protocol::{Code, Plane, Refusal, ReplayRequest, pack};
use crate::runtime::Runtime;
use crate::state::{Change, ObjectView};

/// How many revisions pass between checks of the deadline.
const CHECK_REVISIONS: u64 = 32;
/// The bytes from which on a pack is sent.
const PACK_BYTES: usize = 64 << 10;
/// The most changes that are read for one pack, asked for or not.
const PACK_READS: usize = 4096;

/// A step of a replay: the revision that it begins with, how many changes its reply has, and the reply.
type Step = ((u64, u64), Option<Sample>);

impl<R: Runtime> RequestHandler<R> {
    /// Streams a replay; as [`RequestHandler::stream_list`].
    pub(super) fn stream_replay(
        &self,
        view: &ObjectView,
        replay: &ReplayRequest,
        query: Query,
        deadline: R::Instant,
    ) {
        let replies = query.stream();
        if let Err(refused) = self.send_replay(view, replay, &replies, deadline) {
            self.metrics.refused(Plane::Event.name(), refused.code.name());
            // The caller may have gone.
            let _ = replies.send(refused.reply_to("", Uuid::new_v4));
        }
    }

    fn send_replay(
        &self,
        view: &ObjectView,
        replay: &ReplayRequest,
        replies: &ReplyStream,
        deadline: R::Instant,
    ) -> Result<(), Refusal> {
        let history = view.history().map_err(refusal::of)?;
        if !history.enabled {
            return Err(Refusal::new(Code::Unsupported, "the collection keeps no events"));
        }
        // Revisions begin at 1: from 0 on means from the first.
        let from = replay.from.map_or(history.oldest, |from| from.max(1));
        if from < history.oldest {
            let message = format!("changes from {} on are retained", history.oldest);
            return Err(self.compacted(message, history.oldest));
        }
        // The caller has seen revisions that the partition does not have: its data went back in time.
        if from > history.last + 1 {
            let message =
                format!("revision {} is ahead of the partition, which is at {}", from - 1, history.last);
            return Err(self.compacted(message, history.oldest));
        }
        let changes = view.changes(from, history.last, Direction::Forward);
        let bounds = (history.last, history.last + 1);
        if replay.packed {
            // So little is left to be done for a reply that no other thread need read ahead.
            return self.send_steps(self.packs(changes, replay), replay, bounds, replies, deadline);
        }
        let events = changes.map(|change| {
            let change = change?;
            let is_asked = replay.selection.contains(&change.key);
            Ok(((change.revision, 1), is_asked.then(|| self.encoder.event(change))))
        });
        std::thread::scope(|scope| {
            let events = ReadAhead::new(scope, events, read_ahead::reply_bytes);
            self.send_steps(events, replay, bounds, replies, deadline)
        })
    }

    /// Gathers the selected changes into packs. No pack exceeds the limit; after it each change is a step of its own.
    fn packs(
        &self,
        mut changes: impl Iterator<Item = crate::Result<Change>>,
        replay: &ReplayRequest,
    ) -> impl Iterator<Item = crate::Result<Step>> {
        let mut left = replay.limit.unwrap_or(u64::MAX);
        std::iter::from_fn(move || {
            let (mut pack, mut bytes, mut first) = (Vec::new(), 0, None);
            for change in changes.by_ref().take(PACK_READS) {
                let change = match change {
                    Ok(change) => change,
                    Err(error) => return Some(Err(error)),
                };
                if pack.is_empty() {
                    first = Some(change.revision);
                }
                if !replay.selection.contains(&change.key) {
                    continue;
                }
                bytes += pack::weight(&change);
                pack.push(change);
                left = left.saturating_sub(1);
                if left == 0 || bytes >= PACK_BYTES {
                    break;
                }
            }
            let count = pack.len() as u64;
            first.map(|first| Ok(((first, count), (count > 0).then(|| self.encoder.pack(pack)))))
        })
    }

    /// Sends the replies of `steps` and what a replay ends with: the last revision, and where the next one begins.
    fn send_steps(
        &self,
        steps: impl Iterator<Item = crate::Result<Step>>,
        replay: &ReplayRequest,
        (last, mut next): (u64, u64),
        replies: &ReplyStream,
        deadline: R::Instant,
    ) -> Result<(), Refusal> {
        let (mut count, mut next_check) = (0, 0);
        for step in steps {
            let ((revision, changes), reply) = step.map_err(refusal::of)?;
            if revision >= next_check {
                next_check = revision + CHECK_REVISIONS;
                if self.stop.is_cancelled() {
                    return Err(Refusal::new(Code::Unavailable, "the shard closes"));
                }
                if R::Instant::now() > deadline {
                    return Err(Refusal::new(Code::Timeout, "the replay was not finished in time"));
                }
            }
            let Some(reply) = reply else { continue };
            if replay.limit.is_some_and(|limit| count >= limit) {
                next = revision;
                break;
            }
            if replies.send(Ok(reply)).is_err() {
                return Ok(()); // the caller is gone
            }
            count += changes;
        }
        self.metrics.replayed.increment(count);
        self.metrics.reads_ok(Plane::Event).increment(1);
        if replay.end {
            let _ = replies.send(Err(self.encoder.end(last, count, Some(next.to_string()))));
        }
        Ok(())
    }
}
