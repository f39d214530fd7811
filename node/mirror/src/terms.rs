//! In what a target differs from its source on purpose.

use odgm_shard_protocol::model::series;
use odgm_shard_protocol::object::ObjectKey;
use odgm_shard_protocol::protocol::parameters::millis;
use odgm_shard_state::cluster::capture::CapturedNames;
use odgm_shard_state::ntp::unix_ms;

#[derive(Debug, Clone, Default)]
pub(crate) struct Terms {
    /// Whether the target follows neither deletes nor deadlines.
    pub(crate) keeps_deleted: bool,
    /// Whether a comparison leaves the keys that only the target has.
    pub(crate) keeps_extra: bool,
    /// The captures of the target, and of the source.
    pub(crate) captures: CapturedNames,
    pub(crate) source_captures: CapturedNames,
    /// Whether the target applies the retention of its series itself, as it does from format 7 on.
    pub(crate) is_upgraded: bool,
    /// Whether the source is a robot, whose expiries and retention never delete anything in the target.
    pub(crate) is_robot: bool,
    /// Whether the series of the source drops its oldest samples at its size limit.
    pub(crate) source_drops_oldest: bool,
}

impl Terms {
    /// Returns when the series of the target removes a sample, or `None` for any other key.
    pub(crate) fn retained_until(&self, key: &ObjectKey) -> Option<u64> {
        Some(unix_ms(series::time_of(key)?) + millis(self.captures.retention(key)?))
    }

    /// Returns whether the series of the source may have removed a sample by rules that do not apply to the target.
    pub(crate) fn outlives_source(&self, key: &ObjectKey, source_unix_ms: u64) -> bool {
        let until = series::time_of(key)
            .and_then(|time| Some(unix_ms(time) + millis(self.source_captures.retention(key)?)));
        until.is_some_and(|until| match self.is_robot {
            true => until <= source_unix_ms || self.source_drops_oldest,
            false => until <= source_unix_ms && self.deadline(key, 0).is_none(),
        })
    }

    /// Returns the deadline that a key is written with, or `None` if the target decides it.
    pub(crate) fn deadline(&self, key: &ObjectKey, in_source: u64) -> Option<u64> {
        let retained = self.retained_until(key);
        match retained {
            Some(_) if self.is_upgraded => None,
            _ if self.keeps_deleted => Some(retained.unwrap_or(0)),
            _ => Some(in_source),
        }
    }
}
