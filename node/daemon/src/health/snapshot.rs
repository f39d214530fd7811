//! The state of a node at one moment, as plain data. Readiness, availability and the reports to other nodes
//! are pure functions of it.
//!
//! Taking a snapshot reads only memory, and never waits for the disk or the network. The tick takes one in
//! each round. Probes and status requests take their own, so their replies are never stale.

#[cfg(test)]
pub(crate) mod fixture;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use odgm_shard_protocol::object::{CollectionName, GroupId, NodeId, Partition, ReplicaId};
use odgm_shard_server::cluster::ClusterMap;
use odgm_shard_server::liveness::Statuses;
use odgm_shard_server::replication::raft::RaftShard;
use odgm_shard_server::replication::volume::RecoveryState;
use odgm_shard_server::replication::{Role, ShardState};
use odgm_shard_server::runtime::CoreRuntime;
use odgm_shard_server::shard::{UnorderedKeys, Withdrawal};
use odgm_shard_server::supervision::Condition;
use odgm_storage::composite::{DiskMeasurement, Health};
use odgm_storage::unpoisoned::Unpoisoned;
use uuid::Uuid;

use crate::config::ZenohMode;
use crate::context::NodeContext;
use crate::disk::salvage;
use crate::member::Failure;
use crate::member::system::SYSTEM_GROUP;
use crate::peers::messages::OtherCluster;
use crate::reports::readiness::Readiness;
use crate::reports::report::Problem;
use crate::reports::writes::Writes;

/// What a node knows about itself and its cluster.
#[derive(Debug, Default)]
pub(crate) struct NodeSnapshot {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    /// The node's uptime.
    pub(crate) now: Duration,
    /// The readiness at the last tick.
    pub(crate) readiness: Readiness,
    pub(crate) is_stopping: bool,
    pub(crate) failure: Option<Failure>,

    pub(crate) storage: Health,
    pub(crate) disk: DiskMeasurement,
    pub(crate) log_failure: Option<String>,
    /// How long the disk has been unresponsive, if that exceeds the timeout.
    pub(crate) disk_hangs: Option<Duration>,
    /// The nodes whose disks are stalled.
    pub(crate) stalled: BTreeSet<NodeId>,
    /// The local replicas that are being rebuilt.
    pub(crate) rebuilding: BTreeMap<GroupId, Condition>,
    /// The groups whose local replica is damaged.
    pub(crate) damaged: BTreeSet<GroupId>,
    /// The group of each loss that was not dismissed.
    pub(crate) losses: Vec<GroupId>,
    /// The number of replicas of collections in memory that did not fit, and are kept on the disk.
    pub(crate) spilled: u64,
    pub(crate) data_dir: PathBuf,
    pub(crate) recovery: RecoveryState,

    /// The cluster that this node belongs to.
    pub(crate) cluster: Option<Uuid>,
    /// Why this node is not a member yet; may be empty.
    pub(crate) waiting_reason: String,
    pub(crate) was_removed: bool,
    pub(crate) records: Arc<ClusterMap>,
    /// The configured collections that have not been created yet.
    pub(crate) missing_collections: Vec<String>,

    /// The replica of the system shard; `None` until this node is a member.
    pub(crate) system: Option<ReplicaSnapshot>,
    /// Whether that replica differs from the majority.
    pub(crate) is_system_quarantined: bool,
    /// The running replicas of the data shards, ordered by group.
    pub(crate) replicas: Vec<ReplicaSnapshot>,
    /// The assigned replicas that cannot run, with the reason.
    pub(crate) failing: BTreeMap<GroupId, String>,
    /// The number of shards whose last consistency check found a difference.
    pub(crate) inconsistent: usize,
    /// The groups whose local replica lags for lack of disk space, while a majority elsewhere has space.
    pub(crate) left_behind: BTreeSet<GroupId>,

    /// The other nodes that are present on the cluster session, with their names.
    pub(crate) peers: BTreeMap<NodeId, String>,
    /// Whether messages have arrived from other nodes, and none was authentic.
    pub(crate) secret_differs: bool,
    pub(crate) reports: Arc<Statuses>,

    /// The names of the nodes that are visible on the client session.
    pub(crate) visible_to_clients: BTreeSet<String>,
    /// Why the client session has left its network.
    pub(crate) clients_closed: Option<String>,
    /// Whether the node turns its clients away for lack of a majority.
    pub(crate) is_isolated: bool,
    pub(crate) other_clusters: Vec<OtherCluster>,
    pub(crate) access_problems: Vec<String>,
    pub(crate) configuration_problems: Vec<Problem>,
    /// The syncs and mirrors of this cluster that are refused, stopped or dropping data.
    pub(crate) sync_faults: Vec<String>,
    pub(crate) writes: Arc<BTreeMap<CollectionName, Writes>>,
    pub(crate) withdrawals: Vec<Withdrawal>,
    pub(crate) unordered: Vec<UnorderedKeys>,
    /// Whether this node captures keys as a peer of a router, which does not relay the samples of its other peers.
    pub(crate) can_miss_samples: bool,
}

/// The state of a running replica.
#[derive(Debug)]
pub(crate) struct ReplicaSnapshot {
    pub(crate) group: GroupId,
    pub(crate) replica: ReplicaId,
    pub(crate) collection: CollectionName,
    pub(crate) partition: Partition,
    pub(crate) role: Role,
    pub(crate) term: u64,
    /// The serving node. For a data shard, this node counts only once it responds to clients.
    pub(crate) serving: Option<NodeId>,
    pub(crate) voters: Vec<(ReplicaId, NodeId)>,
    pub(crate) failure: Option<String>,
    /// `None` for kinds other than Raft. For data shards it is read only while the node is starting.
    pub(crate) catch_up: Option<CatchUp>,
}

/// The progress of a Raft replica since it started. Elections and the loss of other replicas do not reset it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CatchUp {
    /// With the part of the replica in elections.
    NoLeaderYet(&'static str),
    Applying {
        applied: u64,
        target: u64,
    },
    Complete,
}

impl NodeSnapshot {
    /// Reads the current state of the node.
    pub(crate) fn take(context: &NodeContext) -> Self {
        let (now, readiness) = (context.member.now(), *context.host.readiness.borrow());
        // The system replica is read first: the records must not be older than its progress suggests.
        let system_shard = context.member.system();
        let system = system_shard.as_ref().map(|system| ReplicaSnapshot::of_system(&system.raft));
        let (records, links) = (context.member.records(), context.member.links.stats());
        let missing = records.lacking(&context.member.config.collections).map(|spec| spec.name.clone());
        let configuration_problems = context.member.configuration_problems.lock().unpoisoned().clone();
        let sync_faults = context.inventory.board.lock().unpoisoned().faults(odgm_transport::uptime::now());
        NodeSnapshot {
            node: context.member.node,
            name: context.member.config.node.name.clone(),
            now,
            readiness,
            is_stopping: context.member.stop.is_cancelled(),
            failure: context.member.failure.borrow().clone(),
            storage: context.host.stores.storage.health(),
            disk: context.host.stores.storage.disk_measurement(),
            log_failure: context.host.stores.log.poisoned().map(|error| error.to_string()),
            disk_hangs: context.host.supervisor.disk_hangs(),
            stalled: context.host.supervisor.stalled(),
            rebuilding: context.host.supervisor.rebuilding(),
            damaged: salvage::damaged(&context.member, &context.host.stores, &context.host.supervisor),
            losses: context.host.stores.losses.groups(),
            spilled: context.host.stores.storage.memory().measure().spilled,
            data_dir: context.host.stores.dir.clone(),
            recovery: context.host.volume.recovery(),
            cluster: context.host.enrolment.cluster(),
            waiting_reason: context.host.enrolment.waiting_reason(),
            was_removed: context.member.was_removed.load(Ordering::Relaxed),
            missing_collections: missing.collect(),
            records,
            system,
            is_system_quarantined: system_shard.is_some_and(|system| system.raft.is_quarantined()),
            replicas: data_replicas(context, readiness),
            failing: context.member.shards.failing(),
            inconsistent: context.host.consistency.inconsistent(),
            left_behind: left_behind(context),
            peers: context
                .member
                .links
                .peers()
                .into_iter()
                .map(|(peer, name)| (NodeId(peer.0), name))
                .collect(),
            secret_differs: links.unauthentic > 0 && links.frames_received == 0,
            reports: context.member.liveness.statuses(),
            visible_to_clients: context.client_reach.visible(),
            clients_closed: context.clients.closed().map(str::to_owned),
            is_isolated: context.clients.gateway().is_some_and(|gateway| gateway.turns_clients_away()),
            other_clusters: context.survey.known.met(now),
            access_problems: context.access.problems(),
            configuration_problems,
            sync_faults,
            writes: context.activity.writes.lock().unpoisoned().summary.clone(),
            withdrawals: context.host.captures.withdrawals(),
            unordered: context.host.captures.unordered(),
            can_miss_samples: context.member.config.zenoh.mode == ZenohMode::Peer
                && context.host.captures.is_capturing()
                && context.host.client.has_router(),
        }
    }

    /// Returns the recent writes to the collections that still exist.
    pub(crate) fn recent_writes(&self) -> impl Iterator<Item = (&CollectionName, &Writes)> {
        self.writes.iter().filter(|(name, _)| self.records.collections.contains_key(*name))
    }

    /// Returns the local replica of a group.
    pub(crate) fn replica(&self, group: GroupId) -> Option<&ReplicaSnapshot> {
        if group == SYSTEM_GROUP {
            return self.system.as_ref();
        }
        self.replicas.get(self.replicas.binary_search_by_key(&group, |replica| replica.group).ok()?)
    }

    /// Returns the groups that this node serves, with their terms.
    pub(crate) fn served_groups(&self) -> Vec<(GroupId, u64)> {
        let answering = self.replicas.iter().filter(|replica| replica.serving.is_some());
        let leading = self.system.iter().chain(answering).filter(|replica| replica.role == Role::Serving);
        leading.map(|replica| (replica.group, replica.term)).collect()
    }

    /// Whether the system shard and every shard with a local replica have a serving node.
    pub(crate) fn is_served(&self) -> bool {
        self.system.is_some()
            && self.system.iter().chain(&self.replicas).all(|replica| replica.serving.is_some())
    }
}

impl ReplicaSnapshot {
    /// Returns `collection/partition`.
    pub(crate) fn shard(&self) -> String {
        format!("{}/{}", self.collection, self.partition)
    }

    fn of_system(raft: &RaftShard<CoreRuntime>) -> Self {
        let (catch_up, status) = (CatchUp::of(raft), raft.status().borrow().clone());
        ReplicaSnapshot {
            group: SYSTEM_GROUP,
            replica: raft.replica(),
            collection: CollectionName::system(),
            partition: Partition(0),
            role: status.role,
            term: status.term,
            serving: status.serving,
            voters: status.voters,
            failure: status.failure,
            catch_up: Some(catch_up),
        }
    }
}

impl CatchUp {
    fn of(raft: &RaftShard<CoreRuntime>) -> Self {
        if raft.has_caught_up() {
            return CatchUp::Complete;
        }
        raft.catching_up().map_or_else(
            || CatchUp::NoLeaderYet(raft.election_state()),
            |(applied, target)| CatchUp::Applying { applied, target },
        )
    }
}

fn data_replicas(context: &NodeContext, readiness: Readiness) -> Vec<ReplicaSnapshot> {
    let replicas = context.member.shards.visible().into_iter().map(|(group, running)| {
        let raft = running.replica.raft.as_deref().filter(|_| readiness == Readiness::Starting);
        let (catch_up, status) = (raft.map(CatchUp::of), running.replica.state.status().borrow().clone());
        ReplicaSnapshot {
            group,
            replica: running.record.replica,
            collection: running.collection.clone(),
            partition: running.partition,
            role: status.role,
            term: status.term,
            serving: running.serving_in(&status),
            voters: status.voters,
            failure: status.failure,
            catch_up,
        }
    });
    replicas.collect()
}

fn left_behind(context: &NodeContext) -> BTreeSet<GroupId> {
    let (room, mut groups) = (context.host.factory.raft_router.room(), context.disk.groups_out_of_space());
    groups.retain(|group| {
        let status = context.member.raft(*group).map(|raft| raft.status().borrow().clone());
        status.is_some_and(|status| room.has_majority_elsewhere(status.voters.iter().map(|(_, node)| *node)))
    });
    groups
}

#[cfg(test)]
mod tests {
    use super::fixture::{Change, DATA, ready_node};
    use super::*;

    #[test]
    fn a_node_reports_the_groups_that_it_leads_and_responds_for() {
        let cases: [(Change, &[_], bool); 5] = [
            (|_| {}, &[], true),
            (|node| node.lead(DATA), &[(DATA, 1)], true),
            (|node| node.lead(SYSTEM_GROUP), &[(SYSTEM_GROUP, 1)], true),
            (|node| (node.data().role, node.data().serving) = (Role::Serving, None), &[], false),
            (|node| node.system = None, &[], false),
        ];
        for (change, groups, is_served) in cases {
            let node = ready_node().with(change);
            assert_eq!((node.served_groups().as_slice(), node.is_served()), (groups, is_served), "{node:?}");
        }
    }
}
