//! The relation between a cluster and the one that `odgm recover` made of it.
//!
//! The id of the successor is derived from that of its predecessor, so every node can compare two ids without
//! further records. It is a UUID of version 8:
//!
//! ```text
//! ffffffff-ffff-8nnn-ffff-ffffrrrrrrrr    f: as in the predecessor, n: number of recoveries, r: random
//! ```
//!
//! A node that meets a successor of its cluster records its id in the file `superseded`, and never starts again.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use odgm_storage::disk::Disk;
use uuid::Uuid;

use super::identity::replace_file;

const FILE: &str = "superseded";
/// The bits that a successor inherits.
const INHERITED: u128 = 0xffff_ffff_ffff_0000_ffff_ffff_0000_0000;
const MAX_RECOVERIES: u128 = 0xfff;

fn recoveries(cluster: Uuid) -> u128 {
    if cluster.get_version_num() == 8 { (cluster.as_u128() >> 64) & MAX_RECOVERIES } else { 0 }
}

/// Returns whether `odgm recover` has made this cluster.
pub(crate) fn is_recovered(cluster: Uuid) -> bool {
    recoveries(cluster) > 0
}

/// Returns a new id that supersedes `cluster` and all its predecessors.
pub(crate) fn successor(cluster: Uuid) -> Uuid {
    let count = MAX_RECOVERIES.min(recoveries(cluster) + 1);
    let random = u128::from(Uuid::new_v4().as_u128() as u32);
    Uuid::from_u128((cluster.as_u128() & INHERITED) | ((0x8000 | count) << 64) | random)
}

/// Returns whether `new` descends from the same cluster as `old`, by more recoveries.
pub(crate) fn supersedes(new: Uuid, old: Uuid) -> bool {
    new.as_u128() & INHERITED == old.as_u128() & INHERITED && recoveries(new) > recoveries(old)
}

/// Records the successor of this node's cluster; durable when it returns.
pub(crate) fn record(disk: &Arc<dyn Disk>, dir: &Path, successor: Uuid) -> anyhow::Result<()> {
    let written = replace_file(disk, dir, FILE, format!("{successor}\n").as_bytes());
    written.with_context(|| format!("writing {}", dir.join(FILE).display()))
}

/// Returns the recorded successor of `cluster`. A record that does not supersede it is obsolete.
pub(crate) fn recorded(dir: &Path, cluster: Uuid) -> Option<Uuid> {
    let successor = std::fs::read_to_string(dir.join(FILE)).ok()?.trim().parse().ok()?;
    supersedes(successor, cluster).then_some(successor)
}

/// Returns the reason why a node of a superseded cluster does not run.
pub(crate) fn refusal(dir: &Path, successor: Uuid) -> String {
    format!(
        "the cluster was recovered without this node and continues as {successor}: start the node with an empty \
         data directory to join it. To save its old data first, run `odgm backup FILE --data {}`",
        dir.display()
    )
}
