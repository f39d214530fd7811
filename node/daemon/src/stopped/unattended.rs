//! Opens the storage of a starting node. With `storage.salvage: auto`, it repairs the directory first if necessary.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Context;
use odgm_shard_protocol::object::GroupId;
use odgm_storage::composite::is_damage;

use super::repair::repair;
use crate::config::{Configuration, Salvage};
use crate::directory::attempt::Attempt;
use crate::directory::stores::Stores;
use crate::disk::salvage::{WANTED, repair_command};

/// The directory for the temporary files of a repair.
const SCRATCH: &str = "scratch";

/// Blocks on disk I/O.
///
/// # Errors
/// See [`Stores::open`]. After damage, the error names the command that repairs it.
pub(crate) fn open_stores(config: &Configuration) -> anyhow::Result<Stores> {
    let (dir, is_automatic) = (&config.node.data_dir, config.salvage == Salvage::Auto);
    let wanted = std::fs::read(dir.join(WANTED)).ok().filter(|_| is_automatic);
    let mut attempt = wanted.map(|list| salvage(dir, &String::from_utf8_lossy(&list)));
    loop {
        match Stores::open(config) {
            Ok(mut stores) => {
                stores.disk.remove(&dir.join(WANTED)).context("completing the salvage")?;
                stores.salvage = attempt.unwrap_or_default();
                return Ok(stores);
            }
            Err(error) if !error.downcast_ref().is_some_and(is_damage) => return Err(error),
            Err(error) if is_automatic && attempt.is_none() => {
                tracing::error!(error = format!("{error:#}"), "the data directory is damaged");
                attempt = Some(salvage(dir, ""));
            }
            Err(error) => anyhow::bail!("{error:#}: run `{}`", repair_command(dir)),
        }
    }
}

/// Does what `odgm doctor --repair` does. `wanted` has a line for each group that is known to be damaged.
fn salvage(dir: &Path, wanted: &str) -> Attempt {
    tracing::warn!("salvaging the damaged replicas (storage.salvage: auto)");
    // A container may have no other writable directory.
    let scratch = dir.join(SCRATCH);
    let _ = std::fs::remove_dir_all(&scratch);
    let repaired = std::fs::create_dir(&scratch).map_err(Into::into).and_then(|()| repair(dir, &scratch));
    let _ = std::fs::remove_dir_all(&scratch);
    let mut replaced = BTreeSet::new();
    match repaired {
        Ok(repaired) => {
            repaired.done.iter().for_each(|done| tracing::info!("{done}"));
            repaired.lost.iter().for_each(|lost| tracing::error!("{lost}"));
            replaced = repaired.replaced;
        }
        Err(error) => tracing::error!(error = format!("{error:#}"), "the salvage failed"),
    }
    let wanted = wanted.lines().filter_map(|line| line.parse().ok()).map(GroupId);
    Attempt { failed: wanted.filter(|group| !replaced.contains(group)).collect(), replaced }
}
