//! The data directory of a stopped node, as `odgm backup --data` and `odgm recover` read it. All calls block.
//!
//! Reading changes nothing in the directory. Each replica is opened as a temporary copy that shares the tables of
//! the original, and its whole log is applied to that copy.

mod holding;
mod new_cluster;

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_shard_server::cluster::{ClusterMap, NodeRecord};
use odgm_shard_server::replication::raft::stopped::replay;
use odgm_shard_server::replication::volume::RecoveryState;
use odgm_storage::disk::RealDisk;
use odgm_storage::doctor::{Contents, Doctor};
use tempfile::TempDir;

pub use self::holding::Holding;
use crate::membership::abandoned_records;
use crate::membership::identity::{Identity, Membership};

/// A stopped member of a cluster. Its directory is locked until this is dropped.
#[derive(Debug)]
pub struct StoppedNode {
    /// The last records of the cluster that the node received.
    pub map: ClusterMap,
    /// The record of this node.
    pub record: NodeRecord,
    /// Whether the records differed from those of the majority.
    is_quarantined: bool,
    identity: Identity,
    membership: Membership,
    restore: RecoveryState,
    /// The replicas on disk. A node has at most one of each group.
    replicas: BTreeMap<GroupId, ReplicaId>,
    dir: PathBuf,
    contents: Contents,
    /// Declared after `contents`, which uses it.
    scratch: TempDir,
}

impl StoppedNode {
    /// Returns the id of the node's cluster.
    pub fn cluster(&self) -> uuid::Uuid {
        self.membership.cluster
    }

    /// Locks a data directory and reads the records of its cluster.
    ///
    /// # Errors
    /// Fails if a node is running on the directory, or if it holds no usable records.
    pub fn open(dir: &Path) -> anyhow::Result<Self> {
        let private = std::fs::Permissions::from_mode(0o700);
        let scratch = tempfile::Builder::new().prefix("odgm-").permissions(private).tempdir();
        let scratch = scratch.context("failed to create a temporary directory; set TMPDIR")?;
        let doctor = Doctor::open(dir, scratch.path()).map_err(|error| match error {
            odgm_storage::Error::Locked { .. } => {
                anyhow::anyhow!("{} is in use by a node or another command: stop it first", dir.display())
            }
            odgm_storage::Error::NotFound { .. } => {
                anyhow::anyhow!("{} is not the data directory of a node (node.data_dir)", dir.display())
            }
            other => other.into(),
        })?;
        let no_member = || format!("{} has not received the records of a cluster", dir.display());
        let identity = Identity::read(dir)?.with_context(no_member)?;
        let membership = identity.membership.clone().with_context(no_member)?;
        anyhow::ensure!(
            !abandoned_records::exist(dir),
            "the cluster records in {} were being rebuilt when the node stopped: use another node",
            dir.display()
        );
        let contents = doctor.contents().with_context(|| format!("failed to read {}", dir.display()))?;
        let (map, is_quarantined) = read_records(&contents, membership.system_replica)
            .with_context(|| format!("failed to read the cluster records in {}", dir.display()))?;
        // An interrupted recovery may have changed the node id in the records, but never the replica id.
        let record =
            map.node_records().into_iter().find(|node| node.system_replica == membership.system_replica);
        let record = record.with_context(|| {
            format!("the node in {} had left its cluster or had not finished joining it", dir.display())
        })?;
        let replicas =
            contents.replicas()?.into_iter().map(|(group, replica)| (GroupId(group.0), ReplicaId(replica)));
        Ok(StoppedNode {
            map,
            record,
            is_quarantined,
            restore: RecoveryState::read(Arc::new(RealDisk), dir, identity.node)?,
            identity,
            membership,
            replicas: replicas.collect(),
            dir: dir.to_owned(),
            contents,
            scratch,
        })
    }
}

/// Returns the records, and whether their replica is quarantined.
fn read_records(contents: &Contents, replica: ReplicaId) -> anyhow::Result<(ClusterMap, bool)> {
    let copy = contents.copy(odgm_storage::log::GroupId(GroupId::SYSTEM.0), replica.0)?;
    let replayed = replay(&copy)?;
    if let Some(damage) = &replayed.log_damage {
        anyhow::bail!("{damage}");
    }
    Ok((ClusterMap::read(&replayed.table.view())?, replayed.is_quarantined))
}
