//! A key on one side, and what both sides agreed on. A time is compared only with times of the same side.

use odgm_shard_protocol::model::clock::{ClockStep, deadline_after, unix_ms};
use odgm_shard_protocol::object::Value;
use serde::{Deserialize, Serialize};

use super::merge::Base;
use super::side::SyncSide;

/// The error of a deadline that is derived from a commit time.
const ROUNDING_MS: u64 = 2;

/// A point in the history of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) incarnation: [u8; 16],
    pub(super) revision: u64,
}

/// The last write of a key, in the log time of its side. It changes only by another write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Stamp {
    /// The commit time, NTP64; 0 is unknown.
    pub(super) written: u64,
    /// In milliseconds; 0 is none.
    pub(super) deadline: u64,
}

impl Stamp {
    /// Differs from every write.
    pub(super) const OUTDATED: Stamp = Stamp { written: 1, deadline: u64::MAX };

    pub(super) fn of_put(written: u64, ttl_ms: u64) -> Self {
        Stamp { written, deadline: if ttl_ms == 0 { 0 } else { unix_ms(written).saturating_add(ttl_ms) } }
    }

    /// Returns the time to live at the write.
    pub(super) fn ttl_ms(self) -> u64 {
        self.deadline.saturating_sub(unix_ms(self.written))
    }
}

/// A key on one side.
#[derive(Debug, Clone, Default)]
pub(super) struct Version {
    pub(super) value: Option<Value>,
    pub(super) stamp: Stamp,
    /// The log time of the read, and the steps that led to it.
    pub(super) now_ms: u64,
    pub(super) steps: Vec<ClockStep>,
    /// The revision of the object, if the key has a value.
    pub(super) revision: Option<u64>,
    /// All changes up to here are included.
    pub(super) mark: Mark,
    /// Whether the value is from before a restore, a recovery or a promotion of its side.
    pub(super) is_inherited: bool,
}

impl Version {
    /// Returns the time left; 0 is no deadline.
    pub(super) fn ttl_ms(&self) -> u64 {
        self.deadline(self.stamp).map_or(0, |deadline| deadline.saturating_sub(self.now_ms).max(1))
    }

    /// Returns whether a write has set or removed the deadline since an earlier one. A merge does neither.
    pub(super) fn is_renewed_since(&self, earlier: Stamp) -> bool {
        let [was, is] = [earlier, self.stamp].map(|stamp| self.deadline(stamp).unwrap_or(0));
        self.value.is_some() && self.stamp.written != earlier.written && was.abs_diff(is) > ROUNDING_MS
    }

    /// Returns how long ago the deadline of an earlier write passed, if it has.
    pub(super) fn overdue_ms(&self, earlier: Stamp) -> Option<u64> {
        self.now_ms.saturating_add(ROUNDING_MS).checked_sub(self.deadline(earlier)?)
    }

    /// Returns the earliest point that is known to include the last change of the key.
    pub(super) fn changed(&self) -> Mark {
        Mark { revision: self.revision.unwrap_or(self.mark.revision), ..self.mark }
    }

    fn deadline(&self, Stamp { written, deadline }: Stamp) -> Option<u64> {
        (deadline > 0)
            .then(|| deadline_after(&self.steps, if written == 0 { u64::MAX } else { written }, deadline))
    }
}

/// A reading of a clock that cannot be set: the time since the machine of the sync started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Uptime {
    pub(super) boot: u64,
    pub(super) ms: u64,
}

/// The state of a key that both sides have seen.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Agreed {
    pub(super) base: Base,
    pub(super) deadlines: [u64; 2],
    /// Whether the outcome of a write could not be found out, so that the base may be outdated.
    pub(super) is_doubtful: bool,
    /// Stored after the row, unless version 0.3 may still have to read it.
    #[serde(skip)]
    pub(super) times: Times,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Times {
    written: [u64; 2],
    /// A point of the site's history that includes everything that the base has from there.
    pub(super) site: Option<Mark>,
    /// The same for the site before a loss of data, with the hash of the base at that time. Robots refill an empty
    /// site before an operator restores it.
    pub(super) former_site: Option<(Mark, u64)>,
    /// The commit time of the sync's last write to the site, if no other writer has had a part in that value.
    pub(super) uploaded: u64,
    /// Whether the local side may lack the key although no client has deleted it, so that it is copied again.
    pub(super) is_displaced: bool,
    /// If the site has a copy of a local deadline: the time before which only a wrong clock expires it.
    pub(super) copy_lasts_until: Option<Uptime>,
}

impl Agreed {
    pub(super) fn stamp(&self, side: SyncSide) -> Stamp {
        Stamp { written: self.times.written[side as usize], deadline: self.deadlines[side as usize] }
    }

    pub(super) fn set_stamp(&mut self, side: SyncSide, stamp: Stamp) {
        self.times.written[side as usize] = stamp.written;
        self.deadlines[side as usize] = stamp.deadline;
    }

    /// Returns whether the sync has created the key at the site, and only it has written it since, or that is unknown.
    pub(super) fn is_created_from_here(&self) -> bool {
        self.stamp(SyncSide::Site).written == self.times.uploaded
    }

    /// Records that the other side has everything of this version.
    pub(super) fn adopt(&mut self, side: SyncSide, version: &Version) {
        let base = Base::of(version.value.as_ref());
        self.times.former_site.take_if(|_| self.base != base && self.base != Base::Absent);
        self.base = base;
        self.is_doubtful = false;
        self.times.is_displaced = false;
        self.set_stamp(side, version.stamp);
    }
}
