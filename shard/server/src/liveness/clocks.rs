//! Tells a node how long a tick was on its way at most, without synchronized clocks. All times are uptimes.
//!
//! A node that has received the uptime of a peer knows a lower bound of that clock from then on. It puts the bound into
//! its own ticks, so the peer learns the earliest time at which each can have been sent. The bound is too early by the
//! quickest recent trip from that peer.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How long the best reading of a clock is preferred to newer ones. Clocks drift, and stop in a suspended virtual machine.
const BEST_READING_KEPT: Duration = Duration::from_secs(10);

/// One start of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Process {
    pub(super) node: u64,
    pub(super) epoch: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Tick {
    pub(super) from: Process,
    uptime_ms: u64,
    /// The least that the uptime of each peer can be when the tick is sent, in milliseconds.
    peers: Vec<(Process, u64)>,
}

impl Tick {
    /// Returns the earliest time at which the tick can have been sent, by the clock of its receiver.
    pub(super) fn earliest_sent(&self, receiver: Process) -> Option<Duration> {
        let (_, uptime_ms) = self.peers.iter().find(|(peer, _)| *peer == receiver)?;
        Some(Duration::from_millis(*uptime_ms))
    }
}

/// What a node knows of the clocks of its peers.
#[derive(Debug, Default)]
pub(super) struct Clocks(BTreeMap<Process, Reading>);

#[derive(Debug, Clone, Copy)]
struct Reading {
    theirs: Duration,
    received: Duration,
}

impl Reading {
    fn at(self, now: Duration) -> Duration {
        self.theirs.saturating_add(now.saturating_sub(self.received))
    }
}

impl Clocks {
    pub(super) fn record(&mut self, tick: &Tick, now: Duration) {
        let new = Reading { theirs: Duration::from_millis(tick.uptime_ms), received: now };
        let best = self.0.entry(tick.from).or_insert(new);
        if new.theirs >= best.at(now) || now >= best.received + BEST_READING_KEPT {
            *best = new;
        }
    }

    /// Returns the tick to send now, and forgets the processes that are no longer peers.
    pub(super) fn tick(&mut self, from: Process, now: Duration, is_peer: impl Fn(Process) -> bool) -> Tick {
        self.0.retain(|process, _| is_peer(*process));
        let peers = self.0.iter().map(|(peer, reading)| (*peer, millis(reading.at(now)))).collect();
        Tick { from, uptime_ms: millis(now), peers }
    }
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SENDER: Process = Process { node: 1, epoch: 7 };
    const RECEIVER: Process = Process { node: 2, epoch: 7 };

    /// Takes the ticks of the receiver as pairs of its uptime and the sender's at their arrival.
    fn earliest_sent(ticks: &[(u64, u64)], now: u64, asker: Process) -> Option<u64> {
        let mut clocks = Clocks::default();
        for &(uptime_ms, arrived) in ticks {
            let tick = Tick { from: RECEIVER, uptime_ms, peers: Vec::new() };
            clocks.record(&tick, Duration::from_millis(arrived));
        }
        clocks.tick(SENDER, Duration::from_millis(now), |_| true).earliest_sent(asker).map(millis)
    }

    #[test]
    fn a_tick_is_dated_by_the_quickest_recent_trip_from_its_receiver() {
        for (ticks, now, expected) in [
            (&[][..], 1_000, None),
            (&[(50_000, 20)], 1_000, Some(50_980)),
            (&[(50_000, 20), (50_100, 105)], 1_000, Some(50_995)),
            // The way from the receiver has stalled, which does not delay this tick.
            (&[(50_000, 20), (50_100, 900)], 1_000, Some(50_980)),
            // The receiver's clock has stopped for a minute.
            (&[(50_000, 20), (50_100, 60_120)], 60_200, Some(50_180)),
            (&[(u64::MAX, 20)], 1_000, Some(u64::MAX)),
        ] {
            assert_eq!(earliest_sent(ticks, now, RECEIVER), expected, "{ticks:?}");
        }
    }

    #[test]
    fn the_clock_of_an_earlier_process_is_neither_used_nor_kept() {
        assert_eq!(earliest_sent(&[(50_000, 20)], 1_000, Process { epoch: 8, ..RECEIVER }), None);
        let (mut clocks, now) = (Clocks::default(), Duration::ZERO);
        clocks.record(&Tick { from: RECEIVER, uptime_ms: 1, peers: Vec::new() }, now);
        clocks.tick(SENDER, now, |_| false);
        assert_eq!(clocks.tick(SENDER, now, |_| true).peers, []);
    }
}
