//! Explains why a request of a claim was refused with `CONFLICT`. `docs/reference/protocol.md` has the rule.

use crate::Found;

/// The state of an object, and the time at which one of its keys was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stamp {
    pub(super) revision: u64,
    created: u64,
    version: u64,
    time: u64,
}

impl Stamp {
    pub(super) fn of(found: &Found) -> Self {
        let time = found.timestamp.map_or(0, |timestamp| timestamp.time);
        Stamp { revision: found.revision, created: found.created_revision, version: found.version, time }
    }
}

pub(super) enum Cause {
    /// The reply to a renewal was lost.
    Renewed,
    /// The value was put again while the claim was held.
    Replaced,
    Lost,
}

/// `known` is from the last reply to the claim or a renewal, and `entry` from a read of the entry `claim`.
pub(super) fn cause(known: Stamp, entry: Stamp, value: Stamp) -> Cause {
    let is_only_change =
        entry.created == known.created && entry.version.checked_sub(known.version) == Some(1);
    match entry.time == known.time {
        true if value.time > entry.time => Cause::Replaced,
        false if is_only_change && value.time < entry.time => Cause::Renewed,
        _ => Cause::Lost,
    }
}
