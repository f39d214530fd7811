//! The plan of a run, derived entirely from its seed.

use std::time::Duration;

use odgm_shard_server::cluster::Replication;
use odgm_shard_server::planted::Bug;
use odgm_shard_server::replication::raft::{RaftShardOptions, ReadMode};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::fault_kind::Kind;

/// What the clients of a run do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Workload {
    /// Puts, deletes, increments and reads.
    Values,
    /// Locks and merges in some groups, a work queue in the others. Only for `raft` and `none`.
    Coordination,
}

/// The parameters of a run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The seed that determines everything else.
    pub seed: u64,
    /// Number of nodes; each group has a replica on every node.
    pub nodes: u64,
    /// The replication kind of all groups.
    pub kind: Replication,
    /// Number of groups.
    pub shards: u64,
    /// Duration of the fault phase.
    pub unsafe_for: Duration,
    /// The fault kinds of this run. It is a subset, so that each kind has runs with few other faults.
    pub faults: Vec<Kind>,
    /// Mean interval between two faults.
    pub pace: Duration,
    /// What the clients do. The seed does not select it.
    pub workload: Workload,
    /// Number of clients per group.
    pub clients: u64,
    /// Number of objects per group; there are as many counters in addition.
    pub objects: u64,
    /// Whether the data outlives the process (as on disk) or not (as in memory).
    pub data_outlives: bool,
    /// The options of the replicas.
    pub raft: RaftShardOptions,
    /// A planted bug that the run should detect.
    pub bug: Option<Bug>,
}

impl Plan {
    /// Returns whether [`Kind::Suspend`] pauses a virtual machine, which leases do not tolerate.
    pub(crate) fn suspend_stops_uptime(&self) -> bool {
        self.raft.reads == ReadMode::Index && self.kind == Replication::Raft
    }

    /// Returns the plan for a seed.
    pub fn of(seed: u64, bug: Option<Bug>) -> Self {
        let mut random = StdRng::seed_from_u64(seed ^ 0x0051_4d00);
        // These kinds are not drawn from the generator, so that recorded seeds keep their plans.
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
                    | Kind::HungDisk
                    | Kind::Damage
                    | Kind::SlowTransfer
                    | Kind::Lasting
            )
        };
        let early = Kind::ALL.into_iter().filter(|kind| !late(kind));
        let mut faults: Vec<Kind> = early.filter(|_| random.random_bool(0.5)).collect();
        match seed % 8 {
            // As frequent as all other kinds together, because breaking a lease needs rare timing.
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
        faults.extend(node_faults(seed));
        let defaults = RaftShardOptions::default();
        // Otherwise a follower behind the slow link would need one snapshot after another.
        let margin = if faults.contains(&Kind::SlowTransfer) { 200 } else { 0 };
        let idles = faults.contains(&Kind::Idle);
        let raft = RaftShardOptions {
            hibernate_after: if idles { Duration::from_millis(20) } else { defaults.hibernate_after },
            // The groups of a node then search for leaders one at a time.
            seekers: if seed.is_multiple_of(4) { 1 } else { defaults.seekers },
            deadline: Duration::from_millis(1_500),
            request_deadline: Duration::from_millis(1_500),
            snapshot_entries: random.random_range(20..200) + margin,
            keep_entries: random.random_range(0..20) + margin,
            batch_commands: 16,
            batch_bytes: 4 << 10,
            inflight_bytes: 1 << 20,
            window_bytes: 64 << 10,
            reads: if random.random_bool(0.7) { ReadMode::Lease } else { ReadMode::Index },
            ..defaults
        };
        // Each of these faults takes several seconds.
        let is_slow =
            |kind: &Kind| matches!(kind, Kind::LeaderCutOff | Kind::RestoredVolume | Kind::HungDisk);
        let longer = Duration::from_secs(if faults.iter().any(is_slow) { 8 } else { 0 });
        Plan {
            seed,
            kind: Replication::Raft,
            nodes: if random.random_bool(0.2) { 5 } else { 3 },
            shards: random.random_range(1..=2),
            unsafe_for: Duration::from_millis(random.random_range(2_500..6_000)) + longer,
            faults,
            pace: Duration::from_millis(random.random_range(60..500)),
            workload: Workload::Values,
            clients: random.random_range(2..=4),
            objects: random.random_range(1..=3),
            data_outlives: random.random_bool(0.5),
            raft,
            bug,
        }
    }

    /// Returns the plan for a seed and a replication kind, with only the faults that apply to that kind.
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
            // Faults that need a log, which these kinds lack. Only the disk of the log is simulated.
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
            // Not drawn at random, as in `Plan::of`.
            | Kind::ClockSet
            | Kind::Suspend
            | Kind::HungDisk
            | Kind::Damage
            | Kind::SlowTransfer
            | Kind::Lasting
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
        faults.extend(node_faults(seed).filter(|kind| !alone && *kind != Kind::SlowTransfer));
        let nodes = if alone { 1 } else { random.random_range(2..=4) };
        Plan { kind, nodes, faults, data_outlives: true, ..Plan::of(seed, None) }
    }
}

/// Returns the faults of a seed that a node's own decisions must handle. Their periods share no factor with each
/// other or with those of the other faults, so that all combinations occur.
fn node_faults(seed: u64) -> impl Iterator<Item = Kind> {
    let periods = [(3, Kind::Lasting), (5, Kind::Damage), (7, Kind::SlowTransfer), (11, Kind::HungDisk)];
    periods.into_iter().filter(move |(period, _)| seed.is_multiple_of(*period)).map(|(_, kind)| kind)
}
