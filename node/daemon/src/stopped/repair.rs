//! `odgm doctor --repair`: the repairs of the storage, and the salvage of every damaged replica that is the only one of
//! its group. A replica with others is only marked, and its running node rebuilds it from them.
//!
//! A loss is recorded before the copy that causes it is committed, so every step can be repeated after a crash.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use odgm_shard_protocol::object::{GroupId, NodeId, ReplicaId};
use odgm_shard_server::cluster::{ClusterMap, ReplicaRecord, Replication};
use odgm_shard_server::replication::salvage::Salvaged;
use odgm_shard_server::state::ObjectView;
use odgm_shard_server::supervision::Assigned;
use odgm_storage::Error;
use odgm_storage::composite::{LogLayer, is_damage};
use odgm_storage::disk::RealDisk;
use odgm_storage::doctor::{Contents, Doctor, Report};
use uuid::Uuid;

use super::damage::{self, assigned_to, check_owner, read_contents, read_records, stored};
use crate::config::Storage;
use crate::directory::identity::Identity;
use crate::directory::losses::{Loss, Losses, shard_name};
use crate::disk::salvage::is_only_replica;

/// The result of a repair.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Repaired {
    /// One sentence for each action.
    pub done: Vec<String>,
    /// One sentence for each range of keys that was lost.
    pub lost: Vec<String>,
    /// The groups whose replica was replaced with a salvaged copy.
    pub replaced: BTreeSet<GroupId>,
    /// The result of the check after the repair.
    pub report: Report,
}

/// Repairs the data directory of a stopped node. `scratch` is a directory for temporary files.
///
/// # Errors
/// Fails if a node is running on the directory, or on a disk error. Completed actions are not undone.
pub fn repair(dir: &Path, scratch: &Path) -> anyhow::Result<Repaired> {
    let open = || {
        let scratch = tempfile::tempdir_in(scratch).context("failed to create a scratch directory")?;
        anyhow::Ok((Doctor::open(dir, scratch.path())?, scratch))
    };
    let (doctor, _scratch) = open()?;
    let mut repaired = Repaired { done: doctor.repair_layers()?, ..Repaired::default() };
    let identity = Identity::read(dir).ok().flatten().filter(|identity| !identity.recovering);
    match (read_contents(doctor), identity) {
        (Ok(contents), Some(Identity { node, membership: Some(membership), .. })) => {
            let losses = Losses::open(Arc::new(RealDisk), dir)?;
            let salvage = Salvage { contents, dir, scratch, node, losses, repaired: &mut repaired };
            let outcome = salvage.run(membership.system_replica);
            let earlier = repaired.done.iter().chain(&repaired.lost).map(String::as_str);
            outcome.with_context(|| Vec::from_iter(earlier.chain(["failed to salvage"])).join("; "))?;
        }
        (Err(error), _)
            if !is_damage(&error) && !matches!(error, Error::Refused { .. } | Error::Engine(_)) =>
        {
            return Err(error.into());
        }
        // The check below reports why.
        _ => {}
    }
    let (doctor, _scratch) = open()?;
    let rest = doctor.repair(&LogLayer::default())?;
    repaired.done.extend(rest.done);
    Ok(Repaired { report: rest.report, ..repaired })
}

/// The salvage of one directory.
struct Salvage<'a> {
    contents: Contents,
    dir: &'a Path,
    scratch: &'a Path,
    node: NodeId,
    losses: Losses,
    repaired: &'a mut Repaired,
}

impl Salvage<'_> {
    fn run(mut self, system_replica: ReplicaId) -> anyhow::Result<()> {
        let system = self.copy(damage::system(system_replica), Storage::Disk)?;
        let has_lost_records = system.as_ref().is_some_and(|system| !system.lost().is_empty());
        let records = match &system {
            Some(system) => ClusterMap::read(&ObjectView::new(system.data().view()))?,
            None => match read_records(&self.contents, system_replica, ClusterMap::read) {
                Ok((records, _)) => records,
                // Without the records, no replica is known to be the only one.
                Err(_) => return Ok(()),
            },
        };
        let voters = system.as_ref().map(Salvaged::voters).transpose()?.unwrap_or_default();
        let is_alone =
            is_alone(&records, &voters, ReplicaRecord { replica: system_replica, node: self.node });
        let has_usable_log = self.contents.has_usable_log();
        if !is_alone && (has_lost_records || !has_usable_log) {
            return Ok(());
        }
        // A node would otherwise form a new cluster around its replicas, and give their ids to other collections.
        anyhow::ensure!(
            !has_lost_records || (records.counters.is_some() && !records.nodes.is_empty()),
            "the cluster records are lost, so no collection can be identified. Nothing was changed: keep the directory, \
 start the node with an empty one, and restore a backup"
        );
        let node = self.node;
        let assigned: Vec<_> = assigned_to(&records, node).collect();
        for placed in records.placed().filter(|placed| is_only_replica(&records, node, placed.shard.group)) {
            let Some(&one) = assigned.iter().find(|one| one.group == placed.shard.group) else { continue };
            // The records run ahead of the group while a replica moves.
            if let Some(copy) = self.copy(one, placed.collection.record.storage)?
                && copy.voters()?.iter().all(|voter| *voter == one.replica)
            {
                self.commit(copy, &records, one.group, one.replica)?;
            }
        }
        let mut unlisted: Vec<_> = self
            .contents
            .replicas()?
            .into_iter()
            .map(|(group, replica)| (GroupId(group.0), ReplicaId(replica)))
            .collect();
        unlisted.retain(|(group, _)| {
            (has_lost_records || !has_usable_log)
                && *group != GroupId::SYSTEM
                && assigned.iter().all(|one| one.group != *group)
        });
        // The node would take these for replicas of deleted collections, and delete them.
        for (group, replica) in &unlisted {
            self.repaired.done.push(self.contents.set_replica_aside(stored(*group), replica.0)?);
        }
        if let Some(system) = system.filter(|_| is_alone) {
            self.commit(system, &records, GroupId::SYSTEM, system_replica)?;
        }
        if !has_usable_log {
            self.repaired.done.push(self.contents.set_log_aside()?);
        }
        if !self.repaired.replaced.is_empty() {
            // Opening completes the replacements. A clean close would hide an earlier crash of the machine.
            let storage = self.contents.into_storage()?;
            unlisted.iter().try_for_each(|(group, _)| storage.remove_log(stored(*group)))?;
        }
        Ok(())
    }

    /// Returns a copy of a replica if it is damaged.
    fn copy(&self, assigned: Assigned, storage: Storage) -> anyhow::Result<Option<Salvaged>> {
        let Assigned { group, replica, .. } = assigned;
        if !damage::is_damaged(&self.contents, assigned)? {
            return Ok(None);
        }
        check_owner(self.dir, self.scratch)?;
        if storage == Storage::Memory {
            self.contents.keep_in_memory(stored(group), replica.0)?;
        }
        let mut copy = damage::salvage(&self.contents, assigned, self.dir);
        let lacks_space = |copy: &Result<_, _>| matches!(copy, Err(odgm_shard_server::Error::Storage(it)) if it.is_shortage());
        if lacks_space(&copy) && self.contents.release_ballast()? {
            copy = damage::salvage(&self.contents, assigned, self.dir);
        }
        if lacks_space(&copy)
            && assigned.kind == Replication::Raft
            && self.contents.damaged_replica(stored(group), replica.0)?.drop_redundant_data()?
        {
            copy = damage::salvage(&self.contents, assigned, self.dir);
        }
        let remedy = if lacks_space(&copy) { " (free some space, and repeat the repair)" } else { "" };
        copy.map(Some).with_context(|| format!("copying replica {replica} of group {group}{remedy}"))
    }

    fn commit(
        &mut self,
        copy: Salvaged,
        records: &ClusterMap,
        group: GroupId,
        replica: ReplicaId,
    ) -> anyhow::Result<()> {
        let loss = Loss::of(group, copy.lost(), false);
        let outcome = if loss.is_some() { "with a loss" } else { "without a loss" };
        if let Some(loss) = loss {
            self.repaired.lost.extend(loss.describe(records));
            self.losses.record(loss)?;
        }
        copy.commit(ReplicaRecord { replica, node: self.node }, Uuid::new_v4())?;
        self.repaired.replaced.insert(group);
        let name = shard_name(records, group);
        self.repaired.done.push(format!(
            "salvaged {name} {outcome}; the damaged files are in {}",
            self.dir.join("damaged").display()
        ));
        Ok(())
    }
}

/// Returns whether a cluster has no other member. Damage may have emptied the records or the voters, but one of them
/// must name this node.
fn is_alone(records: &ClusterMap, voters: &BTreeSet<ReplicaId>, me: ReplicaRecord) -> bool {
    records.nodes.keys().all(|node| *node == me.node)
        && voters.iter().all(|voter| *voter == me.replica)
        && records.nodes.len() + voters.len() > 0
}
