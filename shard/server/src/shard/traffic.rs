//! The recent requests of a node: how many there were, how long they took, and where the slow ones spent their
//! time. It decides nothing, so it uses the real clock even in a simulation.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::uptime;
use serde::{Deserialize, Serialize};

use super::write_counts::WriteCounts;
use crate::replication::timeline::Append;

/// Number of slow requests that are kept.
const SLOW_REQUESTS: usize = 128;
/// Latency buckets per doubling, so that a percentile is within a tenth of the true value.
const BUCKETS_PER_DOUBLING: f64 = 4.0;
/// Number of latency buckets. The first is for 1 µs, and the last for more than an hour.
const BUCKETS: usize = 128;

/// A kind of request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// A read of one key.
    Read,
    /// A command, or a plain put or delete.
    Write,
    /// The list of one partition.
    List,
}

/// A part of the time of a request.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Phase {
    /// Waiting for the shard, for a log entry, or for other lists.
    Queued,
    /// Waiting for the local log.
    Syncing,
    /// Waiting for a majority.
    Replicating,
    /// Changing or reading the data.
    Applying,
}

/// Divides the time since the arrival of a request into phases.
#[derive(Debug, Clone)]
pub(crate) struct Stopwatch {
    last: Duration,
    phases: [Duration; 4],
}

impl Stopwatch {
    pub(crate) fn start() -> Self {
        Stopwatch { last: uptime::now(), phases: [Duration::ZERO; 4] }
    }

    /// Adds the time since the last lap to a phase.
    pub(crate) fn lap(&mut self, phase: Phase) {
        self.lap_until(phase, uptime::now());
    }

    fn lap_until(&mut self, phase: Phase, until: Duration) {
        self.phases[phase as usize] += until.saturating_sub(self.last);
        self.last = self.last.max(until);
    }

    /// Returns the time of the last lap.
    pub(crate) fn last(&self) -> Duration {
        self.last
    }

    /// Divides the time since the last lap by the progress of a command's log entry, if it has one.
    pub(crate) fn follow(&mut self, append: Option<Append>) {
        let now = uptime::now();
        let Some(Append { appended, synced, committed, .. }) = append else {
            return self.lap_until(Phase::Queued, now);
        };
        let committed = committed.unwrap_or(now);
        self.lap_until(Phase::Queued, appended);
        self.lap_until(Phase::Syncing, synced.map_or(committed, |synced| synced.min(committed)));
        self.lap_until(Phase::Replicating, committed);
        self.lap_until(Phase::Applying, now);
    }
}

/// A request that took longer than the threshold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlowRequest {
    /// The time since it ended.
    pub age: Duration,
    /// Its kind.
    pub kind: Kind,
    /// Its key.
    pub key: String,
    /// The time that it was queued, syncing, replicating and applying.
    pub phases: [Duration; 4],
}

/// The number of requests in each latency bucket that has any.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latencies(BTreeMap<u8, u64>);

impl Latencies {
    /// Returns the number of requests.
    pub fn count(&self) -> u64 {
        self.0.values().fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// Returns the latency that this fraction of the requests did not exceed, or `None` without requests.
    pub fn quantile(&self, fraction: f64) -> Option<Duration> {
        let mut left = (self.count() as f64 * fraction).ceil();
        let reaches = |(_, count): &(&u8, &u64)| {
            left -= **count as f64;
            left <= 0.0
        };
        let (bucket, _) = self.0.iter().find(reaches)?;
        Some(Duration::from_secs_f64(((f64::from(*bucket) + 0.5) / BUCKETS_PER_DOUBLING).exp2() / 1e6))
    }

    fn add(&mut self, other: &Latencies) {
        for (bucket, count) in &other.0 {
            let sum = self.0.entry(*bucket).or_default();
            *sum = sum.saturating_add(*count);
        }
    }
}

/// The requests of an interval.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interval {
    /// The latencies of the reads, writes and lists.
    pub latencies: [Latencies; 3],
    /// The number of requests that the node could not serve.
    pub failed: u64,
}

impl Interval {
    /// Adds the requests of another node or another interval.
    pub fn add(&mut self, other: &Interval) {
        self.latencies.iter_mut().zip(&other.latencies).for_each(|(sum, more)| sum.add(more));
        self.failed = self.failed.saturating_add(other.failed);
    }
}

/// The requests of all shards of a node.
#[derive(Debug)]
pub struct Traffic {
    buckets: [[AtomicU64; BUCKETS]; 3],
    failed: AtomicU64,
    write_counts: Arc<WriteCounts>,
    slow_micros: AtomicU64,
    /// With the time at which each ended, oldest first.
    slow: Mutex<VecDeque<(Duration, SlowRequest)>>,
}

impl Default for Traffic {
    fn default() -> Self {
        Traffic {
            buckets: [const { [const { AtomicU64::new(0) }; BUCKETS] }; 3],
            failed: AtomicU64::new(0),
            write_counts: Arc::default(),
            slow_micros: AtomicU64::new(u64::MAX),
            slow: Mutex::default(),
        }
    }
}

impl Traffic {
    /// Keeps the requests that take at least this long.
    pub fn keep_slower_than(&self, threshold: Duration) {
        self.slow_micros.store(micros(threshold), Ordering::Relaxed);
    }

    /// Returns the requests since the last call.
    pub fn take_interval(&self) -> Interval {
        let take = |buckets: &[AtomicU64; BUCKETS]| {
            let counts = (0..).zip(buckets.iter().map(|count| count.swap(0, Ordering::Relaxed)));
            Latencies(counts.filter(|(_, count)| *count > 0).collect())
        };
        Interval {
            latencies: self.buckets.each_ref().map(take),
            failed: self.failed.swap(0, Ordering::Relaxed),
        }
    }

    /// Returns the counts of refused writes.
    pub fn write_counts(&self) -> &Arc<WriteCounts> {
        &self.write_counts
    }

    /// Returns the last slow requests, oldest first.
    pub fn slow(&self) -> Vec<SlowRequest> {
        let (slow, now) = (self.slow.lock().unpoisoned(), uptime::now());
        slow.iter().map(|(ended, it)| SlowRequest { age: now.saturating_sub(*ended), ..it.clone() }).collect()
    }

    pub(crate) fn count_failure(&self) {
        self.failed.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a request that has ended. `explain` assigns the time since the last lap, and is called only for a
    /// slow request.
    pub(crate) fn record(
        &self,
        kind: Kind,
        key: &str,
        stopwatch: &Stopwatch,
        explain: impl FnOnce(&mut Stopwatch),
    ) {
        let now = uptime::now();
        let total = micros(stopwatch.phases.iter().sum::<Duration>() + now.saturating_sub(stopwatch.last));
        let bucket = ((total as f64).log2() * BUCKETS_PER_DOUBLING) as usize;
        self.buckets[kind as usize][bucket.min(BUCKETS - 1)].fetch_add(1, Ordering::Relaxed);
        if total < self.slow_micros.load(Ordering::Relaxed) {
            return;
        }
        metrics::counter!(super::metrics::SLOW_REQUESTS).increment(1);
        let mut stopwatch = stopwatch.clone();
        explain(&mut stopwatch);
        let request =
            SlowRequest { age: Duration::ZERO, kind, key: key.to_owned(), phases: stopwatch.phases };
        let mut slow = self.slow.lock().unpoisoned();
        if slow.len() == SLOW_REQUESTS {
            slow.pop_front();
        }
        slow.push_back((now, request));
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(traffic: &Traffic, key: &str, milliseconds: u64) {
        let mut stopwatch = Stopwatch::start();
        // The last lap is in the future, so the time of this call does not count.
        stopwatch.last += Duration::from_secs(3600);
        stopwatch.phases[Phase::Syncing as usize] = Duration::from_millis(milliseconds);
        traffic.record(Kind::Write, key, &stopwatch, |_| {});
    }

    #[test]
    fn percentiles_of_several_nodes_are_within_a_tenth() {
        let (one, other) = (Traffic::default(), Traffic::default());
        (1..=1000).for_each(|time| record(if time % 3 == 0 { &one } else { &other }, "a", time));
        let mut sum = one.take_interval();
        sum.add(&other.take_interval());
        let writes = &sum.latencies[Kind::Write as usize];
        assert_eq!(writes.count(), 1000);
        for fraction in [0.01, 0.5, 0.99] {
            let ratio = writes.quantile(fraction).unwrap().as_secs_f64() / fraction;
            assert!((0.9..1.1).contains(&ratio), "{fraction}: {ratio}");
        }
        assert_eq!(one.take_interval(), Interval::default());
    }

    #[test]
    fn only_the_last_slow_requests_are_kept() {
        let traffic = Traffic::default();
        traffic.keep_slower_than(Duration::from_millis(100));
        (0..400).rev().for_each(|time| record(&traffic, &time.to_string(), time));
        let keys: Vec<_> = traffic.slow().into_iter().map(|request| request.key).collect();
        assert_eq!(keys, Vec::from_iter((100..228).rev().map(|time: u64| time.to_string())));
    }
}
