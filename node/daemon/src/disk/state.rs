//! The state that the monitors of this node's disk share: whether it responds, and requests to free space.

use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use odgm_shard_server::replication::Reclaim;
use odgm_storage::unpoisoned::Unpoisoned;

/// A disk is considered hung when a small write and its sync take longer than this.
pub(crate) const HANG_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of this node's disk.
#[derive(Debug, Default)]
pub(crate) struct DiskState {
    /// The start of the in-flight probe write that tests whether the disk responds.
    probe_since: Mutex<Option<Duration>>,
    /// The highest reclaim level requested by the disk policy since the last reclaim round.
    reclaim: Mutex<Reclaim>,
    /// Set when a remote replica has enough space for a snapshot only without the history.
    pub(crate) trim_wanted: AtomicBool,
}

impl DiskState {
    /// Records the start of a probe write, or its end as `None`.
    pub(crate) fn note_probe(&self, since: Option<Duration>) {
        *self.probe_since.lock().unpoisoned() = since;
    }

    /// Returns how long the disk has been unresponsive, if that exceeds the timeout. `now` is the node's
    /// uptime.
    pub(crate) fn hangs(&self, now: Duration) -> Option<Duration> {
        let since = *self.probe_since.lock().unpoisoned();
        since.map(|since| now.saturating_sub(since)).filter(|waited| *waited >= HANG_TIMEOUT)
    }

    /// Requests that space be reclaimed on this node's disk.
    pub(crate) fn want_reclaim(&self, reclaim: Reclaim) {
        let mut wanted = self.reclaim.lock().unpoisoned();
        *wanted = reclaim.max(*wanted);
    }

    /// Returns the reclaim level requested since the last call.
    pub(crate) fn take_reclaim(&self) -> Reclaim {
        std::mem::take(&mut *self.reclaim.lock().unpoisoned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_hangs_when_one_write_takes_too_long() {
        let watch = DiskState::default();
        let second = Duration::from_secs;
        assert_eq!(watch.hangs(second(100)), None);
        watch.note_probe(Some(second(100)));
        assert_eq!(watch.hangs(second(104)), None);
        assert_eq!(watch.hangs(second(107)), Some(second(7)));
        watch.note_probe(None);
        assert_eq!(watch.hangs(second(200)), None);
    }
}
