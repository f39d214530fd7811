//! The identity of this node: a random id that is stored with its data and never reused, and the cluster that
//! the node belongs to.
//!
//! The identity is one small file, replaced by write, fsync, rename and directory fsync. A directory without
//! this file is a new node. A second file has a copy with a checksum, because earlier versions reject further fields. The
//! copy is absent while the identity changes, and stale after an earlier version has changed it, so it replaces only a
//! file that is evidently damaged.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use odgm_shard_protocol::object::{NodeId, ReplicaId};
use odgm_shard_server::cluster::NodeRecord;
use odgm_shard_server::cluster::program::FORMATS;
use odgm_storage::disk::Disk;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The name of the identity file in the data directory.
pub const FILE: &str = "node.json";
/// The name of the file with its checksum and its copy.
const COPY: &str = "node.copy";
/// The only format that versions before 0.3 accept.
const FIRST_FORMAT: u32 = 1;

/// The contents of the identity file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    /// The cluster format that a program must read to use the directory. Formats up to 5 are recorded as 1.
    pub(crate) format: u32,
    /// The node id.
    pub(crate) node: NodeId,
    /// The node's membership; `None` until this node is a member.
    pub(crate) membership: Option<Membership>,
    /// Whether `odgm recover` has begun to change the directory. Earlier versions reject this field, so no
    /// version starts on such a directory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) recovering: bool,
}

/// A node's membership in its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Membership {
    /// The cluster id.
    pub(crate) cluster: Uuid,
    /// This node's replica of the system shard.
    pub(crate) system_replica: ReplicaId,
    /// The initial members of the cluster, if this node is one of them: the first Raft membership of the
    /// system shard.
    #[serde(rename = "founders")]
    pub(crate) initial_members: Vec<NodeRecord>,
}

impl Identity {
    /// Reads the identity of a data directory, or creates one.
    ///
    /// # Errors
    /// Fails if the file cannot be read, is damaged, or has a different format.
    pub(crate) fn open(disk: &Arc<dyn Disk>, dir: &Path) -> anyhow::Result<Self> {
        if let Some(identity) = Self::read(dir)? {
            // A node with a full disk must still start.
            if let Err(error) = renew_copy(disk, dir) {
                tracing::warn!(%error, "failed to write the copy of {FILE}");
            }
            return Ok(identity);
        }
        let identity = Identity::random(None);
        identity.save(disk, dir)?;
        Ok(identity)
    }

    /// Returns an identity with a new node id.
    pub(crate) fn random(membership: Option<Membership>) -> Self {
        // Use 63 bits, because the id appears in JSON and some JSON parsers support only signed integers.
        let node = NodeId((Uuid::new_v4().as_u128() as u64) >> 1);
        Identity { format: FIRST_FORMAT, node, membership, recovering: false }
    }

    /// Deletes the identity, so that the next [`Identity::open`] creates a new one. Durable when it returns.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub(crate) fn forget(disk: &Arc<dyn Disk>, dir: &Path) -> anyhow::Result<()> {
        let forgotten = disk.remove(&dir.join(FILE)).and_then(|()| disk.sync_dir(dir));
        forgotten.with_context(|| format!("removing {}", dir.join(FILE).display()))
    }

    /// Reads the identity of a data directory; `None` for a new node.
    ///
    /// # Errors
    /// Fails if the file cannot be read, is damaged, or has a different format.
    pub fn read(dir: &Path) -> anyhow::Result<Option<Self>> {
        let path = dir.join(FILE);
        let bytes = match read_corrected(dir) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("reading {}", path.display()))?,
        };
        let identity: Identity = serde_json::from_slice(&bytes)
            .with_context(|| format!("{} is damaged: restore it, or replace this node", path.display()))?;
        anyhow::ensure!(
            (FIRST_FORMAT..=FORMATS).contains(&identity.format),
            "{} has format {}, this build reads {FORMATS}: start the version that the cluster was upgraded to",
            path.display(),
            identity.format
        );
        Ok(Some(identity))
    }

    /// Replaces the file; durable when it returns.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub(crate) fn save(&self, disk: &Arc<dyn Disk>, dir: &Path) -> anyhow::Result<()> {
        let bytes = serde_json::to_vec_pretty(self).context("encoding the identity")?;
        let saved = disk.remove(&dir.join(COPY)).and_then(|()| disk.sync_dir(dir));
        saved
            .and_then(|()| replace_file(disk, dir, FILE, &bytes))
            .and_then(|()| replace_file(disk, dir, COPY, &with_checksum(&bytes)))
            .with_context(|| format!("writing {}", dir.join(FILE).display()))
    }
}

fn with_checksum(bytes: &[u8]) -> Vec<u8> {
    [format!("{}\n", Uuid::new_v5(&Uuid::NAMESPACE_OID, bytes).simple()).as_bytes(), bytes].concat()
}

/// Reads the identity file, or its intact copy if the file has a flipped bit or is no JSON.
fn read_corrected(dir: &Path) -> std::io::Result<Vec<u8>> {
    let (bytes, stored) = (std::fs::read(dir.join(FILE))?, std::fs::read(dir.join(COPY)).unwrap_or_default());
    let copy = stored.splitn(2, |byte| *byte == b'\n').nth(1).filter(|copy| with_checksum(copy) == stored);
    let has_flipped_bit = |copy: &[u8]| {
        copy.len() == bytes.len()
            && copy.iter().zip(&bytes).map(|(a, b)| (a ^ b).count_ones()).sum::<u32>() == 1
    };
    let is_malformed = serde_json::from_slice::<serde::de::IgnoredAny>(&bytes).is_err();
    Ok(copy.filter(|copy| is_malformed || has_flipped_bit(copy)).map(<[u8]>::to_vec).unwrap_or(bytes))
}

/// Makes both files agree with what [`read_corrected`] returns.
fn renew_copy(disk: &Arc<dyn Disk>, dir: &Path) -> anyhow::Result<()> {
    let bytes = read_corrected(dir)?;
    for (name, wanted) in [(FILE, &bytes), (COPY, &with_checksum(&bytes))] {
        if std::fs::read(dir.join(name)).ok().as_ref() != Some(wanted) {
            replace_file(disk, dir, name, wanted)?;
        }
    }
    Ok(())
}

/// Atomically replaces a small file; durable when it returns.
pub(crate) fn replace_file(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    name: &str,
    bytes: &[u8],
) -> odgm_storage::Result<()> {
    odgm_storage::disk::replace_file(&**disk, dir, &format!("{name}.tmp"), name, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use odgm_storage::disk::RealDisk;

    fn disk() -> Arc<dyn Disk> {
        Arc::new(RealDisk)
    }

    #[test]
    fn identity_is_persisted_and_never_created_twice() {
        let dir = tempfile::tempdir().unwrap();
        let mut first = Identity::open(&disk(), dir.path()).unwrap();
        first.membership = Some(Membership {
            cluster: Uuid::from_u128(7),
            system_replica: ReplicaId(3),
            initial_members: Vec::new(),
        });
        first.save(&disk(), dir.path()).unwrap();
        assert_eq!(Identity::open(&disk(), dir.path()).unwrap(), first);
        let other = tempfile::tempdir().unwrap();
        assert_ne!(Identity::open(&disk(), other.path()).unwrap().node, first.node);
    }

    #[test]
    fn corrupt_identity_is_rejected_and_left_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE), b"{").unwrap();
        let error = format!("{:#}", Identity::open(&disk(), dir.path()).unwrap_err());
        assert!(error.contains("damaged"), "{error}");
        assert_eq!(std::fs::read(dir.path().join(FILE)).unwrap(), b"{");
    }
}
