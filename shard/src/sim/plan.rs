//! What a run does, all of it from its seed.

use std::time::Duration;

use crate::cluster::Replication;
use crate::planted::Bug;
use crate::replication::raft::{RaftShardOptions, ReadMode};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::fault_kind::Kind;

/// A run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Everything else follows from it.
    pub seed: u64,
    /// How many nodes; each group has a replica on each of them.
    pub nodes: u64,
    /// The kind of all groups.
    pub kind: Replication,
    /// How many groups.
    pub shards: u64,
    /// How long faults go on.
    pub unsafe_for: Duration,
    /// The faults of this run: a part of all, so that each has runs in which it meets few others.
    pub faults: Vec<Kind>,
    /// The mean pause between two faults.
    pub pace: Duration,
    /// Clients of each group.
    pub clients: u64,
    /// Objects of each group, as many counters beside.
    pub objects: u64,
    /// Whether the data outlive the process, as on disk, or not, as in memory.
    pub data_outlives: bool,
    /// How the replicas behave.
    pub raft: RaftShardOptions,
    /// A bug to be found.
    pub bug: Option<Bug>,
}

impl Plan {
    /// The plan of a seed.
    pub fn of(seed: u64, bug: Option<Bug>) -> Self {
        let mut random = StdRng::seed_from_u64(seed ^ 0x0051_4d00);
        // Some kinds came later, and leave the seeds as they were that others are recorded by.
        let late = |kind: &Kind| {
            matches!(
                kind,
                Kind::LeaderCutOff
                    | Kind::ClockSet
                    | Kind::Idle
                    | Kind::HeldAnswers
                    | Kind::Suspend
                    | Kind::MixedTiming
                    | Kind::RestoredVolume
            )
        };
        let early = Kind::ALL.into_iter().filter(|kind| !late(kind));
        let mut faults: Vec<Kind> = early.filter(|_| random.random_bool(0.5)).collect();
        match seed % 8 {
            // As often as all others together: it takes some luck for a lease to be broken.
            7 => faults.extend(vec![Kind::LeaderCutOff; faults.len() + 1]),
            5 => faults.push(Kind::ClockSet),
            3 | 6 => faults.push(Kind::Idle),
            2 => faults.extend([Kind::RestoredVolume; 3]),
            _ => {}
        }
        let often = faults.len() + 1;
        match seed % 16 {
            4 => faults.extend(vec![Kind::MixedTiming; often]),
            8 => faults.extend(vec![Kind::HeldAnswers; often]),
            9 => faults.extend(vec![Kind::Suspend; often]),
            12 => faults.extend([Kind::HeldAnswers, Kind::Suspend, Kind::MixedTiming, Kind::Idle]),
            _ => {}
        }
        let defaults = RaftShardOptions::default();
        let idles = faults.contains(&Kind::Idle);
        let raft = RaftShardOptions {
            hibernate_after: if idles { Duration::from_millis(20) } else { defaults.hibernate_after },
            // Where a node has several groups they look for leaders one after the other.
            seekers: if seed.is_multiple_of(4) { 1 } else { defaults.seekers },
            deadline: Duration::from_millis(1_500),
            request_deadline: Duration::from_millis(1_500),
            snapshot_entries: random.random_range(20..200),
            keep_entries: random.random_range(0..20),
            batch_commands: 16,
            batch_bytes: 4 << 10,
            inflight_bytes: 1 << 20,
            window_bytes: 64 << 10,
            reads: if random.random_bool(0.7) { ReadMode::Lease } else { ReadMode::Index },
            ..defaults
        };
        // Each takes some three seconds.
        let is_slow = |kind: &Kind| matches!(kind, Kind::LeaderCutOff | Kind::RestoredVolume);
        let longer = Duration::from_secs(if faults.iter().any(is_slow) { 8 } else { 0 });
        Plan {
            seed,
            kind: Replication::Raft,
            nodes: if random.random_bool(0.2) { 5 } else { 3 },
            shards: random.random_range(1..=2),
            unsafe_for: Duration::from_millis(random.random_range(2_500..6_000)) + longer,
            faults,
            pace: Duration::from_millis(random.random_range(60..500)),
            clients: random.random_range(2..=4),
            objects: random.random_range(1..=3),
            data_outlives: random.random_bool(0.5),
            raft,
            bug,
        }
    }

    /// The plan of a seed for groups of another kind: what goes wrong is what they can meet.
    pub fn of_kind(kind: Replication, seed: u64) -> Self {
        if kind == Replication::Raft {
            return Plan::of(seed, None);
        }
        let mut random = StdRng::seed_from_u64(seed ^ 0x006b_696e_6473);
        let alone = kind == Replication::None;
        let meets = |fault: &Kind| match fault {
            Kind::PowerLoss
            | Kind::Kill
            | Kind::KillAll
            | Kind::Pause
            | Kind::ClockJump
            | Kind::ClockDrift => true,
            Kind::Latency
            | Kind::Loss
            | Kind::Duplication
            | Kind::Reordering
            | Kind::Partition
            | Kind::AsymmetricPartition
            | Kind::PartialPartition => !alone,
            // What concerns a log, which these kinds have not; its disk is the only one that is simulated.
            Kind::TornWrite
            | Kind::DiskError
            | Kind::DiskFull
            | Kind::SlowDisk
            | Kind::Transfer
            | Kind::Snapshot
            | Kind::Rebuild
            | Kind::LeaderCutOff
            | Kind::HeldAnswers
            | Kind::MixedTiming
            | Kind::RestoredVolume
            // Not drawn, as above.
            | Kind::ClockSet
            | Kind::Suspend
            | Kind::Idle => false,
        };
        let mut faults: Vec<Kind> =
            Kind::ALL.into_iter().filter(meets).filter(|_| random.random_bool(0.6)).collect();
        if seed % 4 == 1 {
            faults.push(Kind::ClockSet);
        }
        if seed % 4 == 3 {
            faults.push(Kind::Suspend);
        }
        let nodes = if alone { 1 } else { random.random_range(2..=4) };
        // One group: those who wait for a change of the same links are woken in an order of tokio's own.
        Plan { kind, nodes, shards: 1, faults, data_outlives: true, ..Plan::of(seed, None) }
    }
}
