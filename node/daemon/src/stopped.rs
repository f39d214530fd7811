//! The data directory of a stopped node, as `odgm backup --data` and `odgm recover` read it. All calls block.
//!
//! Reading changes nothing in the directory. Each replica is opened as a temporary copy that shares the tables of
//! the original, and its whole log is applied to that copy. A damaged replica is salvaged into a temporary store.

mod damage;
mod holding;
mod new_cluster;
mod repair;
pub(crate) mod unattended;

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use anyhow::Context;
use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_shard_server::cluster::{ClusterMap, NodeRecord, Replication};
use odgm_shard_server::replication::salvage::Salvaged;
use odgm_shard_server::replication::volume::RecoveryState;
use odgm_shard_server::state::ObjectView;
use odgm_shard_server::supervision::Assigned;
use odgm_storage::disk::RealDisk;
use odgm_storage::doctor::{Contents, Doctor};
use odgm_storage::unpoisoned::Unpoisoned;
use tempfile::TempDir;

pub use self::damage::check;
use self::damage::{read_contents, read_records, system};
pub use self::holding::Holding;
pub use self::repair::{Repaired, repair};
use crate::directory::abandoned_records;
use crate::directory::identity::{Identity, Membership};
use crate::directory::losses::{Loss, Losses};
use crate::fleet;

/// The replicas that were examined for damage, with a copy of those that have any.
type Copies = Mutex<BTreeMap<GroupId, Option<Arc<Salvaged>>>>;

/// A stopped member of a cluster. Its directory is locked until this is dropped.
#[derive(Debug)]
pub struct StoppedNode {
    /// The last records of the cluster that the node received.
    pub map: ClusterMap,
    /// The record of this node.
    pub record: NodeRecord,
    robots: Vec<fleet::Record>,
    /// Whether the records differed from those of the majority.
    is_quarantined: bool,
    identity: Identity,
    membership: Membership,
    restore: RecoveryState,
    /// The replicas on disk. A node has at most one of each group.
    replicas: BTreeMap<GroupId, ReplicaId>,
    dir: PathBuf,
    losses: Losses,
    salvaged: Copies,
    contents: Contents,
    /// Declared after `contents`, which uses it.
    scratch: TempDir,
}

impl StoppedNode {
    /// Returns the id of the node's cluster.
    pub fn cluster(&self) -> uuid::Uuid {
        self.membership.cluster
    }

    /// Returns the syncs and mirrors of robots with a collection, as `op=robots` lists them.
    pub fn roster(&self, collection: &str) -> serde_json::Value {
        fleet::roster_in(&self.robots, collection)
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
        let contents = read_contents(doctor).with_context(|| format!("failed to read {}", dir.display()))?;

        let parse = |view: &ObjectView| Ok((ClusterMap::read(view)?, fleet::read(view)?));
        let read = salvage(&contents, system(membership.system_replica), scratch.path())
            .map_err(Into::into)
            .and_then(|copy| match &copy {
                Some(salvaged) => Ok(((parse(&ObjectView::new(salvaged.data().view()))?, false), copy)),
                None => {
                    read_records(&contents, membership.system_replica, parse).map(|records| (records, copy))
                }
            });
        let (((map, robots), is_quarantined), copy) =
            read.with_context(|| format!("failed to read the cluster records in {}", dir.display()))?;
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
            robots,
            is_quarantined,
            restore: RecoveryState::read(Arc::new(RealDisk), dir, identity.node)?,
            identity,
            membership,
            replicas: replicas.collect(),
            dir: dir.to_owned(),
            losses: Losses::open(Arc::new(RealDisk), dir)?,
            salvaged: Mutex::new([(GroupId::SYSTEM, copy)].into()),
            contents,
            scratch,
        })
    }

    /// Returns one sentence for each range of keys that damage has cost the partitions read so far, and the records.
    pub fn lost(&self) -> Vec<String> {
        let groups: Vec<_> = self.salvaged.lock().unpoisoned().keys().copied().collect();
        groups.into_iter().flat_map(|group| self.lost_in(group)).collect()
    }

    /// Like [`StoppedNode::lost`], for one group.
    pub fn lost_in(&self, group: GroupId) -> Vec<String> {
        let copy = self.salvaged.lock().unpoisoned().get(&group).cloned().flatten();
        copy.and_then(|copy| Loss::of(group, copy.lost(), false))
            .iter()
            .flat_map(|loss| loss.describe(&self.map))
            .collect()
    }

    /// Returns whether a partition that was read has lost keys, now or in a salvage whose loss is not dismissed.
    pub fn has_lost(&self, group: GroupId) -> bool {
        self.losses.groups().contains(&group) || !self.lost_in(group).is_empty()
    }

    /// Returns the copy of a replica if it is damaged.
    fn salvaged(
        &self,
        group: GroupId,
        replica: ReplicaId,
        kind: Replication,
    ) -> odgm_shard_server::Result<Option<Arc<Salvaged>>> {
        let mut copies = self.salvaged.lock().unpoisoned();
        if let Some(copy) = copies.get(&group) {
            return Ok(copy.clone());
        }
        let copy = salvage(&self.contents, Assigned { group, replica, kind }, self.scratch.path())?;
        Ok(copies.entry(group).or_insert(copy).clone())
    }
}

/// Returns a copy of a replica in `scratch`, if the replica is damaged.
fn salvage(
    contents: &Contents,
    assigned: Assigned,
    scratch: &Path,
) -> odgm_shard_server::Result<Option<Arc<Salvaged>>> {
    let is_damaged = damage::is_damaged(contents, assigned)?;
    is_damaged.then(|| damage::salvage(contents, assigned, scratch).map(Arc::new)).transpose()
}
