//! Checks of the replicas of a node: data, checkpoints and snapshots.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::backends::Backends;
use super::{Finding, Part, Remedy, Report, Severity};
use crate::Result;
use crate::composite::shard::replica_of;
use crate::composite::{DataBackend, Layers, SnapshotBackend, lost};
use crate::data::fjall::{Examined, FjallEngine, examine};
use crate::data::{CheckpointManifest, DataStoreOptions};
use crate::disk::{Disk, RealDisk};
use crate::error::if_found;
use crate::log::GroupId;
use crate::snapshot::{checkpoints, file};

/// Block cache size for a check, which reads everything only once.
const CACHE_BYTES: u64 = 16 << 20;

/// Subdirectories of a replica directory.
pub(super) const LAYERS: [&str; 3] = ["data", "checkpoints", "snapshots"];

/// A replica, identified by the name of its directory.
#[derive(Debug, Clone)]
pub(super) struct Replica {
    pub(super) group: GroupId,
    pub(super) replica: u64,
    pub(super) dir: PathBuf,
}

/// Returns all replicas of a node, and the directories that do not belong to a replica.
pub(super) fn list(shards: &Path) -> Result<(Vec<Replica>, Vec<PathBuf>)> {
    let names = if_found(RealDisk.list(shards))?.unwrap_or_default();
    let (mut replicas, mut unknown) = (Vec::new(), Vec::new());
    for name in names {
        let dir = shards.join(&name);
        match replica_of(&name) {
            Some((group, replica)) => replicas.push(Replica { group, replica, dir }),
            None => unknown.push(dir),
        }
    }
    Ok((replicas, unknown))
}

/// Returns the paths in a replica directory that belong to unlisted backends.
pub(super) fn unnamed(replica: &Replica, layers: Layers) -> Vec<PathBuf> {
    // Checkpoints are hard-linked snapshots that belong to the data backend.
    let data: &[&str] = if layers.data == DataBackend::Memory { &["checkpoints", "data"] } else { &[] };
    let snapshots = (layers.snapshot == SnapshotBackend::MemorySnapshot).then_some("snapshots");
    let paths = data.iter().copied().chain(snapshots).map(|name| replica.dir.join(name));
    paths.filter(|path| path.exists()).collect()
}

/// Reads and verifies every replica in full.
pub(super) fn check_all(
    shards: &Path,
    scratch: &Path,
    backends: &Backends,
    report: &mut Report,
) -> Result<()> {
    let (replicas, unknown) = list(shards)?;
    for path in unknown {
        let what = "not a replica directory";
        report.findings.push(Finding::new(Severity::Warning, Part::Data, path, what, Remedy::None));
    }
    let Some(layers) = backends.layers else { return Ok(()) };
    let options = DataStoreOptions { cache_bytes: CACHE_BYTES, ..DataStoreOptions::default() };
    let engine = FjallEngine::new(&options)?;
    for replica in replicas {
        let marker = lost::path(&replica.dir);
        if marker.exists() {
            // An interrupted repair left part of the replica here.
            let what = match LAYERS.iter().any(|layer| replica.dir.join(layer).exists()) {
                true => "this replica was abandoned by a repair that did not complete",
                false => "this replica was abandoned by a repair and is waiting to be rebuilt",
            };
            let lost = Finding::new(Severity::Lost, Part::Data, marker, what, Remedy::Refill);
            report.findings.push(lost.of(replica.group, Some(replica.replica)));
            continue;
        }
        report.checked.replicas += 1;
        let layers = layers.of_replica(&replica.dir);
        let mut replica_check = ReplicaCheck { replica: &replica, layers, report };
        if layers.data == DataBackend::Fjall {
            replica_check.data(&engine, &scratch.join("data"))?;
            replica_check.checkpoints()?;
        }
        if layers.snapshot == SnapshotBackend::CompressedFile {
            replica_check.snapshots()?;
        }
        if backends.listed {
            replica_check.unnamed();
        }
    }
    Ok(())
}

/// Reads the data of a replica, or its snapshots if the data was in memory, and returns whether it is damaged.
pub(super) fn has_damaged_data(
    replica: Replica,
    layers: Layers,
    engine: &Arc<FjallEngine>,
    scratch: &Path,
) -> Result<bool> {
    let mut report = Report::default();
    let mut check = ReplicaCheck { replica: &replica, layers, report: &mut report };
    match layers.data {
        DataBackend::Fjall => check.data(engine, &scratch.join("data"))?,
        DataBackend::Memory => check.snapshots()?,
    }
    Ok(report.findings.iter().any(|finding| finding.remedy == Remedy::Refill))
}

/// The check of one replica.
struct ReplicaCheck<'a> {
    replica: &'a Replica,
    layers: Layers,
    report: &'a mut Report,
}

impl ReplicaCheck<'_> {
    fn push(&mut self, finding: Finding) {
        self.report.findings.push(finding.of(self.replica.group, Some(self.replica.replica)));
    }

    fn leftover(&mut self, part: Part, path: PathBuf, what: &str) {
        self.push(Finding::new(Severity::Leftover, part, path, what, Remedy::Remove));
    }

    fn unnamed(&mut self) {
        for path in unnamed(self.replica, self.layers) {
            let part = if path.ends_with("snapshots") { Part::Snapshot } else { Part::Data };
            self.leftover(part, path, "leftover of a layer that was migrated to another backend");
        }
    }

    fn data(&mut self, engine: &Arc<FjallEngine>, scratch: &Path) -> Result<()> {
        let dir = self.replica.dir.join("data");
        let Examined { damaged, spoiled, leftovers, rows } = examine(engine, &dir, scratch)?;
        self.report.checked.rows += rows;
        for error in damaged {
            self.push(Finding::damage(Part::Data, &dir, &error, Remedy::Refill));
        }
        for error in spoiled {
            self.push(Finding::blemish(Part::Data, &dir, &error));
        }
        for path in leftovers {
            self.leftover(Part::Data, path, "left behind by a crash");
        }
        Ok(())
    }

    fn checkpoints(&mut self) -> Result<()> {
        let dir = self.replica.dir.join("checkpoints");
        for path in entries(&dir)? {
            if path.extension().is_some_and(|kind| kind == "partial") {
                self.leftover(Part::Checkpoint, path, "incomplete checkpoint");
            } else if path.is_dir() {
                self.report.checked.checkpoints += 1;
                let read = CheckpointManifest::read(&RealDisk, &path, "fjall");
                let verified = read.and_then(|manifest| manifest.verify(&RealDisk, &path));
                for error in [verified.err(), checkpoints::read_note(&path).err()].into_iter().flatten() {
                    self.push(Finding::damage(Part::Checkpoint, &path, &error, Remedy::SetAside));
                }
            }
        }
        Ok(())
    }

    fn snapshots(&mut self) -> Result<()> {
        for path in entries(&self.replica.dir.join("snapshots"))? {
            match path.extension().and_then(|kind| kind.to_str()) {
                Some("partial") => self.leftover(Part::Snapshot, path, "incomplete snapshot"),
                Some("snapshot") => {
                    self.report.checked.snapshots += 1;
                    if let Err(error) = file::verify_file(&RealDisk, &path) {
                        // With in-memory data, the snapshot is the only copy.
                        let remedy = match self.layers.data {
                            DataBackend::Fjall => Remedy::SetAside,
                            DataBackend::Memory => Remedy::Refill,
                        };
                        self.push(Finding::damage(Part::Snapshot, &path, &error, remedy));
                    }
                }
                // A transfer that will be resumed.
                _ => {}
            }
        }
        Ok(())
    }
}

fn entries(dir: &Path) -> Result<Vec<PathBuf>> {
    Ok(if_found(RealDisk.list(dir))?.into_iter().flatten().map(|name| dir.join(name)).collect())
}
