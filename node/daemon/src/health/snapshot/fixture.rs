//! A snapshot of a healthy node for table tests, each row of which changes it.

use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::{CollectionName, GroupId, NodeId, Partition, ReplicaId};
use odgm_shard_server::cluster::map::Revised;
use odgm_shard_server::cluster::records::Counters;
use odgm_shard_server::cluster::{ClusterMap, CollectionRecord, NodeRecord, ReplicaRecord, ShardRecord};
use odgm_shard_server::liveness::{NodeStatus, Statuses};
use odgm_shard_server::replication::Role;
use uuid::Uuid;

use super::{CatchUp, NodeSnapshot, ReplicaSnapshot};
use crate::reports::readiness::Readiness;

/// The group of `x/0`, the only data shard.
pub(crate) const DATA: GroupId = GroupId(1);
const MEMBERS: [(u64, &str); 3] = [(1, "a"), (2, "b"), (3, "c")];

/// The difference between a row of a table and [`ready_node`].
pub(crate) type Change = fn(&mut NodeSnapshot);

/// Node a of the ready nodes a, b and c. Each has a replica of both shards, and b serves them.
pub(crate) fn ready_node() -> NodeSnapshot {
    let (now, collection) = (Duration::from_secs(60), CollectionName::parse("x").unwrap());
    let mut reports = Statuses::default();
    let mut status = NodeStatus::default();
    status.ready = Some(true);
    reports.record(NodeId(3), 1, status.clone());
    status.serving = vec![(GroupId::SYSTEM, 1), (DATA, 1)];
    reports.record(NodeId(2), 1, status);
    NodeSnapshot {
        node: NodeId(1),
        name: "a".into(),
        now,
        readiness: Readiness::Ready,
        cluster: Some(Uuid::nil()),
        records: Arc::new(records(&collection)),
        system: Some(follower(GroupId::SYSTEM, CollectionName::system())),
        replicas: vec![follower(DATA, collection)],
        peers: [(NodeId(2), "b".into()), (NodeId(3), "c".into())].into(),
        reports: Arc::new(reports),
        visible_to_clients: MEMBERS.map(|(_, name)| name.to_owned()).into(),
        ..NodeSnapshot::default()
    }
}

impl NodeSnapshot {
    pub(crate) fn with(mut self, change: Change) -> Self {
        change(&mut self);
        self
    }

    /// Returns the replica of `x/0`.
    pub(crate) fn data(&mut self) -> &mut ReplicaSnapshot {
        &mut self.replicas[0]
    }

    /// Returns the placement of `x/0`.
    pub(crate) fn placement(&mut self) -> &mut Vec<ReplicaRecord> {
        let collection = Arc::make_mut(&mut self.records).collections.values_mut().next().unwrap();
        &mut collection.record.shards[0].replicas
    }

    /// Makes this node serve a group.
    pub(crate) fn lead(&mut self, group: GroupId) {
        let mut replicas = self.system.iter_mut().chain(&mut self.replicas);
        let replica = replicas.find(|replica| replica.group == group).unwrap();
        (replica.role, replica.serving) = (Role::Serving, Some(self.node));
    }
}

fn follower(group: GroupId, collection: CollectionName) -> ReplicaSnapshot {
    ReplicaSnapshot {
        group,
        replica: ReplicaId(1),
        collection,
        partition: Partition(0),
        role: Role::Following,
        term: 1,
        serving: Some(NodeId(2)),
        voters: MEMBERS.map(|(id, _)| (ReplicaId(id), NodeId(id))).into(),
        failure: None,
        catch_up: Some(CatchUp::Complete),
    }
}

fn records(collection: &CollectionName) -> ClusterMap {
    let nodes = MEMBERS.map(|(id, name)| {
        let record = NodeRecord {
            id: NodeId(id),
            name: name.into(),
            zone: String::new(),
            system_replica: ReplicaId(id),
            drained: false,
            program: Default::default(),
        };
        (record.id, Revised { revision: 1, record })
    });
    let replicas = MEMBERS.map(|(id, _)| ReplicaRecord { replica: ReplicaId(id), node: NodeId(id) }).into();
    let record = r#"{"spec": {"name": "x", "partitions": 1}, "incarnation": "", "shards": []}"#;
    let mut record: CollectionRecord = serde_json::from_str(record).unwrap();
    record.shards.push(ShardRecord { group: DATA, founders: Vec::new(), replicas });
    ClusterMap {
        counters: Some(Revised { revision: 1, record: Counters::after_bootstrap(MEMBERS.len()) }),
        nodes: nodes.into(),
        collections: [(collection.clone(), Revised { revision: 1, record })].into(),
        ..ClusterMap::default()
    }
}
