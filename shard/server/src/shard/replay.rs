//! Replays: the retained changes starting at a revision, each once and in order. They are streamed with
//! bounded memory, either one per reply or packed.

use std::ops::Range;

use odgm_shard_protocol::protocol::{Code, End, Plane, Refusal, ReplayRequest, pack, quiet};
use odgm_storage::data::Direction;
use odgm_transport::session::Query;
use odgm_transport::session::{ReplyStream, Sample};
use openraft_rt::Instant as _;

use super::handler::RequestHandler;
use super::read_ahead::{self, ReadAhead};
use super::refusal;
use crate::runtime::Runtime;
use crate::state::{Change, ChangeKind, ObjectView, Selection};

/// Number of revisions between deadline checks.
const CHECK_REVISIONS: u64 = 32;
/// Size in bytes at which a pack is sent.
const PACK_BYTES: usize = 64 << 10;
/// Maximum number of changes read for one pack, whether selected or not.
const PACK_READS: usize = 4096;
/// Size in bytes at which a page of previous values ends. The caller cannot tell their sizes from the changes.
const PREVIOUS_BYTES: usize = 256 << 10;
/// Maximum number of changes that are read to confirm that none is selected.
const QUIET_READS: u64 = 100_000;

/// A step of a replay: its first revision, the number of changes in its reply, and the reply.
type Step = ((u64, u64), Option<Sample>);

impl<R: Runtime> RequestHandler<R> {
    /// Streams a replay, like [`RequestHandler::stream_list`].
    pub(super) fn stream_replay(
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
        // Revisions start at 1, so 0 means the first revision.
        let default = if replay.from_now { history.last + 1 } else { history.oldest };
        let from = replay.from.map_or(default, |from| from.max(1));
        if from < history.oldest {
            let message = format!("only changes from revision {} onward are retained", history.oldest);
            return Err(self.compacted(message, history.oldest).with("revision", history.last));
        }
        // The caller has seen revisions that the partition does not have, so the partition's data was rolled
        // back.
        if from > history.last + 1 {
            let message =
                format!("revision {} is ahead of the partition, which is at {}", from - 1, history.last);
            return Err(self.compacted(message, history.oldest));
        }
        let from = self.recent.first_candidate(&replay.selection, from).min(history.last + 1);
        let changes: Box<dyn Iterator<Item = crate::Result<Change>> + Send> =
            match replay.selection.is_of_previous() {
                true => Box::new(view.replaced(from, &replay.selection).map_err(refusal::of)?),
                false => Box::new(view.changes_reading(from, history.last, Direction::Forward, |key| {
                    replay.selection.has_payloads() && replay.selection.contains(key)
                })),
            };
        let changes = changes.map(|mut change| {
            if let Ok(Change { kind: ChangeKind::Put(value), .. }) = &mut change
                && !replay.selection.has_payloads()
            {
                value.payload.clear();
            }
            change
        });
        let mut end = End::new(self.encoder.shard(), self.encoder.incarnation(), history.last, 0, None);
        end.deleting = Some(view.has_deletions());
        if replay.packed {
            // Packed replies need so little further work that a read-ahead thread is unnecessary.
            return self.send_steps(self.packs(changes, replay), replay, end, replies, deadline);
        }
        let events = changes.map(|change| {
            let change = change?;
            let is_selected = replay.selection.contains(&change.key);
            Ok(((change.revision, 1), is_selected.then(|| self.encoder.event(change))))
        });
        std::thread::scope(|scope| {
            let events = ReadAhead::new(scope, events, read_ahead::reply_bytes);
            self.send_steps(events, replay, end, replies, deadline)
        })
    }

    /// Returns the revisions that a `quiet` request must read, or `None` if only a replay can answer it.
    pub(super) fn unexamined(
        &self,
        view: &ObjectView,
        selection: &Selection,
        from: u64,
    ) -> Option<Range<u64>> {
        let history =
            view.history().ok().filter(|it| it.enabled && (it.oldest..=it.last + 1).contains(&from))?;
        let from = self.recent.first_candidate(selection, from).min(history.last + 1);
        Some(from..history.last + 1).filter(|it| it.end - it.start <= QUIET_READS)
    }

    /// Replies only if no selected key has changed at these revisions. The caller otherwise requests a replay, which
    /// also reports any problem.
    pub(super) fn confirm_quiet(
        &self,
        view: &ObjectView,
        selection: &Selection,
        revisions: Range<u64>,
        query: Query,
    ) {
        let last = revisions.end - 1;
        let mut changes = view.changes_reading(revisions.start, last, Direction::Forward, |_| false);
        if changes.all(|change| change.is_ok_and(|change| !selection.contains(&change.key))) {
            self.metrics.reads_ok(Plane::Event).increment(1);
            query.respond(Err(quiet::answer(self.encoder.shard().partition, last)));
        }
    }

    /// Collects the selected changes into packs. No pack exceeds the limit; beyond the limit, each change is
    /// a separate step.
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

    /// Sends the replies of `steps`, then the END record with their count and the start of the next
    /// replay.
    fn send_steps(
        &self,
        steps: impl Iterator<Item = crate::Result<Step>>,
        replay: &ReplayRequest,
        mut end: End,
        replies: &ReplyStream,
        deadline: R::Instant,
    ) -> Result<(), Refusal> {
        let (mut count, mut next, mut next_check) = (0, end.revision + 1, 0);
        let ends_early = replay.end && replay.selection.is_of_previous();
        let mut bytes = 0;
        for step in steps {
            let ((revision, changes), reply) = step.map_err(refusal::of)?;
            if revision >= next_check {
                next_check = revision + CHECK_REVISIONS;
                if self.stop.is_cancelled() {
                    return Err(Refusal::new(Code::Unavailable, "shard is closing"));
                }
                if R::Instant::now() > deadline {
                    return Err(Refusal::new(Code::Timeout, "replay timed out"));
                }
            }
            let Some(reply) = reply else { continue };
            if replay.limit.is_some_and(|limit| count >= limit || (ends_early && bytes >= PREVIOUS_BYTES)) {
                next = revision;
                break;
            }
            bytes += reply.size();
            if replies.send(Ok(reply)).is_err() {
                return Ok(()); // the caller is gone
            }
            count += changes;
        }
        self.metrics.replayed.increment(count);
        self.metrics.reads_ok(Plane::Event).increment(1);
        if replay.end {
            (end.count, end.next) = (count, Some(next.to_string()));
            let _ = replies.send(Err(end.encode()));
        }
        Ok(())
    }
}
