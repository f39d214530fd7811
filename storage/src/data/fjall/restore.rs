//! Restores a checkpoint as a new generation of links to its files, activated by a rename.

use std::path::Path;
use std::sync::Arc;

use super::checkpoint::ENGINE;

use crate::disk::dirs::{copy, create_dir, link, remove_dir, sync_dir, sync_dirs};

use super::generation::Generation;
use super::inner::Inner;
use super::pointer::generation_dir;
use super::workarounds::layout::is_immutable;
use super::{pointer, values};
use crate::data::checkpoint::CheckpointManifest;
use crate::disk::RealDisk;
use crate::{Error, Result};

/// Verifies a checkpoint and makes it the active generation.
pub(super) fn install(store: &Inner, checkpoint: &Path) -> Result<CheckpointManifest> {
    let manifest = CheckpointManifest::read(&RealDisk, checkpoint, ENGINE)?;
    manifest.verify(&RealDisk, checkpoint)?;
    let number = store.reserve_generation();
    let path = generation_dir(&store.dir, number);
    remove_dir(&path)?;
    let generation = match open(store, &manifest, checkpoint, number) {
        Ok(generation) => generation,
        Err(error) => {
            remove_dir(&path)?;
            return Err(error);
        }
    };
    let replaced = store.replace(generation.clone());
    if replaced.is_err() && pointer::read(&store.dir).ok().flatten() != Some(number) {
        generation.retire(&store.retired);
    }
    replaced.map(|()| manifest)
}

fn open(
    store: &Inner,
    manifest: &CheckpointManifest,
    checkpoint: &Path,
    number: u64,
) -> Result<Arc<Generation>> {
    let path = generation_dir(&store.dir, number);
    for file in &manifest.files {
        let (from, to) = (checkpoint.join(&file.path), path.join(&file.path));
        create_dir(to.parent().unwrap_or(&path))?;
        if !is_immutable(&file.path) && !Path::new(&file.path).starts_with(values::DIR) {
            copy(&from, &to)?;
        } else if !link(&from, &to)? {
            return Err(Error::NotFound { what: format!("checkpoint file {}", from.display()) });
        }
    }
    sync_dirs(&path)?;
    sync_dir(&store.dir)?;
    store.engine.generation(number, store.engine.database(&path)?)
}
