//! Read-only inspection of a store that is not open.

use std::ops::Bound::Unbounded;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::buffer::State;
use super::database::Database;
use super::engine::FjallEngine;
use super::pointer::{self, generation_dir};
use super::view::FjallView;
use super::workarounds::{journal, layout, mirror, version_files};
use super::{checkpoint, legacy};
use crate::data::checkpoint::describe;
use crate::data::{DataView, Direction, Keyspace};
use crate::disk::RealDisk;
use crate::disk::dirs::remove_dir;
use crate::{Error, Result};

/// The result of inspecting a store.
#[derive(Debug, Default)]
pub(crate) struct Examined {
    /// Corruption that was found.
    pub(crate) damaged: Vec<Error>,
    /// Files with a single corrupt byte, which the next open repairs.
    pub(crate) spoiled: Vec<Error>,
    /// Paths that the next open removes.
    pub(crate) leftovers: Vec<PathBuf>,
    /// Number of rows read.
    pub(crate) rows: u64,
}

/// Reads an entire store: runs the checks of an open, verifies the checksum of every table, and reads every
/// row.
///
/// # Errors
/// Errors concerning `copy`, the scratch directory in which fjall opens a copy.
pub(crate) fn examine(engine: &Arc<FjallEngine>, dir: &Path, copy: &Path) -> Result<Examined> {
    let mut found = Examined::default();
    if !dir.exists() {
        return Ok(found);
    }
    let path = match serving(dir) {
        Ok(Some(path)) => path,
        Ok(None) => return Ok(found),
        Err(error) => {
            found.damaged.push(error);
            return Ok(found);
        }
    };
    found.leftovers = leftovers(dir, &path)?;
    remove_dir(copy)?;
    mirror::copy(&path, copy)?;
    found.spoiled = pointer::spoiled(dir);
    found.spoiled.extend(corrupt_pointers(&path)?);
    version_files::repair_pointers(copy)?;
    journal::cut_tail(copy)?;
    if let Err(error) = read(engine, copy, &mut found) {
        found.damaged.push(error);
    }
    found.damaged =
        found.damaged.drain(..).map(|error| mirror::with_source_paths(error, copy, &path)).collect();
    remove_dir(copy)?;
    Ok(found)
}

/// Returns an error for each pointer file of a database that has a single corrupt byte.
pub(crate) fn corrupt_pointers(database: &Path) -> Result<Vec<Error>> {
    let spoiled = version_files::corrupt_pointers(database)?.into_iter();
    let what = "byte in a fjall pointer";
    Ok(spoiled.map(|(path, _)| Error::Corrupt { path, offset: 0, what: what.to_owned() }).collect())
}

/// Returns the directory of the active generation, or `None` if there never was one.
fn serving(dir: &Path) -> Result<Option<PathBuf>> {
    let Some(number) = pointer::read(dir)? else {
        if pointer::generations(dir)?.is_empty() {
            return Ok(None);
        }
        let what = "store: generations without a pointer".to_owned();
        return Err(Error::Corrupt { path: dir.to_owned(), offset: 0, what });
    };
    let (path, staging) = (generation_dir(dir, number), pointer::staging_dir(dir));
    if number == 1 && !path.exists() && staging.exists() {
        return Ok(Some(staging));
    }
    if !path.exists() {
        let what = "store: the active generation is missing".to_owned();
        return Err(Error::Corrupt { path, offset: 0, what });
    }
    legacy::check(dir, number).map(|_| Some(path))
}

fn leftovers(dir: &Path, serving: &Path) -> Result<Vec<PathBuf>> {
    let mut paths: Vec<PathBuf> =
        pointer::generations(dir)?.into_iter().map(|number| generation_dir(dir, number)).collect();
    paths.push(pointer::staging_dir(dir));
    paths.extend(checkpoint::LINKED_DIRS.map(|name| dir.join(name)));
    paths.extend(["renewed.partial", "current.partial", "closed.partial"].map(|name| dir.join(name)));
    paths.retain(|path| path != serving && path.exists());
    Ok(paths)
}

fn read(engine: &Arc<FjallEngine>, copy: &Path, found: &mut Examined) -> Result<()> {
    let database = engine.checkpoint(copy)?;
    for keyspace in Keyspace::ALL {
        compare_tables(&database, keyspace, found)?;
    }
    if found.damaged.is_empty() {
        compare_value_files(&database, found)?;
    }
    if !found.damaged.is_empty() {
        return Ok(());
    }
    let view = FjallView::of_checkpoint(database)?;
    for keyspace in Keyspace::ALL {
        for row in view.scan(keyspace, Unbounded, Unbounded, Direction::Forward) {
            row?;
            found.rows += 1;
        }
    }
    Ok(())
}

/// Verifies each table of a tree against the checksum that fjall recorded when writing it.
fn compare_tables(database: &Database, keyspace: Keyspace, found: &mut Examined) -> Result<()> {
    let tree = layout::frozen_tree(database.keyspace(keyspace));
    for (path, xxh3) in &tree.tables {
        if describe(&RealDisk, database.path(), path)?.xxh3 != *xxh3 {
            let (path, what) = (database.path().join(path), "table: checksum mismatch".to_owned());
            found.damaged.push(Error::Corrupt { path, offset: 0, what });
        }
    }
    Ok(())
}

fn compare_value_files(database: &Database, found: &mut Examined) -> Result<()> {
    for file in State::new(database.trees())?.values.described() {
        if describe(&RealDisk, database.path(), &file.path)?.xxh3 != file.xxh3 {
            let (path, what) = (database.path().join(file.path), "value file: checksum mismatch".to_owned());
            found.damaged.push(Error::Corrupt { path, offset: 0, what });
        }
    }
    Ok(())
}
