//! Checkpoints of a database by hard links.
//!
//! The files are linked after a flush (`workarounds::links`). The manifest is written last, and the directory gets its
//! final name after everything is synced. For a target on another file system, the links are created next to the
//! store and then copied.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::generation::Generation;
use super::values;
use crate::disk::dirs::{copy, create_dir, link, remove_dir, sync_dir, sync_dirs};

use super::workarounds::links::{Files, link_database};
use crate::data::checkpoint::{CheckpointManifest, CheckpointRequest, describe};
use crate::disk::RealDisk;
use crate::{Error, Result};

/// The engine name in manifests.
pub(super) const ENGINE: &str = "fjall";
/// Directory for links that will be copied; removed at the next open.
const LINKED_DIR: &str = "checkpoint.linked";
/// That directory, and a similar one of versions before 0.4.
pub(super) const LINKED_DIRS: [&str; 2] = [LINKED_DIR, "renewed"];

/// Checkpoints a database of the store in `dir` to `target`, which must not exist. No flush may run meanwhile.
pub(super) fn take(
    dir: &Path,
    generation: &Generation,
    target: &Path,
    request: &CheckpointRequest,
) -> Result<CheckpointManifest> {
    if target.exists() {
        return Err(Error::Options { option: "target", reason: format!("{} exists", target.display()) });
    }
    if !generation.db().has_inodes_for_checkpoint(&generation.state().values) {
        return Err(Error::Full { path: target.to_owned() });
    }
    let parent =
        target.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."));
    let name = target.file_name().unwrap_or_default().to_string_lossy();
    let partial = parent.join(format!("{name}.partial"));
    let linked = if device(parent)? == device(dir)? { partial.clone() } else { dir.join(LINKED_DIR) };
    remove_dir(&partial)?;
    remove_dir(&linked)?;
    let made = make(generation, &linked, &partial, request);
    if linked != partial {
        remove_dir(&linked)?;
    }
    let manifest = match made {
        Ok(manifest) => manifest,
        Err(error) => {
            remove_dir(&partial)?;
            return Err(error);
        }
    };
    std::fs::rename(&partial, target).map_err(|error| Error::io("rename", target, error))?;
    sync_dir(parent)?;
    Ok(manifest)
}

fn make(
    generation: &Generation,
    linked: &Path,
    partial: &Path,
    request: &CheckpointRequest,
) -> Result<CheckpointManifest> {
    let (database, values) = (generation.db(), generation.state().values.clone());
    let sequence = database.trees().sequence();
    let Files { mut tables, others } = link_database(database.trees(), linked)?;
    if values.count() > 0 {
        create_dir(&linked.join(values::DIR))?;
    }
    for file in values.described() {
        let path = database.path().join(&file.path);
        if !link(&path, &linked.join(&file.path))? {
            return Err(Error::Corrupt { path, offset: 0, what: "value file: it is missing".to_owned() });
        }
        tables.push(file);
    }
    if linked != partial {
        for path in tables.iter().map(|table| &table.path).chain(&others) {
            let to = partial.join(path);
            create_dir(to.parent().unwrap_or(partial))?;
            copy(&linked.join(path), &to)?;
        }
    }
    for path in &others {
        sync_file(&partial.join(path))?;
        tables.push(describe(&RealDisk, partial, path)?);
    }
    sync_dirs(partial)?;
    let manifest = CheckpointManifest::new(ENGINE, sequence, request, tables);
    manifest.write(&RealDisk, partial)?;
    Ok(manifest)
}

fn device(path: &Path) -> Result<u64> {
    Ok(std::fs::metadata(path).map_err(|error| Error::io("read", path, error))?.dev())
}

fn sync_file(path: &Path) -> Result<()> {
    let synced = File::open(path).and_then(|file| file.sync_all());
    synced.map_err(|error| Error::io("fsync", path, error))
}
