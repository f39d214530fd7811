//! Shows the changes that a replica applies to its backlog, and to what else it remembers of captured keys.

use std::sync::atomic::Ordering;
use std::time::Duration;

use odgm_shard_protocol::model::series;
use odgm_shard_protocol::object::{ObjectKey, Value};

use super::CaptureInbox;
use crate::ntp::unix_us;
use crate::planted::{Bug, planted};
use crate::replication::Role;
use crate::runtime::ntp64;
use crate::shard::capture::backlog::Number;
use crate::shard::capture::sample::{AppliedChange, Arrival, RESUMING, fingerprint};
use crate::state::topic_marks::is_topic;
use crate::state::{Change, ChangeKind, Origin};

/// How far the times at which two replicas receive a sample are expected to differ.
const CLOCK_SKEW: Duration = Duration::from_secs(1);
/// A wall clock that is further ahead of log time cannot order samples.
const CLOCK_AHEAD: Duration = Duration::from_millis(500);
/// A node refuses writes for at least a second after a pause. A sample that arrived this long before the end of that
/// time was in its sockets, while a later one is more likely to be new.
const SURELY_WAITED: Duration = Duration::from_millis(850);

impl CaptureInbox {
    /// After a pause, the changes of other replicas replace the samples that may have waited in the sockets. Returns
    /// whether the replica is resuming from one.
    fn release_stale(&self, changes: &[Change], now: Duration) -> bool {
        let Some(state) = self.state().filter(|state| state.is_stale(now.saturating_sub(RESUMING))) else {
            return false;
        };
        let backlog = &mut self.lock().backlog;
        for change in changes {
            backlog.limit_wildcards(change.time.saturating_sub(1));
            let last = backlog.release_stale(&change.key, |arrived| state.is_stale(arrived + SURELY_WAITED));
            // The publisher may be connected only to this node.
            if last.is_some_and(|last| last != fingerprint(value_of(change))) {
                self.unordered.insert(change.key.clone(), now);
            }
        }
        true
    }

    /// Has deletes marked, because the cache of a publisher may still have the value. The state marks ROS topics itself.
    fn note_deletes(&self, changes: &[Change]) {
        let is_marked = |it: &&Change| it.kind == ChangeKind::Delete && !is_topic(&it.key);
        for Change { key, time, origin, .. } in changes.iter().filter(is_marked) {
            let is_announced = self.publishers().has_token(key);
            if (is_announced || self.delete_marks.has_space())
                && let Some((capture, _)) = self.capture_of(key)
            {
                // Neither an expiry nor the delete of the publisher itself needs a mark.
                let is_needed = is_announced
                    && *origin == Origin::Command
                    && capture.ttl.is_none()
                    && !self.lock().backlog.delays(std::slice::from_ref(key), Number::MAX);
                self.delete_marks.add(key.clone(), *time, is_needed);
                self.missed.notify_one();
            }
        }
    }

    /// A serving replica orders commands itself. It still takes the changes of samples, because it may be deposed
    /// without knowing it.
    pub(super) fn offer_changes(&self, changes: &[Change]) {
        if !self.is_capturing() {
            return;
        }
        let (role, Arrival { uptime: now, wall }) = (self.role(), (self.now)());
        let is_serving = role == Role::Serving;
        let is_series = self.captures.borrow().iter().any(|capture| capture.series.is_some());
        let held_key = |key: &ObjectKey| ObjectKey {
            object: key.object.clone(),
            entry: key.entry.clone().filter(|_| !is_series),
        };
        self.withdrawn.apply(changes, held_key);
        if !is_series {
            self.unordered.apply(changes);
            self.note_deletes(changes);
            let deletes = changes.iter().filter(|change| change.kind == ChangeKind::Delete);
            self.deleted.add(deletes.map(|change| change.key.clone()), now);
        }
        let is_resuming = !is_series && self.release_stale(changes, now);
        let is_marked = self.marks_samples() && !planted(Bug::SampleMatchesCommand);
        let (replay, mut received) = (self.replay(), self.lock());
        if is_marked {
            received.backlog.skip(replay.snapshot_installed);
        }
        // Changes from before the capture began, such as those of a replayed log, belong to no sample of this replica.
        // Only the wall clock can tell them apart until it has caught up. A clock that is ahead makes new changes look
        // old, so a follower takes all for the keys whose samples it holds.
        let began = wall.saturating_sub(ntp64(now.saturating_sub(received.began)));
        let since = if replay.has_caught_up { 0 } else { began };
        let has_followed =
            is_marked && (role == Role::Following || replay.is_following || received.has_followed);
        let is_held = |key| received.backlog.delays(&[held_key(key)], Number::MAX);
        let recent = changes
            .iter()
            .filter(|change| !is_serving || change.origin != Origin::Command)
            // In a series, commands and expiries concern other entries than the held samples.
            .filter(|change| {
                !is_series
                    || (change.kind != ChangeKind::Delete && (change.origin != Origin::Command || !is_marked))
            })
            .filter(|change| change.time >= since || (has_followed && is_held(&change.key)))
            .collect::<Vec<_>>();
        if let Some(first) = recent.first().filter(|_| !is_serving) {
            let before = received.committed.max(first.time.saturating_sub(1));
            received.backlog.limit_wildcards(before);
            self.overflowed.store(0, Ordering::Relaxed);
            self.filled.notify_one();
        }
        let last_part = recent.iter().rposition(|change| change.origin == Origin::Wildcard || !is_marked);
        received.committed = changes.iter().map(|change| change.time).fold(received.committed, u64::max);
        let is_wall_ahead = replay.has_caught_up && wall.saturating_sub(replay.log_time) > ntp64(CLOCK_AHEAD);
        let was_idle = received.backlog.is_idle();
        for (at, change) in recent.into_iter().enumerate() {
            let value = value_of(change);
            let fingerprint = (change.origin != Origin::Command || !is_marked).then(|| fingerprint(value));
            let age = Duration::from_micros(unix_us(replay.log_time.saturating_sub(change.time)));
            let committed_by = if is_resuming {
                // The time of a merged change is that of the merge, which says nothing about the samples since the pause.
                Some(Duration::ZERO)
            } else {
                (is_wall_ahead && fingerprint.is_none() && role == Role::Following)
                    .then(|| now.saturating_sub(age))
            };
            let applied = AppliedChange {
                key: held_key(&change.key),
                origin: change.origin,
                committed_by,
                is_delete: value.is_none(),
                fingerprint,
                time: change.time,
                may_follow_sample: !is_series && change.time >= began,
            };
            if Some(at) == last_part {
                received.backlog.note_page(&applied, now);
            }
            if is_series {
                let Some(time) = series::time_of(&change.key) else { continue };
                // Unmarked changes include the copies of old entries, in any order, so only their times can match them.
                let tolerance = if is_marked || time < began { 0 } else { ntp64(CLOCK_SKEW) };
                if received.backlog.confirm_entry(&applied, time, tolerance, now) || !is_marked {
                    continue;
                }
            }
            received.backlog.confirm(applied, now);
        }
        // The task must sweep what is remembered now, or its absence would count as a pause.
        if was_idle && !received.backlog.is_idle() {
            self.filled.notify_one();
        }
    }
}

fn value_of(change: &Change) -> Option<&Value> {
    if let ChangeKind::Put(value) = &change.kind { Some(value) } else { None }
}
