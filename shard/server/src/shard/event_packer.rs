//! Gathers the events of a shard into [packs](event_packs), for the scopes that have subscribers.

use std::time::Duration;

use odgm_shard_protocol::protocol::event_packs::{self, Scope};
use odgm_shard_protocol::protocol::{ReplyEncoder, pack};
use odgm_transport::session::{Congestion, Priority, Publisher, Sample};
use odgm_transport::{KeyExpr, Session};

use crate::state::Change;

/// The size of a pack, unless it has only one change. A congested link drops a pack as a whole.
const PACK_BYTES: usize = 32 << 10;

/// Returns the interval between packs, given the size of the recent commits.
///
/// A message to each subscriber costs more than its changes do. Commits are large when writes queue up, and their
/// events can then wait about as long as the writes did. Commits of single changes start no wait.
pub(super) fn interval(changes: usize, commits: usize) -> Duration {
    Duration::from_millis(match changes.checked_div(commits).unwrap_or(0) {
        0 | 1 => 0,
        2 | 3 => 5,
        _ => 20,
    })
}

/// Returns the time until the next multiple of `interval` on an NTP64 clock. All shards then publish together, so
/// their packs share the messages and wake-ups of a subscriber.
pub(super) fn until_next(interval: Duration, wall_clock: u64) -> Duration {
    let nanoseconds = ((wall_clock & u64::from(u32::MAX)) * 1_000_000_000) >> 32;
    let elapsed = nanoseconds.checked_rem(interval.subsec_nanos().into()).unwrap_or(0);
    interval - Duration::from_nanos(elapsed)
}

pub(super) struct EventPacker {
    declared: Option<Box<dyn Publisher>>,
    packs: [Pack; 2],
}

struct Pack {
    scope: Scope,
    key: KeyExpr<'static>,
    is_wanted: bool,
    changes: Vec<Change>,
    bytes: usize,
}

impl EventPacker {
    /// `events` selects all events of the shard. May block on the network.
    pub(super) fn declare(session: &dyn Session, events: &KeyExpr<'static>) -> Self {
        let pack = |scope| Pack {
            scope,
            key: event_packs::key(events, Some(scope)),
            is_wanted: false,
            changes: Vec::new(),
            bytes: 0,
        };
        let declared =
            session.publisher(&event_packs::key(events, None), Priority::Events, Congestion::Drop).ok();
        let mut packer = EventPacker { declared, packs: [Scope::Keys, Scope::Objects].map(pack) };
        packer.check_subscribers();
        packer
    }

    pub(super) fn check_subscribers(&mut self) {
        let has_subscribers = self.declared.as_ref().is_none_or(|it| it.has_subscribers());
        for pack in &mut self.packs {
            pack.is_wanted =
                has_subscribers && self.declared.as_ref().is_none_or(|it| it.may_be_wanted(&pack.key));
            if !pack.is_wanted {
                pack.changes.clear();
                pack.bytes = 0;
            }
        }
    }

    /// Returns whether the last check has found subscribers.
    pub(super) fn is_wanted(&self) -> bool {
        self.packs.iter().any(|pack| pack.is_wanted)
    }

    /// Returns whether changes wait for [`EventPacker::flush`].
    pub(super) fn holds_changes(&self) -> bool {
        self.packs.iter().any(|pack| pack.bytes > 0)
    }

    /// Publishes the earlier changes if this one does not fit.
    pub(super) fn add(&mut self, change: &Change, session: &dyn Session, encoder: &ReplyEncoder) {
        for pack in self.packs.iter_mut().filter(|it| it.is_wanted && it.scope.includes(&change.key)) {
            let bytes = pack::weight(change);
            if pack.bytes + bytes > PACK_BYTES {
                pack.flush(session, encoder);
            }
            pack.changes.push(change.clone());
            pack.bytes += bytes;
        }
    }

    pub(super) fn flush(&mut self, session: &dyn Session, encoder: &ReplyEncoder) {
        self.packs.iter_mut().for_each(|pack| pack.flush(session, encoder));
    }
}

impl Pack {
    fn flush(&mut self, session: &dyn Session, encoder: &ReplyEncoder) {
        if std::mem::take(&mut self.bytes) > 0 {
            let pack = Sample { key: self.key.clone(), ..encoder.pack(std::mem::take(&mut self.changes)) };
            // A watch replays what it has missed.
            let _ = session.publish(pack, Priority::Events, Congestion::Drop);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_commits_make_packs_wait_for_a_shared_moment() {
        let wall_clock = crate::runtime::ntp64(Duration::from_micros(1_800_000_000_047_500));
        let millis = |changes, commits| until_next(interval(changes, commits), wall_clock).as_millis();
        assert_eq!([millis(0, 0), millis(1, 1), millis(64, 64)], [0; 3]);
        assert_eq!([millis(2, 1), millis(8, 2), millis(usize::MAX, 1)], [2, 12, 12]);
    }
}
