//! A handoff: part of the state of an old partition, sent to a new one while a collection is repartitioned.
//!
//! It carries the current state of keys, not their changes, so it can be repeated. The handoffs of one sender
//! form a numbered session.

use serde::{Deserialize, Serialize};

use super::outcome::Remembered;
use crate::object::{ObjectKey, Partition, Value};

/// Keys and remembered outcomes of an old partition, all read from one view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handoff {
    /// The old partition that sends this handoff.
    pub source: Partition,
    /// The position of this handoff in its sequence.
    pub progress: Progress,
    /// The log time and the last commit time of the view, NTP64. `None` if the replicas write independently:
    /// the keys then get new revisions and times, like any other write.
    pub clock: Option<(u64, u64)>,
    /// The keys that move to the new partition.
    pub keys: Vec<MovedKey>,
    /// Stored outcomes, so that a retried request is not run again.
    pub outcomes: Vec<Remembered>,
}

/// The position of a handoff among those from its old partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Chosen at random whenever the copy of a partition starts.
    pub session: u64,
    /// Counts the handoffs of the session to this new partition, from 0.
    pub number: u64,
    /// The revision of the view.
    pub revision: u64,
}

/// The state of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedKey {
    /// The key.
    pub key: ObjectKey,
    /// The value, its deadline and its commit time; `None` if the key has no value.
    pub value: Option<(Value, u64, u64)>,
    /// The revision, first revision and version of the object; `None` if it does not exist. The version of
    /// a lock includes [`MovedKey::LOCK`].
    pub numbers: Option<(u64, u64, u64)>,
}

/// What a new partition does with a handoff.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The handoff is the next in its sequence.
    Apply,
    /// The handoff was applied before.
    Repeated,
    /// The sender has been replaced, or the new partition has lost an earlier handoff.
    OutOfOrder,
}

impl Progress {
    /// Decides on this handoff, given the last one that was applied from the same source.
    pub fn after(&self, last: Option<&Progress>) -> Verdict {
        match last {
            Some(last) if last.session == self.session => match self.number.checked_sub(last.number) {
                None | Some(0) => Verdict::Repeated,
                Some(1) => Verdict::Apply,
                Some(_) => Verdict::OutOfOrder,
            },
            // A deposed leader may have an older view.
            Some(last) if self.revision < last.revision => Verdict::OutOfOrder,
            _ if self.number == 0 => Verdict::Apply,
            _ => Verdict::OutOfOrder,
        }
    }
}

impl Handoff {
    /// Returns the approximate size in bytes.
    pub fn size(&self) -> usize {
        self.keys.iter().map(MovedKey::size).sum::<usize>()
            + self.outcomes.iter().map(Remembered::size).sum::<usize>()
    }
}

impl MovedKey {
    /// The bit of the version that marks a lock. Locks are marked only once all nodes know it.
    pub const LOCK: u64 = 1 << 63;
    /// The bit of the version that marks every object of a mirror's target.
    pub const MIRRORED: u64 = 1 << 62;
    /// The bit of the version that marks an object there which another client has written.
    pub const FOREIGN: u64 = 1 << 61;
    /// The bit of the version that marks an outdated captured value.
    pub const OUTDATED: u64 = 1 << 60;
    /// The version of an item that is no key, but has the state of its object in the work queue as its payload.
    pub const JOB: u64 = 1 << 59;
    /// The version of an item that is no key, but a mark of its topic: the payload is the kind, with the mark's time.
    pub const TOPIC_MARK: u64 = 1 << 58;
    /// The version of an item that is no key, but says that the collection is the target of a mirror.
    pub const MIRROR_TARGET: u64 = 1 << 57;

    /// Returns whether this item has such a version.
    pub fn is(&self, kind: u64) -> bool {
        self.numbers.is_some_and(|(.., version)| version == kind)
    }

    /// Returns the approximate size in bytes.
    pub fn size(&self) -> usize {
        const OVERHEAD_BYTES: usize = 512;
        OVERHEAD_BYTES + self.value.as_ref().map_or(0, |(value, ..)| value.size())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handoff_is_applied_only_as_the_next_of_the_newest_session() {
        let at = |session, number, revision| Progress { session, number, revision };
        for (handoff, last, verdict) in [
            (at(1, 0, 0), None, Verdict::Apply),
            (at(1, 1, 5), None, Verdict::OutOfOrder),
            (at(1, 4, 9), Some(at(1, 3, 9)), Verdict::Apply),
            (at(1, 3, 9), Some(at(1, 3, 9)), Verdict::Repeated),
            (at(1, 0, 2), Some(at(1, 3, 9)), Verdict::Repeated),
            (at(1, 5, 9), Some(at(1, 3, 9)), Verdict::OutOfOrder),
            (at(2, 0, 9), Some(at(1, 3, 9)), Verdict::Apply),
            (at(2, 0, 8), Some(at(1, 3, 9)), Verdict::OutOfOrder),
            (at(2, 4, 10), Some(at(1, 3, 9)), Verdict::OutOfOrder),
        ] {
            assert_eq!(handoff.after(last.as_ref()), verdict, "{handoff:?} after {last:?}");
        }
    }
}
