//! The fault injector: picks faults based on the seed, injects them one at a time, and heals each.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use odgm_harness::load::Shared;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::fault::Kind;
use crate::grid::Grid;
use crate::report::Gap;

/// How long a healed cluster may take until every partition acknowledges writes again.
pub(crate) const RECOVERY: Duration = Duration::from_secs(120);
/// After this long without an acknowledgement from a partition, no node may say `healthy`.
pub(crate) const OUTAGE: Duration = Duration::from_secs(30);
/// Polling interval during recovery.
const PAUSE: Duration = Duration::from_millis(50);

/// Picks and injects faults.
#[derive(Debug)]
pub(crate) struct Nemesis {
    pub(crate) grid: Grid,
    pub(crate) shared: Arc<Shared>,
    pub(crate) random: StdRng,
    pub(crate) kinds: Vec<Kind>,
    pub(crate) fired: BTreeMap<Kind, u64>,
    pub(crate) gaps: BTreeMap<Kind, Vec<Gap>>,
    /// Notes that explain the results, with their counts.
    pub(crate) notes: BTreeMap<String, u64>,
}

impl Nemesis {
    pub(crate) fn new(grid: Grid, shared: Arc<Shared>, seed: u64, kinds: Vec<Kind>) -> Self {
        let (fired, gaps, notes) = Default::default();
        let random = StdRng::seed_from_u64(seed);
        Nemesis { grid, shared, random, kinds, fired, gaps, notes }
    }

    /// Injects faults until `until`, then heals the cluster.
    pub(crate) async fn run(&mut self, until: Instant) {
        let mut bag = Vec::new();
        let began = Instant::now();
        while Instant::now() < until {
            // Every kind is injected once before any is repeated.
            if bag.is_empty() {
                bag = self.kinds.clone();
            }
            let kind = bag.swap_remove(self.random.random_range(0..bag.len()));
            eprintln!("{:>6.1} s {}", began.elapsed().as_secs_f64(), kind.name());
            self.strike(kind).await;
            // A lost replica must be restored before the next fault: surviving the loss of two is not
            // guaranteed.
            if self.random.random_ratio(3, 4) || matches!(kind, Kind::FlippedBytes | Kind::Resize) {
                self.await_recovery(kind).await;
                self.pass(500..3_000).await;
            }
        }
        self.grid.heal();
    }

    /// Injects and heals one fault, and records how long nothing was acknowledged.
    pub(crate) async fn strike(&mut self, kind: Kind) {
        *self.fired.entry(kind).or_default() += 1;
        let led = self.grid.leaders().await;
        let leader = most_led(&led, self.grid.count());
        let at = Instant::now();
        let hit = self.inflict(kind, leader).await;
        self.grid.heal();
        let all: Vec<u32> = (0..self.shared.workload.partitions).collect();
        let hit: Vec<u32> = match hit {
            Hit::All => all,
            Hit::Node(node) => {
                all.into_iter().filter(|p| led.get(*p as usize) == Some(&Some(node))).collect()
            }
        };
        // An acknowledgement from before the fault may arrive after `at`, so wait for one after the fault has
        // ended.
        if !hit.is_empty() && self.await_served(Instant::now(), &hit).await {
            let record = &self.shared.record;
            let worst = hit.iter().map(|partition| record.longest_gap(*partition, at)).max();
            let gap = Gap { worst: worst.unwrap_or_default(), any: record.longest_silence(at) };
            self.gaps.entry(kind).or_default().push(gap);
        }
        for (node, end) in self.grid.ended() {
            if kind == Kind::FullDisk {
                self.note(format!("odgm-{node} exited on a full disk: {end}"));
                continue;
            }
            let log = self.grid.log(node);
            self.shared
                .record
                .violated(format!("odgm-{node} exited unexpectedly ({end}) after {}:\n{log}", kind.name()));
        }
        self.grid.heal();
    }

    /// Waits until these partitions have acknowledged an operation after `since`. Returns `false` on timeout.
    pub(crate) async fn await_served(&self, since: Instant, partitions: &[u32]) -> bool {
        let start = Instant::now();
        let mut check = Some(OUTAGE);
        while !self.shared.record.is_served_since(since, partitions) {
            if check.take_if(|due| start.elapsed() > *due).is_some() {
                self.check_unhealthy();
            }
            if start.elapsed() > RECOVERY {
                return false;
            }
            tokio::time::sleep(PAUSE).await;
        }
        true
    }

    /// Waits until all nodes are ready and every partition acknowledges. A timeout is recorded as a
    /// violation.
    pub(crate) async fn await_recovery(&mut self, after: Kind) {
        let start = Instant::now();
        let all: Vec<u32> = (0..self.shared.workload.partitions).collect();
        loop {
            self.grid.heal();
            let unready = self.grid.unready();
            if unready.is_empty() && self.shared.record.is_served_since(start, &all) {
                return;
            }
            if start.elapsed() > RECOVERY {
                let status = self.grid.reasons();
                let late = format!("not served {RECOVERY:?} after {} was healed: {status}", after.name());
                self.shared.record.violated(late);
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Sleeps for a random number of milliseconds in the range.
    pub(crate) async fn pass(&mut self, millis: std::ops::Range<u64>) {
        let time = Duration::from_millis(self.random.random_range(millis));
        tokio::time::sleep(time).await;
    }

    /// Picks the leader or, with equal probability, a random node.
    pub(crate) fn victim(&mut self, leader: usize) -> usize {
        if self.random.random_bool(0.5) {
            return leader;
        }
        let nodes: Vec<usize> = (0..self.grid.count()).collect();
        nodes.choose(&mut self.random).copied().unwrap_or(leader)
    }
}

/// The nodes whose partitions a fault affects.
pub(crate) enum Hit {
    Node(usize),
    All,
}

/// Returns the node that serves the most partitions.
fn most_led(led: &[Option<usize>], nodes: usize) -> usize {
    let count = |node: usize| led.iter().filter(|leader| **leader == Some(node)).count();
    (0..nodes).max_by_key(|node| count(*node)).unwrap_or(0)
}
