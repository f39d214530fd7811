//! Decides from the reports of the replicas whether a phase of a repartition is complete. Pure functions.

use std::collections::{BTreeMap, BTreeSet};

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_shard_server::cluster::map::Revised;
use odgm_shard_server::cluster::repartition::Phase;
use odgm_shard_server::cluster::{ClusterMap, CollectionRecord, Replication, ShardRecord, former};
use odgm_shard_server::state::Mode;

use crate::repartition::messages::ReplicaProgress;
use crate::reports::progress::Progress;

/// `Err` if the phase is not complete, with the reason unless it is making progress.
type Checked = Result<(), Option<String>>;

/// The reports on the replicas of both layouts of a collection.
pub(super) struct Survey<'a> {
    map: &'a ClusterMap,
    phase: Phase,
    /// The revision of the collection's record.
    revision: u64,
    is_divergent: bool,
    former_nodes: BTreeSet<NodeId>,
    old: &'a [ShardRecord],
    new: &'a [ShardRecord],
    reports: BTreeMap<GroupId, Vec<ReplicaProgress>>,
}

impl<'a> Survey<'a> {
    /// Returns `None` if the collection is not being repartitioned.
    pub(super) fn new(
        map: &'a ClusterMap,
        Revised { revision, record }: &'a Revised<CollectionRecord>,
        all: impl Iterator<Item = ReplicaProgress>,
    ) -> Option<Self> {
        let (running, mut reports) = (record.repartitioning()?, BTreeMap::<_, Vec<_>>::new());
        all.for_each(|report| reports.entry(report.group).or_default().push(report));
        let (own, other) = (&record.shards[..], &running.shards[..]);
        let (old, new) = if running.phase < Phase::Switched { (own, other) } else { (other, own) };
        let is_divergent = matches!(record.spec.replication, Replication::Mst | Replication::Eventual);
        let former_nodes = former::awaited(map, record);
        Some(Survey {
            map,
            phase: running.phase,
            revision: *revision,
            is_divergent,
            former_nodes,
            old,
            new,
            reports,
        })
    }

    pub(super) fn check_phase(&self) -> Checked {
        let is_sealed = |report: &ReplicaProgress| {
            (report.gate.mode, report.gate.revision) == (Mode::Sealed, self.revision)
        };
        match self.phase {
            Phase::Copying => {
                self.check_all_replicas()?;
                self.each(self.old, |reports| {
                    reports.iter().any(|it| it.sending.as_ref().is_some_and(|it| it.is_caught_up))
                })?;
                self.each(self.new, |reports| reports.iter().any(|it| it.is_serving && it.is_indexed))
            }
            Phase::Sealing => {
                self.check_all_replicas()?;
                self.each(self.old, |reports| {
                    reports.iter().any(|report| is_sealed(report) && report.is_delivered)
                        && (!self.is_divergent || (reports.iter().all(is_sealed) && have_one_root(reports)))
                })
            }
            Phase::Switched => self.each(self.new, |reports| reports.iter().any(|report| report.answers)),
            // The reads of divergent replicas may be stale anyway.
            Phase::Retiring if self.is_divergent => Ok(()),
            Phase::Retiring => {
                self.each(self.old, |reports| reports.iter().any(|it| it.gate.mode == Mode::Retired))
            }
        }
    }

    /// Checks that each new partition has a leader, or that its divergent replicas are equal.
    pub(super) fn check_converged(&self) -> Checked {
        self.each(self.new, |reports| {
            reports.iter().any(|it| it.is_serving) && (!self.is_divergent || have_one_root(reports))
        })
    }

    /// Returns the numbers of objects and keys in the old and in the new partitions.
    pub(super) fn totals(&self) -> ((u64, u64), (u64, u64)) {
        let total = |shards: &[ShardRecord]| {
            let held = shards.iter().filter_map(|shard| {
                // A deposed leader may still report that it serves, with an earlier revision.
                self.of(shard).iter().max_by_key(|report| report.revision).map(|report| report.held)
            });
            held.fold((0, 0), |sum, held| (sum.0 + held.0, sum.1 + held.1))
        };
        (total(self.old), total(self.new))
    }

    pub(super) fn progress(&self, waiting: Option<String>) -> Progress {
        let senders =
            || self.old.iter().flat_map(|shard| self.of(shard)).filter_map(|it| it.sending.as_ref());
        let keys = self.totals().0.1;
        let copied =
            if self.phase == Phase::Copying { keys.min(senders().map(|it| it.scanned).sum()) } else { keys };
        Progress { copied, keys, problem: waiting.or_else(|| senders().find_map(|it| it.problem.clone())) }
    }

    /// Any divergent replica may have writes that no other has, so all must take part, and none may be leaving.
    fn check_all_replicas(&self) -> Checked {
        if let Some(name) = self.former_nodes.first().map(|node| self.map.name_of(*node)) {
            return Err(Some(format!(
                "waiting for {name} to pass on the writes of its former replicas; if it is lost, remove it"
            )));
        }
        for shard in self.old.iter().chain(self.new).filter(|_| self.is_divergent) {
            let reports = self.of(shard);
            let absent =
                shard.replicas.iter().find(|one| reports.iter().all(|report| report.replica != one.replica));
            if let Some(absent) = absent {
                return Err(Some(format!("waiting for the replicas on {}", self.map.name_of(absent.node))));
            }
            if reports.len() > shard.replicas.len() {
                return Err(Some("waiting for replicas that are moving to other nodes".to_owned()));
            }
        }
        Ok(())
    }

    fn each(&self, shards: &[ShardRecord], holds: impl Fn(&[ReplicaProgress]) -> bool) -> Checked {
        let Some(partition) = shards.iter().position(|shard| !holds(self.of(shard))) else { return Ok(()) };
        let is_served = self.of(&shards[partition]).iter().any(|report| report.is_serving);
        let layout = if shards == self.old { "old" } else { "new" };
        Err((!is_served).then(|| format!("no replica serves {layout} partition {partition}")))
    }

    fn of(&self, shard: &ShardRecord) -> &[ReplicaProgress] {
        self.reports.get(&shard.group).map_or(&[], Vec::as_slice)
    }
}

fn have_one_root(reports: &[ReplicaProgress]) -> bool {
    reports.iter().all(|report| report.root.is_some() && report.root == reports[0].root)
}
