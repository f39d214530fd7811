//! Paces the commands that add data between two measurements of the disk. Reads no clock.
//!
//! A measurement says how many bytes of values fit. It does not see the commands that are in flight, or that finish after
//! it has begun, so these use the allowance up. A command that would fit without them waits for the next measurement.

use std::sync::Arc;

/// The answer to a claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Granted,
    /// Other commands have used the allowance.
    Postponed,
    /// The disk is too full, for this reason.
    Refused(Arc<str>),
}

/// Bytes of values.
#[derive(Debug)]
pub(super) struct DiskAllowance {
    /// What fitted at the last measurement.
    measured: u64,
    reason: Arc<str>,
    in_flight: u64,
    /// What has finished since the last measurement began.
    finished: u64,
    /// The part of `finished` that the running measurement sees.
    seen: Option<u64>,
    /// The largest refused claim.
    pub(super) refused: u64,
    pub(super) has_refused: bool,
}

impl Default for DiskAllowance {
    fn default() -> Self {
        DiskAllowance {
            measured: u64::MAX,
            reason: Arc::default(),
            in_flight: 0,
            finished: 0,
            seen: None,
            refused: 0,
            has_refused: false,
        }
    }
}

impl DiskAllowance {
    /// Returns the bytes in flight.
    pub(super) fn begin_measurement(&mut self) -> u64 {
        self.seen = Some(self.finished);
        self.in_flight
    }

    pub(super) fn end_measurement(&mut self, measured: u64, reason: &str) {
        self.finished -= self.seen.take().unwrap_or(self.finished);
        self.measured = measured;
        if *self.reason != *reason {
            self.reason = reason.into();
        }
    }

    /// Fails with the reason unless `bytes` would fit alone.
    pub(super) fn admit(&mut self, bytes: u64) -> Result<(), Arc<str>> {
        if self.measured > 0 && bytes <= self.measured {
            return Ok(());
        }
        self.has_refused = true;
        self.refused = self.refused.max(bytes);
        Err(self.reason.clone())
    }

    /// The caller must [finish](DiskAllowance::finish) a granted claim.
    pub(super) fn claim(&mut self, bytes: u64) -> Verdict {
        if let Err(reason) = self.admit(bytes) {
            return Verdict::Refused(reason);
        }
        if self.in_flight.saturating_add(self.finished).saturating_add(bytes) > self.measured {
            return Verdict::Postponed;
        }
        self.in_flight += bytes;
        Verdict::Granted
    }

    pub(super) fn finish(&mut self, bytes: u64) {
        self.in_flight -= bytes;
        self.finished = self.finished.saturating_add(bytes);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Verdict::{Granted, Postponed, Refused};
    use super::*;

    #[test]
    fn only_what_would_not_fit_alone_is_refused() {
        let mut disk = DiskAllowance::default();
        disk.end_measurement(10, "only 10");
        assert_eq!([7, 7, 3].map(|bytes| disk.claim(bytes)), [Granted, Postponed, Granted]);
        assert!(!disk.has_refused);
        assert_eq!((disk.claim(11), disk.refused, disk.has_refused), (Refused("only 10".into()), 11, true));
        disk.finish(7);
        assert_eq!(disk.begin_measurement(), 3);
        disk.finish(3);
        disk.end_measurement(10, "only 10");
        assert_eq!([8, 7].map(|bytes| disk.claim(bytes)), [Postponed, Granted]);
        disk.end_measurement(0, "full");
        assert_eq!(disk.claim(0), Refused("full".into()));
    }

    proptest! {
        /// A value takes its space when its command finishes, at any point of a measurement.
        #[test]
        fn a_burst_fills_the_disk_but_never_exceeds_it(steps in prop::collection::vec((0..4_u8, 1..40_u64), 0..300)) {
            let (mut disk, mut free) = (DiskAllowance::default(), 1000_u64);
            let (mut granted, mut reading) = (Vec::new(), None);
            disk.end_measurement(free, "full");
            for (step, bytes) in steps {
                match step {
                    0 | 1 => match disk.claim(bytes) {
                        Granted => granted.push(bytes),
                        Postponed => {}
                        Refused(_) => prop_assert!(bytes > free),
                    },
                    2 => {
                        let Some(bytes) = granted.pop() else { continue };
                        free -= bytes;
                        disk.finish(bytes);
                    }
                    _ => match reading.take() {
                        Some(measured) => disk.end_measurement(measured, "full"),
                        None => {
                            disk.begin_measurement();
                            reading = Some(free);
                        }
                    },
                }
                prop_assert!(granted.iter().sum::<u64>() <= free);
            }
            granted.into_iter().for_each(|bytes| disk.finish(bytes));
            disk.begin_measurement();
            disk.end_measurement(7, "full");
            prop_assert_eq!(disk.claim(7), Granted);
        }
    }
}
