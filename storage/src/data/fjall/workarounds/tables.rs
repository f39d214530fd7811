//! Adds tables to all trees of a database, atomically even across a crash.
//!
//! Cause: fjall's ingestion is atomic for one keyspace only, because each tree has its own version (lsm-tree,
//! `register_tables` in `tree/mod.rs`). While the trees change, the file `undo` therefore holds their earlier
//! pointers. An open that finds it puts them back, and fjall then deletes the newer versions and tables as orphans
//! (`recover_levels`).

use std::path::Path;

use bytes::Bytes;
use fjall::{AbstractTree, Keyspace as Tree};
use lsm_tree::{InternalValue, Table, ValueType};
use xxhash_rust::xxh3::xxh3_64;

use super::layout::frozen_tree;
use super::table_writer::TableWriter;
use super::trees::Trees;
use super::version_files::{CURRENT_BYTES, pointer_to, replace};
use super::versions::set_obsolete;
use crate::data::Keyspace;
use crate::data::fjall::{engine_error, policy};
use crate::disk::dirs::sync_dir;
use crate::disk::{Disk, RealDisk};
use crate::repair::one_byte;
use crate::{Error, Result};

const UNDO: &str = "undo";
/// Size of a record of the undo file: the id of a tree, and its pointer.
const RECORD_BYTES: usize = 8 + CURRENT_BYTES;

/// What completes or undoes an interrupted [`add`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Atomicity {
    /// The file `undo`. Fjall's journals must be empty.
    Undo,
    /// Fjall's journals, which durably hold all the changes.
    Journal,
}

/// Adds the changes of each keyspace; `None` deletes a key. Durable on return. The memtables must be empty. After an
/// error, the database must be reopened.
pub(crate) fn add(
    trees: &Trees,
    changes: &[imbl::OrdMap<Bytes, Option<Bytes>>; 4],
    sequence: u64,
    atomicity: Atomicity,
) -> Result<()> {
    add_runs(trees, write_runs(trees, changes, sequence)?, atomicity)
}

/// The new tables of each tree. Their files are removed unless they are added.
pub(crate) type Runs<'a> = Vec<(&'a Tree, Vec<Table>)>;

/// The first part of [`add`], which does not change the database.
pub(crate) fn write_runs<'a>(
    trees: &'a Trees,
    changes: &[imbl::OrdMap<Bytes, Option<Bytes>>; 4],
    sequence: u64,
) -> Result<Runs<'a>> {
    let mut runs = Vec::new();
    for ((keyspace, tree), changes) in Keyspace::ALL.into_iter().zip(&trees.keyspaces).zip(changes) {
        // The deletes at the old end of the history get their own table, so that its tables of rows never overlap.
        let apart =
            changes.values().take_while(|value| keyspace == Keyspace::History && value.is_none()).count();
        let mut run = write(tree, changes.iter().take(apart), sequence)?;
        run.extend(write(tree, changes.iter().skip(apart), sequence)?);
        runs.extend((!run.is_empty()).then_some((tree, run)));
    }
    Ok(runs)
}

/// The second part of [`add`].
pub(crate) fn add_runs(trees: &Trees, runs: Runs<'_>, atomicity: Atomicity) -> Result<()> {
    if atomicity == Atomicity::Journal || runs.len() < 2 {
        return register(&runs);
    }
    // The snapshot keeps the files of these versions, and the frozen trees keep their tables.
    let earlier = (trees.db.snapshot(), trees.keyspaces.each_ref().map(frozen_tree));
    let registered = register_with_undo(trees, earlier.1.each_ref().map(|tree| tree.version), &runs);
    if registered.is_err() {
        // The next open needs the tables, even if a merge replaces them.
        std::mem::forget(earlier);
    }
    registered
}

fn write<'a>(
    tree: &Tree,
    changes: impl Iterator<Item = (&'a Bytes, &'a Option<Bytes>)>,
    sequence: u64,
) -> Result<Vec<Table>> {
    let row = |(key, value): (&Bytes, &Option<Bytes>)| match value {
        Some(value) => Ok(InternalValue::from_components(&key[..], &value[..], sequence, ValueType::Value)),
        None => Ok(InternalValue::new_tombstone(&key[..], sequence)),
    };
    let writer = TableWriter {
        tree,
        level: 0,
        table_bytes: policy::table_bytes(tree.disk_space()),
        check: &|| Ok(()),
    };
    writer.write(changes.map(row))
}

fn register(runs: &[(&Tree, Vec<Table>)]) -> Result<()> {
    runs.iter().try_for_each(|(tree, run)| {
        run.iter().for_each(|table| set_obsolete(table, false));
        let registered = tree.tree.register_tables(run, None, None, &[], 0);
        registered.map_err(|error| engine_error("flush", tree.path(), error.into()))
    })
}

fn register_with_undo(trees: &Trees, versions: [u64; 4], runs: &[(&Tree, Vec<Table>)]) -> Result<()> {
    let (path, mut undo) = (trees.path.join(UNDO), Vec::new());
    for (tree, version) in trees.keyspaces.iter().zip(versions) {
        undo.extend(tree.id().to_le_bytes());
        undo.extend(pointer_to(tree.path(), version)?);
    }
    undo.extend(xxh3_64(&undo).to_le_bytes());
    replace(&path, &undo)?;
    register(runs)?;
    RealDisk.remove(&path)?;
    sync_dir(&trees.path)
}

/// Undoes an interrupted [`add`], before fjall opens the database.
///
/// # Errors
/// [`Error::Locked`] if the database is open, or [`Error::Corrupt`].
pub(crate) fn undo(dir: &Path) -> Result<()> {
    let path = dir.join(UNDO);
    if !path.try_exists().map_err(|error| Error::io("read", &path, error))? {
        return Ok(());
    }
    let _lock = RealDisk.lock(&dir.join("lock"))?;
    let undo = std::fs::read(&path).map_err(|error| Error::io("read", &path, error))?;
    let damaged =
        || Error::Corrupt { path: path.clone(), offset: 0, what: "undo file of a flush".to_owned() };
    for (tree, pointer) in pointers(undo).ok_or_else(damaged)? {
        replace(&dir.join(format!("keyspaces/{tree}/current")), &pointer)?;
    }
    RealDisk.remove(&path)?;
    sync_dir(dir)
}

/// Returns the pointer that an open will give a tree, if a flush was interrupted.
pub(super) fn undone_pointer(dir: &Path, tree: u64) -> Option<Vec<u8>> {
    let pointers = pointers(std::fs::read(dir.join(UNDO)).ok()?)?;
    pointers.into_iter().find(|(id, _)| *id == tree).map(|(_, pointer)| pointer)
}

/// Parses an undo file, correcting a single corrupt byte.
fn pointers(mut undo: Vec<u8>) -> Option<Vec<(u64, Vec<u8>)>> {
    let is_sound = |undo: &[u8]| {
        undo.split_last_chunk().is_some_and(|(records, sum)| xxh3_64(records) == u64::from_le_bytes(*sum))
    };
    (is_sound(&undo) || undo.len() == 4 * RECORD_BYTES + 8 && one_byte(&mut undo, is_sound)).then_some(())?;
    let records = undo.as_chunks::<RECORD_BYTES>().0.iter().filter_map(|record| record.split_first_chunk());
    Some(records.map(|(tree, pointer)| (u64::from_le_bytes(*tree), pointer.to_vec())).collect())
}

#[cfg(test)]
mod tests {
    use fjall::Readable;

    use super::super::fixture;
    use super::*;

    fn set(trees: &Trees, value: &'static str) -> Result<()> {
        let changes =
            std::array::from_fn(|_| imbl::OrdMap::unit(Bytes::from("key"), Some(Bytes::from(value))));
        add(trees, &changes, trees.next_sequence(), Atomicity::Undo)
    }

    fn values(trees: &Trees) -> [Vec<u8>; 4] {
        trees.keyspaces.each_ref().map(|tree| trees.db.snapshot().get(tree, "key").unwrap().unwrap().to_vec())
    }

    #[test]
    fn a_flush_that_ends_at_any_tree_is_undone_even_after_a_merge() {
        for failing in 0..4 {
            let dir = tempfile::tempdir().unwrap();
            let trees = fixture::open(dir.path());
            set(&trees, "old").unwrap();
            let tree = &trees.keyspaces[failing];
            let next_version = tree.path().join(format!("v{}", tree.tree.current_version().id() + 1));
            std::fs::create_dir(&next_version).unwrap();
            set(&trees, "new").unwrap_err();
            std::fs::remove_dir(next_version).unwrap();
            assert_eq!(values(&trees).iter().filter(|value| *value == b"new").count(), failing);
            fixture::compact(&trees);
            trees.advance();
            trees.forget_versions();
            assert!(matches!(undo(dir.path()), Err(Error::Locked { .. })));
            drop(trees);

            undo(dir.path()).unwrap();
            let trees = fixture::open(dir.path());
            assert_eq!(values(&trees), [b"old"; 4]);
            set(&trees, "new").unwrap();
            drop(trees);
            undo(dir.path()).unwrap();
            assert_eq!(values(&fixture::open(dir.path())), [b"new"; 4]);
        }
    }
}
