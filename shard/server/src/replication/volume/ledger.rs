//! A node's persistent state for restore handling: its own lineage, the generations of its peers, and the
//! recovery in progress.
//!
//! The ledger is written in place, alternating between two files, so a save is one `fdatasync` and needs no
//! free space. A torn write leaves the other file valid.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_storage::disk::{Disk, DiskFile, OpenMode};
use serde::{Deserialize, Serialize};

use super::generation::{Generation, Lineage};
use crate::{Error, Result};

const FILES: [&str; 2] = ["generation.0", "generation.1"];
/// Size of the header: checksum, length and serial number.
const HEADER_BYTES: usize = 16;
/// Records are padded to a multiple of this size, so that the files rarely grow.
const BLOCK_BYTES: usize = 4096;
/// Maximum size of a valid file.
const MAX_BYTES: u64 = 16 << 20;

/// The contents of the ledger.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Ledger {
    pub(super) node: NodeId,
    pub(super) lineage: Lineage,
    /// The last generation that each peer reported, by node id.
    pub(super) peers: BTreeMap<u64, Generation>,
    pub(super) recovery: RecoveryState,
}

/// The remaining recovery work after a restore. It survives restarts.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RecoveryState {
    /// Whether the directory was rolled back and some of its replicas have not yet rejoined their groups.
    pub restored: bool,
    /// Groups whose local replica holds a history that the group has abandoned. The replica is deleted before
    /// it starts again.
    pub discard: BTreeSet<GroupId>,
    /// Groups whose replica was discarded and has not yet caught up.
    pub rebuilding: BTreeSet<GroupId>,
    /// Groups whose revisions were rolled back. Their collections need a new incarnation.
    pub renew: BTreeSet<GroupId>,
    /// The last restore or fork that this node detected.
    pub incident: Option<Incident>,
}

impl RecoveryState {
    /// Reads the state from the data directory of a stopped node. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn read(disk: Arc<dyn Disk>, dir: &Path, node: NodeId) -> Result<Self> {
        Ok(LedgerFiles::open(disk, dir, node)?.1.recovery)
    }

    /// Returns whether the replica of a group holds an abandoned history, or may be only partly copied.
    pub fn is_rebuilding(&self, group: GroupId) -> bool {
        self.discard.contains(&group)
            || self.rebuilding.contains(&group)
            || (self.restored && self.renew.contains(&group))
    }

    /// Returns whether no recovery work remains.
    pub fn is_complete(&self) -> bool {
        !self.restored && self.discard.is_empty() && self.rebuilding.is_empty() && self.renew.is_empty()
    }
}

/// A restore or fork, as reported to operators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Incident {
    /// The time of detection.
    pub unix_ms: u64,
    /// A description of the incident.
    pub reason: String,
    /// The groups that may have lost acknowledged writes.
    pub lost: BTreeSet<GroupId>,
}

/// The two files of a ledger.
#[derive(Debug)]
pub(super) struct LedgerFiles {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The serial number of the newest record on disk. The next record is written to the other file.
    serial: u64,
    /// The files that this process has written. Their directory entries are durable.
    open: [Option<Arc<dyn DiskFile>>; 2],
}

impl LedgerFiles {
    /// Reads the newest valid record. The ledger is empty if there is none, or if the record belongs to
    /// another node id. Blocks on disk I/O.
    pub(super) fn open(disk: Arc<dyn Disk>, dir: &Path, node: NodeId) -> Result<(Self, Ledger)> {
        let mut records = Vec::new();
        for name in FILES {
            match disk.open(&dir.join(name), OpenMode::Write) {
                Err(odgm_storage::Error::NotFound { .. }) => {}
                file => records.extend(read(&*file?)?),
            }
        }
        if !records.is_empty() {
            disk.sync_dir(dir)?;
        }
        let (serial, ledger) = records.into_iter().max_by_key(|(serial, _)| *serial).unwrap_or_default();
        let ledger = if ledger.node == node { ledger } else { Ledger { node, ..Ledger::default() } };
        Ok((LedgerFiles { disk, dir: dir.to_owned(), serial, open: [None, None] }, ledger))
    }

    /// Stores the ledger, which is durable on return. After an error the previous record is still valid.
    pub(super) fn save(&mut self, ledger: &Ledger) -> Result<()> {
        let serial = self.serial.saturating_add(1);
        let slot = usize::from(serial % 2 == 1);
        let file = match &self.open[slot] {
            Some(file) => file.clone(),
            None => {
                let file = self.disk.open(&self.dir.join(FILES[slot]), OpenMode::Create)?;
                self.disk.sync_dir(&self.dir)?;
                self.open[slot].insert(file).clone()
            }
        };
        file.write_at(&encode(serial, ledger)?, 0)?;
        file.sync_data()?;
        self.serial = serial;
        Ok(())
    }
}

fn read(file: &dyn DiskFile) -> Result<Option<(u64, Ledger)>> {
    let mut bytes = vec![0; file.len()?.min(MAX_BYTES) as usize];
    file.read_at(&mut bytes, 0)?;
    let record = decode(&bytes);
    if record.is_some() {
        // A killed process may not have synced this record, and the next save overwrites the other file.
        file.sync_data()?;
    }
    Ok(record)
}

fn encode(serial: u64, ledger: &Ledger) -> Result<Vec<u8>> {
    let json = serde_json::to_vec(ledger).map_err(|error| Error::Internal(error.to_string()))?;
    let len = u32::try_from(json.len()).map_err(|error| Error::Internal(error.to_string()))?;
    let checked = [&len.to_le_bytes()[..], &serial.to_le_bytes(), &json].concat();
    let mut bytes = [&crc32fast::hash(&checked).to_le_bytes()[..], &checked].concat();
    bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
    Ok(bytes)
}

fn decode(bytes: &[u8]) -> Option<(u64, Ledger)> {
    let (checksum, rest) = bytes.split_first_chunk::<4>()?;
    let (len, rest) = rest.split_first_chunk::<4>()?;
    let (serial, rest) = rest.split_first_chunk::<8>()?;
    let json = rest.get(..u32::from_le_bytes(*len) as usize)?;
    if crc32fast::hash(&bytes[4..HEADER_BYTES + json.len()]) != u32::from_le_bytes(*checksum) {
        return None;
    }
    Some((u64::from_le_bytes(*serial), serde_json::from_slice(json).ok()?))
}

#[cfg(test)]
mod tests {
    use odgm_storage::disk::{Fault, SimDisk};

    use super::*;

    fn open(disk: &SimDisk, node: u64) -> (LedgerFiles, Ledger) {
        disk.create_dir_all(Path::new("/node")).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        LedgerFiles::open(Arc::new(disk.clone()), Path::new("/node"), NodeId(node)).unwrap()
    }

    #[test]
    fn a_power_loss_at_any_call_keeps_every_generation_that_was_saved() {
        for seed in 0..200 {
            let (disk, mut reported) = (SimDisk::new(seed), None);
            for run in 0..4 {
                let (mut files, mut ledger) = open(&disk, 1);
                assert!(reported.is_none_or(|reported| ledger.lineage.contains(reported)), "seed {seed}");
                disk.fail_at(disk.calls() + 1 + (seed + run) % 14, Fault::PowerLoss);
                loop {
                    ledger.lineage.advance(run);
                    if files.save(&ledger).is_err() {
                        break;
                    }
                    reported = ledger.lineage.current();
                }
                disk.crash();
            }
        }
    }

    #[test]
    fn a_new_node_id_starts_with_an_empty_ledger() {
        let disk = SimDisk::new(1);
        let (mut files, mut ledger) = open(&disk, 1);
        ledger.recovery.restored = true;
        files.save(&ledger).unwrap();
        assert_eq!(open(&disk, 1).1, ledger);
        assert!(open(&disk, 2).1.recovery.is_complete());
    }

    #[test]
    fn a_truncated_or_damaged_record_is_not_read() {
        let bytes = encode(7, &Ledger::default()).unwrap();
        assert_eq!(decode(&bytes), Some((7, Ledger::default())));
        for at in 0..HEADER_BYTES + 20 {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x40;
            assert_eq!((decode(&bytes[..at]), decode(&damaged)), (None, None), "byte {at}");
        }
    }
}
