//! Finds the replicas of a stopped node that cannot start. The storage finds wrong bytes, and this module finds missing
//! files: data and log that no longer fit together.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use odgm_shard_protocol::object::{GroupId, NodeId, ReplicaId};
use odgm_shard_server::cluster::program::ONE_JOURNAL;
use odgm_shard_server::cluster::{ClusterMap, Replication};
use odgm_shard_server::replication::raft::stopped::replay;
use odgm_shard_server::replication::salvage::Salvaged;
use odgm_shard_server::state::{ObjectTable, ObjectView};
use odgm_shard_server::supervision::Assigned;
use odgm_shard_server::{Error, Result};
use odgm_storage::composite::is_damage;
use odgm_storage::doctor::{Contents, Doctor, Finding, Part, Remedy, Report, Severity};

use crate::directory::identity::{self, Identity};

/// Checks the data directory of a stopped node, which `doctor` has locked. Changes nothing.
///
/// # Errors
/// See [`Doctor::check`].
pub fn check(doctor: Doctor, dir: &Path) -> odgm_storage::Result<Report> {
    let mut report = doctor.check()?;
    let identity =
        Identity::read(dir).ok().flatten().filter(|identity| report.is_healthy() && !identity.recovering);
    let Some(Identity { node, membership: Some(membership), .. }) = identity else { return Ok(report) };
    let Ok(contents) = read_contents(doctor) else { return Ok(report) };
    if !contents.has_usable_log() {
        let what = "log: files are missing";
        report
            .findings
            .insert(0, Finding::new(Severity::Damage, Part::Log, dir.join("log"), what, Remedy::ReplaceNode));
        return Ok(report);
    }
    let records = read_records(&contents, membership.system_replica, ClusterMap::read)
        .map(|(records, _)| records)
        .unwrap_or_default();
    for assigned in [system(membership.system_replica)].into_iter().chain(assigned_to(&records, node)) {
        if matches!(has_gap(&contents, assigned), Ok(true)) {
            let path = dir.join(format!("shards/{}-{}", assigned.group, assigned.replica));
            let what = "replica: files are missing, and the log does not reach back to the others";
            report.findings.insert(0, Finding::new(Severity::Damage, Part::Data, path, what, Remedy::Refill));
        }
    }
    Ok(report)
}

pub(super) fn stored(group: GroupId) -> odgm_storage::log::GroupId {
    odgm_storage::log::GroupId(group.0)
}

pub(super) fn system(replica: ReplicaId) -> Assigned {
    Assigned { group: GroupId::SYSTEM, replica, kind: Replication::Raft }
}

/// Returns the replicas that the records place on a node.
pub(super) fn assigned_to(records: &ClusterMap, node: NodeId) -> impl Iterator<Item = Assigned> {
    records.placed().filter_map(move |placed| {
        let replica = placed.shard.replicas.iter().find(|replica| replica.node == node)?.replica;
        Some(Assigned { group: placed.shard.group, replica, kind: placed.collection.record.spec.replication })
    })
}

/// Reads the log. The system shard has voted before any other replica exists, unless it is being rebuilt.
pub(super) fn read_contents(doctor: Doctor) -> odgm_storage::Result<Contents> {
    let mut contents = doctor.contents()?;
    let groups: Vec<_> = contents.replicas()?.into_iter().map(|(group, _)| GroupId(group.0)).collect();
    if groups.len() > 1 && groups.contains(&GroupId::SYSTEM) && contents.lacks_vote(stored(GroupId::SYSTEM)) {
        contents.distrust_log();
    }
    Ok(contents)
}

/// Returns the records, and whether their replica is quarantined.
pub(super) fn read_records<T>(
    contents: &Contents,
    replica: ReplicaId,
    read: impl FnOnce(&ObjectView) -> Result<T>,
) -> anyhow::Result<(T, bool)> {
    let copy = contents.copy(stored(GroupId::SYSTEM), replica.0)?;
    let replayed = replay(&copy)?;
    if let Some(damage) = &replayed.log_damage {
        anyhow::bail!("{damage}");
    }
    Ok((read(&replayed.table.view())?, replayed.is_quarantined))
}

pub(super) fn is_damaged(contents: &Contents, assigned: Assigned) -> Result<bool> {
    Ok(contents.is_damaged(stored(assigned.group), assigned.replica.0)? || has_gap(contents, assigned)?)
}

/// Copies what is readable of a replica into a directory below `parent`.
pub(super) fn salvage(
    contents: &Contents,
    Assigned { group, replica, kind }: Assigned,
    parent: &Path,
) -> Result<Salvaged> {
    let mut damaged = contents.damaged_replica(stored(group), replica.0)?;
    if Identity::read(parent).ok().flatten().is_some_and(|identity| identity.format >= ONE_JOURNAL) {
        damaged.exclude_earlier_versions(odgm_shard_server::state::payloads);
    }
    Salvaged::copy(damaged, (group, replica), kind, parent)
}

/// Returns whether the log was purged beyond the state that the replica would start from.
fn has_gap(contents: &Contents, Assigned { group, replica, kind }: Assigned) -> Result<bool> {
    let Some(purged) = contents.log_state(stored(group)).ok().and_then(|state| state.purged) else {
        return Ok(false);
    };
    let found = contents.copy(stored(group), replica.0).map_err(Error::from).and_then(|copy| {
        // Copying a replica of another kind has repeated its journal.
        if kind != Replication::Raft {
            return Ok(!copy.has_stored_data());
        }
        let applied = || ObjectTable::open(copy.data().clone()).map(|table| table.applied());
        if applied()? < Some(purged) {
            copy.load_snapshot_after(applied()?)?;
        }
        Ok(applied()? < Some(purged))
    });
    match found {
        Err(Error::Storage(odgm_storage::Error::Refused { .. })) => Ok(false),
        Err(Error::Storage(error)) if is_damage(&error) => Ok(true),
        found => found,
    }
}

/// Refuses to write as root into the directory of another user. `own` is a directory that this process has created.
pub(super) fn check_owner(dir: &Path, own: &Path) -> anyhow::Result<()> {
    let owner = |path: &Path| std::fs::metadata(path).map(|metadata| metadata.uid());
    let (node, this) = (owner(&dir.join(identity::FILE))?, owner(own)?);
    anyhow::ensure!(
        this != 0 || node == 0,
        "the node could not use files that root writes: run this command as the owner of {} (uid {node})",
        dir.display()
    );
    Ok(())
}
