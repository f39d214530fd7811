//! How many batches may be in flight at once. A client applies this rule to its requests, and a leader to its entries.
//!
//! A batch costs about the same regardless of its size. While processors are the limit, it is therefore best to send
//! one at a time. While a disk or a link is, a batch that waits for the previous one wastes a round trip. The shortest
//! recent round trip tells which is the case: load delays many batches, and a slow disk or a long link delays all.

use std::time::Duration;

/// Maximum number of batches in flight.
pub const MAX_DEPTH: usize = 8;
/// The round trip from which batches overlap.
const LONG: Duration = Duration::from_millis(5);
/// The part of a long round trip that one batch fills with work.
const STAGE: Duration = Duration::from_millis(2);
/// The number of round trips after which a shorter one is forgotten.
const MEMORY: u32 = 256;

/// The depth of one pipeline. With more than `LIGHT_LOAD` requests in flight, a round trip may be long only because of
/// them.
#[derive(Debug, Clone, Copy, Default)]
pub struct Depth<const LIGHT_LOAD: usize = 32> {
    shortest: Option<Duration>,
}

impl<const LIGHT_LOAD: usize> Depth<LIGHT_LOAD> {
    /// Records the round trip of a batch that has succeeded, with the number of requests in flight at its end.
    pub fn completed(&mut self, took: Duration, in_flight: usize) {
        // One stall says little about the next batch.
        let rise = if in_flight <= LIGHT_LOAD { took.min(8 * LONG) / MEMORY } else { Duration::ZERO };
        self.shortest = Some(self.shortest.map_or(took, |known| took.min(known + rise)));
    }

    /// Returns the number of batches that keep the pipeline busy.
    pub fn batches(self) -> usize {
        let long = self.shortest.filter(|shortest| *shortest >= LONG);
        long.map_or(1, |long| (long.div_duration_f64(STAGE).ceil() as usize).min(MAX_DEPTH))
    }

    /// Returns whether the waiting requests are sent now, which they are once they make up their share of all.
    pub fn admits(self, waiting: usize, in_flight: usize) -> bool {
        waiting * (self.batches() - 1) >= in_flight
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(round_trips: &[(usize, u64, usize)]) -> Depth {
        let mut depth = <Depth>::default();
        for &(count, ms, in_flight) in round_trips {
            (0..count).for_each(|_| depth.completed(Duration::from_millis(ms), in_flight));
        }
        depth
    }

    #[test]
    fn the_depth_follows_the_disk_and_the_link_but_not_load_or_a_stall() {
        assert_eq!(after(&[(1, 1, 1), (300, 6, 16)]).batches(), 3);
        assert_eq!(after(&[(1, 1, 1), (300, 100, 16)]).batches(), MAX_DEPTH);
        assert_eq!(after(&[(300, 100, 16), (1, 1, 1)]).batches(), 1);
        assert_eq!(after(&[(1, 1, 1), (10_000, 60, 300)]).batches(), 1);
        assert_eq!(after(&[(1, 1, 1), (1, 10_000, 1)]).batches(), 1);
    }

    #[test]
    fn a_batch_waits_for_its_share_and_a_lone_request_never_waits() {
        let (shallow, deep) = (after(&[(1, 1, 1)]), after(&[(1, 6, 1)]));
        assert!(shallow.admits(1, 0) && deep.admits(1, 0));
        assert!(!shallow.admits(100, 20) && !deep.admits(9, 20) && deep.admits(10, 20));
    }
}
