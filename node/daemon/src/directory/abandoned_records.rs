//! The partitions listed in an abandoned copy of the cluster records.
//!
//! The other history may assign the same group ids to different collections. The list is therefore kept in a
//! file while the system replica is rebuilt, and then compared with the new records.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use odgm_shard_protocol::object::GroupId;
use odgm_shard_server::cluster::ClusterMap;
use odgm_storage::disk::Disk;

use super::identity::replace_file;

const FILE: &str = "abandoned.json";

/// Returns each group with its collection and partition.
fn partitions(map: &ClusterMap) -> BTreeSet<(GroupId, String)> {
    map.shards().map(|(name, _, partition, shard)| (shard.group, format!("{name}/{partition}"))).collect()
}

/// Returns whether the system replica of a data directory is being rebuilt.
pub(crate) fn exist(dir: &Path) -> bool {
    dir.join(FILE).exists()
}

/// Stores the partitions of the abandoned records; durable when it returns.
pub(crate) fn save(disk: &Arc<dyn Disk>, dir: &Path, abandoned: &ClusterMap) -> anyhow::Result<()> {
    let json = serde_json::to_vec(&partitions(abandoned))?;
    replace_file(disk, dir, FILE, &json).with_context(|| format!("writing {}", dir.join(FILE).display()))
}

/// Returns the stored groups that map to a different partition, or to none, in the current records. Returns
/// `None` if nothing is stored.
pub(crate) fn foreign_groups(dir: &Path, current: &ClusterMap) -> anyhow::Result<Option<Vec<GroupId>>> {
    let path = dir.join(FILE);
    let json = match std::fs::read(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        read => read.with_context(|| format!("reading {}", path.display()))?,
    };
    let abandoned: BTreeSet<(GroupId, String)> =
        serde_json::from_slice(&json).with_context(|| format!("{} is damaged", path.display()))?;
    Ok(Some(abandoned.difference(&partitions(current)).map(|(group, _)| *group).collect()))
}

/// Removes the file; durable when it returns.
pub(crate) fn remove(disk: &Arc<dyn Disk>, dir: &Path) -> anyhow::Result<()> {
    let removed = disk.remove(&dir.join(FILE)).and_then(|()| disk.sync_dir(dir));
    removed.with_context(|| format!("removing {}", dir.join(FILE).display()))
}
