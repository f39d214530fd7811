//! Turns a stopped node into the only node of a new cluster.
//!
//! 1. `node.json` is marked, so that no node starts on the directory.
//! 2. Damaged replicas are salvaged, and each Raft replica becomes the only voter of its group. Replicas that are not
//!    kept move to `damaged/`.
//! 3. The system replica does the same, and replaces the records in that step.
//! 4. `node.json` gets a new node id and a new cluster id, and loses the mark.
//!
//! No step depends on the ids that an interrupted run chose, so a new run simply starts from the beginning. The
//! new ids keep out the old nodes, and even the original of this directory if it is a copy.

use std::collections::BTreeMap;

use std::sync::Arc;

use anyhow::Context;
use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_shard_server::cluster::{ReplicaRecord, Replication, recovery};
use odgm_shard_server::replication::raft::stopped::make_only_voter;
use odgm_shard_server::runtime::{CoreRuntime, Runtime, unix_ms};
use odgm_shard_server::state::Operation;
use odgm_shard_server::supervision::Assigned;
use odgm_storage::composite::CompositeStorage;
use odgm_storage::disk::{Disk, RealDisk};
use uuid::Uuid;

use super::StoppedNode;
use super::damage::{self, check_owner, stored};
use crate::directory::identity::{Identity, Membership};
use crate::directory::losses::Loss;
use crate::directory::stores::RESTORED;
use crate::directory::{installation, succession};

impl StoppedNode {
    /// Checks that [`StoppedNode::recover`] may run.
    pub fn check_recoverable(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            !self.is_quarantined,
            "the cluster records of this node differed from those of the majority: recover another node, or \
             save the data with `odgm backup FILE --data {}`",
            self.dir.display()
        );
        anyhow::ensure!(
            self.lost_in(GroupId::SYSTEM).is_empty(),
            "damage has cost this node a part of the cluster records: recover another node, or save the data with \
 `odgm backup FILE --data {}`",
            self.dir.display()
        );
        check_owner(&self.dir, self.scratch.path())
    }

    /// Replaces the damaged replicas that stay with salvaged copies, as of the next open of the storage.
    fn commit_salvaged(&self, kept: &BTreeMap<GroupId, ReplicaId>) -> anyhow::Result<()> {
        let system = (GroupId::SYSTEM, self.membership.system_replica, Replication::Raft);
        let kept = self.map.shards().filter_map(|(_, collection, _, shard)| {
            Some((shard.group, *kept.get(&shard.group)?, collection.spec.replication))
        });

        for (group, replica, kind) in kept.chain([system]) {
            if self.salvaged(group, replica, kind)?.is_some() {
                let copy = damage::salvage(&self.contents, Assigned { group, replica, kind }, &self.dir)?;
                Loss::of(group, copy.lost(), false).map(|loss| self.losses.record(loss)).transpose()?;
                copy.commit(ReplicaRecord { replica, node: self.identity.node }, Uuid::new_v4())?;
            }
        }
        if !self.contents.has_usable_log() {
            self.contents.set_log_aside()?;
        }
        Ok(())
    }

    /// Returns the cluster that was already recovered from another node, if this node has met it.
    pub fn successor(&self) -> Option<Uuid> {
        succession::recorded(&self.dir, self.membership.cluster)
    }

    /// Carries out the recovery, and returns the new cluster id. The partitions without a replica in `kept` start
    /// empty. Calls `done` after each kept replica.
    pub fn recover(self, kept: &BTreeMap<GroupId, ReplicaId>, done: impl Fn()) -> anyhow::Result<Uuid> {
        let (disk, dir): (Arc<dyn Disk>, _) = (Arc::new(RealDisk), &self.dir);
        let cluster = succession::successor(self.successor().unwrap_or(self.membership.cluster));
        let system_replica = self.membership.system_replica;
        let new = Identity::random(Some(Membership { cluster, system_replica, initial_members: Vec::new() }));
        let incarnation = || *Uuid::new_v4().as_bytes();
        let records = recovery::keep_only(&self.map, (&self.record, new.node), kept, incarnation)?;

        Identity { recovering: true, ..self.identity.clone() }.save(&disk, dir)?;
        self.commit_salvaged(kept)?;
        let storage = self.contents.into_storage()?;
        storage.give_up_others(|group, replica| match GroupId(group.0) {
            GroupId::SYSTEM => replica == system_replica.0,
            group => kept.get(&group) == Some(&ReplicaId(replica)),
        })?;
        for (name, collection, partition, shard) in self.map.shards() {
            let Some(&replica) = kept.get(&shard.group) else { continue };
            if collection.spec.replication == Replication::Raft {
                take_over(&storage, shard.group, ReplicaRecord { replica, node: new.node }, None)
                    .with_context(|| format!("{name}/{partition}"))?;
            }
            done();
        }
        let member = ReplicaRecord { replica: system_replica, node: new.node };
        take_over(&storage, GroupId::SYSTEM, member, Some(records)).context("the cluster records")?;
        storage.close()?;

        disk.remove(&dir.join(RESTORED))?;
        installation::cancel_reset(&disk, dir)?;
        Identity { format: self.identity.format, ..new }.save(&disk, dir)?;
        Ok(cluster)
    }
}

fn take_over(
    storage: &CompositeStorage,
    group: GroupId,
    member: ReplicaRecord,
    operation: Option<Operation>,
) -> anyhow::Result<()> {
    let (stored, replica) = (stored(group), member.replica.0);
    if storage.log().damaged().iter().any(|(damaged, _)| *damaged == stored) {
        storage.remove_log(stored)?;
    }
    let shard = storage.shard(stored, replica)?;
    let snapshot = (Uuid::new_v4(), unix_ms(CoreRuntime::wall_clock()));
    make_only_voter((group, member), (&shard, storage.options().into()), operation, snapshot)?;
    shard.data().close()?;
    Ok(storage.set_complete(stored, replica)?)
}
