//! Determines which backends wrote a directory, from its list of backends or else from its files.

use std::path::{Path, PathBuf};

use super::{Finding, Part, Remedy, Report, Severity};
use crate::composite::{DataBackend, LOG, Layers, LogBackend, SHARDS, SnapshotBackend};
use crate::disk::{Disk, RealDisk};
use crate::error::if_found;
use crate::fjall_log;
use crate::log::append_log;
use crate::{Error, Result};

/// The backends of a directory.
#[derive(Debug, Clone, Copy)]
pub(super) struct Backends {
    /// `None` if they cannot be determined.
    pub(super) layers: Option<Layers>,
    /// Whether the backends come from the list. If so, files of other backends are leftovers.
    pub(super) listed: bool,
}

impl Backends {
    /// Reads the list, and adds any problems with it to `report`.
    pub(super) fn find(dir: &Path, report: &mut Report) -> Result<Self> {
        let partial = dir.join(Layers::PARTIAL);
        if partial.exists() {
            let what = "list of backends that was never completed";
            report.findings.push(Finding::new(Severity::Leftover, Part::Node, partial, what, Remedy::Remove));
        }
        match Layers::read(&RealDisk, dir) {
            Ok(Some(layers)) => Ok(Backends { layers: Some(layers), listed: true }),
            // The directory predates the list.
            Ok(None) => Ok(Backends { layers: Some(Layers::default()), listed: false }),
            Err(error) => {
                let layers = infer_layers(dir)?;
                let remedy = match (&error, layers) {
                    (Error::Corrupt { .. }, Some(_)) => Remedy::WriteLayers,
                    _ => Remedy::ReplaceNode,
                };
                report.findings.push(Finding::damage(Part::Node, &dir.join(Layers::FILE), &error, remedy));
                Ok(Backends { layers, listed: false })
            }
        }
    }
}

/// Infers the backends from the files in a directory. Returns `None` if they are inconclusive.
fn infer_layers(dir: &Path) -> Result<Option<Layers>> {
    let log_dir = dir.join(LOG);
    let has = |backend| files(backend, &log_dir).map(|files| !files.is_empty());
    let log = match (has(LogBackend::AppendLog)?, has(LogBackend::Fjall)?) {
        (true, false) => LogBackend::AppendLog,
        (false, true) => LogBackend::Fjall,
        _ => return Ok(None),
    };
    let shards = dir.join(SHARDS);
    let Some(replicas) = if_found(RealDisk.list(&shards))? else { return Ok(None) };
    let Some(replica) = replicas.first().map(|name| shards.join(name)) else { return Ok(None) };
    // An in-memory backend creates no directory.
    let snapshot = match replica.join("snapshots").exists() {
        true => SnapshotBackend::CompressedFile,
        false => SnapshotBackend::MemorySnapshot,
    };
    let data = if replica.join("data").exists() { DataBackend::Fjall } else { DataBackend::Memory };
    Ok(Some(Layers { log, snapshot, data }))
}

/// Returns the files of a backend in a log directory; none if it never wrote there.
pub(super) fn files(backend: LogBackend, dir: &Path) -> Result<Vec<PathBuf>> {
    match backend {
        LogBackend::AppendLog => append_log::files(&RealDisk, dir),
        LogBackend::Fjall => {
            Ok(fjall_log::FILES.iter().map(|name| dir.join(name)).filter(|path| path.exists()).collect())
        }
        LogBackend::MemoryLog => Ok(Vec::new()),
    }
}
