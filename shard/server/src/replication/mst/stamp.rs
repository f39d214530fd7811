//! Stamps record when and by which replica a key was written, and order all writes totally.
//!
//! The clock is a hybrid logical clock (Kulkarni et al., 2014) that follows uhlc's rule: wall time, or the
//! last stamp plus one. uhlc's own type is not used because it reads the time itself, whereas here time is
//! passed in.

use odgm_shard_protocol::object::ReplicaId;
use serde::{Deserialize, Serialize};

/// How far a stamp may be ahead of a replica's wall clock and still advance the replica's clock, NTP64: one
/// second.
pub const MAX_AHEAD: u64 = 1 << 32;

/// The time of a write, NTP64, and the replica that accepted it. Unique per write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Stamp {
    /// Hybrid logical time.
    pub time: u64,
    /// The replica that issued the stamp.
    pub replica: ReplicaId,
}

/// Returns whether this time comes from a clock that is ahead; such a time does not advance the local clock.
pub(super) fn is_future(time: u64, now: u64) -> bool {
    time > now.saturating_add(MAX_AHEAD)
}
