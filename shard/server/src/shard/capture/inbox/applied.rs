//! Shows the changes that a replica applies to its backlog, and to what else it remembers of captured keys.

use std::sync::atomic::Ordering;
use std::time::Duration;

use odgm_shard_protocol::model::series;
use odgm_shard_protocol::object::{ObjectKey, Value};

use super::CaptureInbox;
use crate::ntp::unix_us;
use crate::planted::{Bug, planted};
use crate::replication::{Role, ShardState};
use crate::runtime::ntp64;
use crate::shard::capture::backlog::Number;
use crate::shard::capture::sample::{AppliedChange, Arrival, CLOCK_SKEW, RESUMING, fingerprint};
use crate::shard::capture::unordered::Doubt;
use crate::state::topic_marks::is_topic;
use crate::state::{Change, ChangeKind, Origin};

/// A wall clock that is further ahead of log time cannot order samples.
const CLOCK_AHEAD: Duration = Duration::from_millis(500);
/// A node refuses writes for at least a second after a pause. A sample that arrived this long before the end of that
/// time was in its sockets, while a later one is more likely to be new.
const SURELY_WAITED: Duration = Duration::from_millis(850);

impl CaptureInbox {
    /// Releases the samples that waited in the sockets during a pause, if other replicas have stored them or changed their
    /// keys meanwhile. Call it once the changes of that time have been merged.
    pub(in crate::shard::capture) fn release_stale(&self, state: &dyn ShardState, now: Duration) {
        let backlog = &mut self.lock().backlog;
        backlog.release_missed(|arrived| state.is_stale(arrived), now);
        // The publisher may be connected only to this node.
        for key in backlog.release_overtaken(|arrived| state.is_stale(arrived + SURELY_WAITED), now) {
            self.unordered.insert(key, Doubt::Guess, now);
        }
    }

    /// Returns whether the replica is resuming from a pause, and whether it may be.
    fn resumption(&self, now: Duration) -> (bool, bool) {
        let Some(state) = self.state() else { return (false, false) };
        let is_resuming = state.is_stale(now.saturating_sub(RESUMING));
        (is_resuming, is_resuming || state.has_unjudged_pause(now))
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

    pub(super) fn is_series(&self) -> bool {
        self.captures.borrow().iter().any(|capture| capture.series.is_some())
    }

    /// Releases the samples that another replica has stored or deleted, although that makes no change here.
    pub(in crate::shard::capture) fn offer_skipped(&self, key: &ObjectKey, value: Option<&Value>, time: u64) {
        if !self.is_capturing() {
            return;
        }
        let (is_series, now) = (self.is_series(), (self.now)().uptime);
        if !is_series && self.resumption(now).1 {
            self.lock().backlog.note_overtaken(key, fingerprint(value));
            self.filled.notify_one();
        }
        if self.role() == Role::Serving {
            return;
        } else if value.is_none() {
            return self.lock().backlog.release_deleted(key, time, now);
        }
        let change = AppliedChange {
            key: held_key(key, is_series),
            origin: Origin::Command,
            committed_by: None,
            is_delete: false,
            fingerprint: Some(fingerprint(value)),
            time,
            may_follow_sample: false,
        };
        let backlog = &mut self.lock().backlog;
        if !is_series {
            backlog.confirm(change, now);
            self.filled.notify_one();
        } else if let Some(time) = series::time_of(key) {
            backlog.confirm_entry(&change, time, ntp64(CLOCK_SKEW), now);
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
        let is_series = self.is_series();
        let held_key = |key: &ObjectKey| held_key(key, is_series);
        self.withdrawn.apply(changes, held_key);
        if !is_series {
            if !self.is_filling() {
                self.unordered.apply(changes, |key| self.capture_of(key)?.0.ttl, now);
            }
            self.note_deletes(changes);
            let deletes = changes.iter().filter(|change| change.kind == ChangeKind::Delete);
            self.deleted.add(deletes.map(|change| change.key.clone()), now);
        }
        let (is_resuming, may_be_resuming) = self.resumption(now);
        let notes_missed = is_series && may_be_resuming;
        let is_marked = self.marks_samples() && !planted(Bug::SampleMatchesCommand);
        let (replay, mut received) = (self.replay(), self.lock());
        if is_marked {
            received.backlog.skip(replay.snapshot_installed);
        }
        let was_idle = received.backlog.is_idle();
        for change in changes.iter().filter(|_| !is_series && may_be_resuming) {
            if is_resuming {
                received.backlog.limit_wildcards(change.time.saturating_sub(1));
            }
            received.backlog.note_overtaken(&change.key, fingerprint(value_of(change)));
        }
        if !is_serving {
            received.followed_puts += changes.iter().filter_map(value_of).count() as u64;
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
            .filter(|change| !is_serving || change.origin != Origin::Command || notes_missed)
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
                if received.backlog.confirm_entry(&applied, time, tolerance, now) {
                    continue;
                } else if !is_marked {
                    if notes_missed && tolerance > 0 {
                        received.backlog.note_missed(applied);
                    } else if role == Role::Following && tolerance > 0 {
                        received.backlog.expect_sample(applied, time, now);
                    }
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

/// Returns the key under which the backlog holds the samples of a stored key.
fn held_key(key: &ObjectKey, is_series: bool) -> ObjectKey {
    ObjectKey { object: key.object.clone(), entry: key.entry.clone().filter(|_| !is_series) }
}

fn value_of(change: &Change) -> Option<&Value> {
    if let ChangeKind::Put(value) = &change.kind { Some(value) } else { None }
}
