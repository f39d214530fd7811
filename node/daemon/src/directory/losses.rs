//! What a salvage has lost. Each loss is a file in `losses/`, and a problem of the node until an operator dismisses it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use odgm_shard_protocol::object::GroupId;
use odgm_shard_server::cluster::ClusterMap;
use odgm_shard_server::replication::salvage::LostRange;
use odgm_storage::disk::Disk;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_storage::{Error, Result};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::directory::identity::replace_file;

const DIRECTORY: &str = "losses";
/// The ranges of a loss beyond this number are merged into one.
const MAX_RANGES: usize = 100;

/// The keys that one salvage of one replica has lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Loss {
    /// The group of the replica.
    pub(crate) group: GroupId,
    /// The ranges of object ids, in order.
    pub(crate) ranges: Vec<LostRange>,
    /// Whether the partition has other replicas, which keep what they had received.
    pub(crate) has_other_replicas: bool,
}

impl Loss {
    /// Returns `None` if nothing is lost.
    pub(crate) fn of(group: GroupId, ranges: &[LostRange], has_other_replicas: bool) -> Option<Self> {
        let (first, rest) = ranges.split_at(ranges.len().min(MAX_RANGES));
        let rest = rest.iter().cloned().reduce(LostRange::cover);
        let ranges = first.iter().cloned().chain(rest).collect();
        (!first.is_empty()).then_some(Loss { group, ranges, has_other_replicas })
    }

    /// Returns one sentence for each range.
    pub(crate) fn describe(&self, records: &ClusterMap) -> Vec<String> {
        let unless = if self.has_other_replicas { ", unless another replica had them" } else { "" };
        self.ranges
            .iter()
            .map(|range| format!("{}: {range}{unless}", shard_name(records, self.group)))
            .collect()
    }
}

/// Returns `collection/partition`, or another name for a group that has none.
pub(crate) fn shard_name(records: &ClusterMap, group: GroupId) -> String {
    match records.placed().find(|placed| placed.shard.group == group) {
        Some(placed) => format!("{}/{}", placed.name, placed.partition),
        None if group == GroupId::SYSTEM => "the cluster records".to_owned(),
        None => format!("group {group}"),
    }
}

/// The losses of a data directory that were not dismissed.
#[derive(Debug)]
pub(crate) struct Losses {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// By file name. The lock is never held during disk I/O.
    known: Mutex<BTreeMap<String, Loss>>,
}

impl Losses {
    /// Reads the losses. One whose file is damaged covers its whole partition. Blocks on disk I/O.
    pub(crate) fn open(disk: Arc<dyn Disk>, data: &Path) -> Result<Self> {
        let dir = data.join(DIRECTORY);
        let names = match disk.list(&dir) {
            Err(Error::NotFound { .. }) => Vec::new(),
            listed => listed?,
        };
        let read = |name: OsString| {
            let name = name.into_string().ok()?;
            let group = GroupId(name.strip_suffix(".json")?.split_once('-')?.0.parse().ok()?);
            let bytes = std::fs::read(dir.join(&name)).ok().filter(|bytes| file_name(group, bytes) == name);
            let loss = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok());
            let unknown = || Loss { group, ranges: vec![LostRange::ANY], has_other_replicas: false };
            Some((name, loss.unwrap_or_else(unknown)))
        };
        let known = Mutex::new(names.into_iter().filter_map(read).collect());
        Ok(Losses { disk, dir, known })
    }

    /// Durably adds a loss, unless it is known. Blocks on disk I/O.
    pub(crate) fn record(&self, loss: Loss) -> Result<()> {
        let bytes = serde_json::to_vec_pretty(&loss).map_err(|error| Error::Engine(error.to_string()))?;
        let name = file_name(loss.group, &bytes);
        self.disk.create_dir_all(&self.dir)?;
        replace_file(&self.disk, &self.dir, &name, &bytes)?;
        self.disk.sync_dir(self.dir.parent().unwrap_or(&self.dir))?;
        self.known.lock().unpoisoned().insert(name, loss);
        Ok(())
    }

    /// Returns the losses.
    pub(crate) fn all(&self) -> Vec<Loss> {
        self.known.lock().unpoisoned().values().cloned().collect()
    }

    /// Returns the group of each loss.
    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.known.lock().unpoisoned().values().map(|loss| loss.group).collect()
    }

    /// Durably removes the losses, and returns them. Blocks on disk I/O.
    pub(crate) fn dismiss(&self) -> Result<Vec<Loss>> {
        let dismissed = self.known.lock().unpoisoned().clone();
        for name in dismissed.keys() {
            self.disk.remove(&self.dir.join(name))?;
            self.disk.sync_dir(&self.dir)?;
            self.known.lock().unpoisoned().remove(name);
        }
        Ok(dismissed.into_values().collect())
    }
}

/// The name holds the checksum of the contents, so a salvage that runs twice records one loss.
fn file_name(group: GroupId, bytes: &[u8]) -> String {
    format!("{}-{}.json", group.0, Uuid::new_v5(&Uuid::NAMESPACE_OID, bytes).simple())
}

#[cfg(test)]
mod tests {
    use odgm_storage::disk::RealDisk;

    use super::*;

    fn range(id: &str) -> LostRange {
        let mut range = LostRange::ANY;
        (range.from, range.to, range.may_be_outdated) = (Some(id.into()), Some(id.into()), false);
        range
    }

    #[test]
    fn a_loss_lasts_until_it_is_dismissed_even_if_its_file_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Losses::open(Arc::new(RealDisk), dir.path()).unwrap();
        let loss = Loss::of(GroupId(7), &[range("a")], false).unwrap();
        (0..2).for_each(|_| open().record(loss.clone()).unwrap());
        assert_eq!(open().all(), [loss]);

        let file = std::fs::read_dir(dir.path().join(DIRECTORY)).unwrap().next().unwrap().unwrap().path();
        std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace("\"a\"", "\"c\"")).unwrap();
        assert_eq!(open().all(), [Loss::of(GroupId(7), &[LostRange::ANY], false).unwrap()]);

        assert_eq!(open().dismiss().unwrap().len(), 1);
        assert_eq!(open().all(), []);
    }

    #[test]
    fn many_ranges_are_merged_without_dropping_any() {
        assert_eq!(Loss::of(GroupId(1), &[], false), None);
        let ranges: Vec<_> = (100..400).map(|id| range(&id.to_string())).collect();
        let merged = Loss::of(GroupId(1), &ranges, false).unwrap().ranges;
        let last = &merged[MAX_RANGES];
        assert_eq!((merged.len(), last.from.as_deref(), last.to.as_deref()), (101, Some("200"), Some("399")));
    }
}
