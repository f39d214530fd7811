//! This node's replicas and their files, as its supervisor sees them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use odgm_shard_protocol::object::{GroupId, NodeId, ReplicaId};
use odgm_shard_server::cluster::Replication;
use odgm_shard_server::replication::mst::MstShard;
use odgm_shard_server::replication::raft::RaftShard;
use odgm_shard_server::replication::salvage::Salvaged;
use odgm_shard_server::replication::volume::VolumeHost;
use odgm_shard_server::replication::{Role, ShardState};
use odgm_shard_server::runtime::CoreRuntime;
use odgm_shard_server::shard::ObjectShard;
use odgm_shard_server::state::Position;
use odgm_shard_server::supervision::{Assigned, Disposal, Host, Readable, ReplicaFiles};
use odgm_storage::composite::Damage;
use odgm_storage::data::ApplicationDataStorage;
use odgm_storage::snapshot::RaftSnapshotStorage;
use odgm_storage::{Result, log};
use odgm_transport::Session;
use odgm_transport::timer::BoxFuture;

use crate::clients::reach::ClientReach;
use crate::directory::enrolment::Enrolment;
use crate::directory::losses::Loss;
use crate::directory::stores::Stores;
use crate::member::{Failure, Member};

/// The replicas of this node, including that of the system shard.
pub(crate) struct LocalReplicas {
    pub(crate) member: Arc<Member>,
    pub(crate) stores: Arc<Stores>,
    pub(crate) enrolment: Arc<Enrolment>,
    pub(crate) client: Arc<dyn Session>,
    pub(crate) client_reach: Arc<ClientReach>,
}

impl VolumeHost<CoreRuntime> for LocalReplicas {
    fn writes(&self) -> u64 {
        self.stores.storage.written_bytes()
    }

    fn is_resting(&self) -> bool {
        self.stores.storage.is_idle() && self.member.links.peers().is_empty()
    }

    fn raft(&self, group: GroupId) -> Option<Arc<RaftShard<CoreRuntime>>> {
        self.member.raft(group)
    }

    fn mst(&self, group: GroupId) -> Option<Arc<MstShard<CoreRuntime>>> {
        self.member.shards.get(group)?.replica.mst.clone()
    }
}

impl Host<CoreRuntime> for LocalReplicas {
    fn assigned(&self) -> Vec<Assigned> {
        let system =
            self.enrolment.membership().borrow().as_ref().map(|membership| membership.system_replica);
        let system =
            system.map(|replica| Assigned { group: GroupId::SYSTEM, replica, kind: Replication::Raft });
        let records = self.member.records();
        let placed = records.placed().filter_map(|placed| {
            let here = placed.shard.replicas.iter().find(|replica| replica.node == self.member.node)?;
            Some(Assigned {
                group: placed.shard.group,
                replica: here.replica,
                kind: placed.collection.record.spec.replication,
            })
        });
        system.into_iter().chain(placed).collect()
    }

    fn running(&self) -> Vec<GroupId> {
        self.member.shards.all().into_iter().map(|(group, _)| group).collect()
    }

    fn object(&self, group: GroupId) -> Option<Arc<ObjectShard<CoreRuntime>>> {
        Some(self.member.shards.get(group)?.object.clone())
    }

    fn client_session(&self) -> Option<Arc<dyn Session>> {
        Some(self.client.clone())
    }

    fn reaches_all_clients(&self) -> bool {
        let (statuses, visible) = (self.member.liveness.statuses(), self.client_reach.visible());
        let mut peers = self.member.links.peers().into_iter();
        peers.all(|(peer, name)| visible.contains(&name) || statuses.ready(NodeId(peer.0)).is_none())
    }

    fn damage(&self) -> BTreeMap<GroupId, Damage> {
        self.stores.storage.damage().into_iter().map(|(group, damage)| (GroupId(group.0), damage)).collect()
    }

    fn close(&self, group: GroupId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(running) = self.member.shards.get(group) {
                self.member.shards.note_failure(group, "it is being rebuilt".to_owned());
                running.close().await;
                self.member.shards.remove(group);
            } else if let Some(system) = self.member.raft(group) {
                system.close().await;
            }
        })
    }

    fn resume(&self, group: GroupId) {
        // The other components hold the system shard for the life of the node.
        let system = self.member.system().filter(|_| group == GroupId::SYSTEM);
        if system.is_some_and(|system| system.raft.status().borrow().role == Role::Stopped) {
            self.member.needs_restart.store(true, Ordering::Relaxed);
            self.member.fail(Failure::Start(
                "the node must restart to rebuild its copy of the cluster records".to_owned(),
            ));
        }
        self.member.shards.resumed.notify_one();
    }
}

impl ReplicaFiles for Stores {
    fn probe(&self) -> Result<()> {
        self.storage.probe_disk()
    }

    fn data(&self, group: GroupId, replica: ReplicaId) -> Result<Arc<dyn ApplicationDataStorage>> {
        Ok(self.storage.shard(log::GroupId(group.0), replica.0)?.data().clone())
    }

    fn salvage(&self, Assigned { group, replica, kind }: Assigned) -> odgm_shard_server::Result<Readable> {
        let damaged = self.storage.damaged_replica(log::GroupId(group.0), replica.0)?;
        let copy = Salvaged::copy(damaged, (group, replica), kind, &self.dir)?;
        if let Some(loss) = Loss::of(group, copy.lost(), true) {
            self.losses.record(loss)?;
        }
        Ok(Readable::Copy(Box::new(copy)))
    }

    fn purged(&self, group: GroupId) -> Result<Option<Position>> {
        Ok(self.log.group(log::GroupId(group.0))?.state().purged)
    }

    fn begin_refill(&self, group: GroupId, replica: ReplicaId) -> Result<Arc<dyn RaftSnapshotStorage>> {
        self.storage.begin_refill(log::GroupId(group.0), replica.0)
    }

    fn commit_refill(&self, group: GroupId, replica: ReplicaId) -> Result<()> {
        self.storage.commit_refill(log::GroupId(group.0), replica.0)
    }

    fn remove(&self, group: GroupId, disposal: Disposal) -> Result<()> {
        let mut replicas = self.storage.replicas()?.into_iter().filter(|(of, _)| of.0 == group.0);
        replicas.try_for_each(|(group, replica)| match disposal {
            Disposal::SetAside => self.storage.set_shard_aside(group, replica),
            Disposal::Delete => self.storage.remove_shard(group, replica),
        })
    }
}
