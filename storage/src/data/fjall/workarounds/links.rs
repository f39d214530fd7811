//! Assembles a copy of an open database from hard links to its files.
//!
//! Cause: fjall has no checkpoints. All files of a tree are immutable or replaced by name (lsm-tree,
//! `version/persist.rs`), so a link freezes them. No table is read, because fjall recorded its checksum when writing
//! it.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use fjall::Keyspace;

use super::layout::{FrozenTree, frozen_tree, tree_dir};
use super::trees::Trees;
use crate::data::checkpoint::{CheckpointFile, describe};
use crate::disk::RealDisk;
use crate::disk::dirs::{copy, create_dir, link, names};

use crate::{Error, Result};

/// Maximum attempts to link a tree. Each flush or compaction that finishes meanwhile changes `current` and
/// forces a retry.
const ROUNDS: usize = 1000;

/// The files of a checkpoint, by relative path.
#[derive(Default)]
pub(crate) struct Files {
    pub(crate) tables: Vec<CheckpointFile>,
    /// All other files: small, and not yet synced.
    pub(crate) others: Vec<String>,
}

/// Creates a copy of the tables in `linked`, and returns its files. No flush may run meanwhile.
pub(crate) fn link_database(database: &Trees, linked: &Path) -> Result<Files> {
    let mut files = Files::default();
    for keyspace in &database.keyspaces {
        create_dir(&linked.join(tree_dir(keyspace)).join("tables"))?;
        link_tables(database, &freeze_tree(database, keyspace, linked)?, linked, &mut files)?;
    }
    link_meta_tree(&database.path, linked, &mut files)?;
    copy(&database.path.join("version"), &linked.join("version"))?;
    write(&linked.join("lock"), b"")?;
    write(&linked.join("0.jnl"), b"")?;
    files.others.extend(["version", "lock", "0.jnl"].map(str::to_owned));
    Ok(files)
}

/// Links the version of a tree that `current` names, and pins its tables.
fn freeze_tree(
    database: &Trees,
    keyspace: &Keyspace,
    linked: &Path,
) -> Result<FrozenTree<impl Sized + use<>>> {
    let root = tree_dir(keyspace);
    let (source, target) = (database.path.join(&root), linked.join(&root));
    for _ in 0..ROUNDS {
        let tree = frozen_tree(keyspace);
        let current = read(&source.join("current"))?;
        let version = format!("v{}", tree.version);
        if version_of(&source, &current)? == version && link(&source.join(&version), &target.join(&version))?
        {
            write(&target.join("current"), &current)?;
            return Ok(tree);
        }
        // The version was replaced meanwhile.
        std::thread::yield_now();
    }
    Err(Error::Engine(format!("{} changes faster than it can be linked", source.display())))
}

/// Links the tables of a frozen tree.
fn link_tables<V>(database: &Trees, tree: &FrozenTree<V>, linked: &Path, files: &mut Files) -> Result<()> {
    let root = &tree.dir;
    for (path, xxh3) in tree.tables.iter().cloned() {
        let from = database.path.join(&path);
        let bytes = std::fs::metadata(&from).map_err(|error| Error::io("read", &from, error))?.len();
        if !link(&from, &linked.join(&path))? {
            let what = "tree: a table is missing".to_owned();
            return Err(Error::Corrupt { path: from, offset: 0, what });
        }
        files.tables.push(CheckpointFile { path, bytes, xxh3 });
    }
    files.others.extend([format!("{root}/v{}", tree.version), format!("{root}/current")]);
    Ok(())
}

/// Links the tree in which fjall records its keyspaces. That tree has no handle and changes only when a
/// keyspace is created. A table belongs to its version if the version lists the table's id and checksum.
fn link_meta_tree(database: &Path, partial: &Path, files: &mut Files) -> Result<()> {
    let root = "keyspaces/0";
    let (source, target) = (database.join(root), partial.join(root));
    create_dir(&target.join("tables"))?;
    let current = read(&source.join("current"))?;
    let version = version_of(&source, &current)?;
    let content = read(&source.join(&version))?;
    for name in names(&source.join("tables"))? {
        let path = format!("{root}/tables/{}", name.display());
        let table = describe(&RealDisk, database, &path)?;
        let Some(id) = name.to_str().and_then(|name| name.parse::<u64>().ok()) else { continue };
        let entry = [&id.to_le_bytes()[..], &[0], &table.xxh3.to_le_bytes()].concat();
        if content.windows(entry.len()).any(|window| window == entry) {
            link(&database.join(&path), &partial.join(&path))?;
            files.tables.push(table);
        }
    }
    link(&source.join(&version), &target.join(&version))?;
    write(&target.join("current"), &current)?;
    files.others.extend([format!("{root}/{version}"), format!("{root}/current")]);
    Ok(())
}

/// Returns the file name of the version that `current` points to.
fn version_of(tree: &Path, current: &[u8]) -> Result<String> {
    let id = current.first_chunk::<8>().ok_or_else(|| Error::Corrupt {
        path: tree.join("current"),
        offset: 0,
        what: "version pointer".to_owned(),
    })?;
    Ok(format!("v{}", u64::from_le_bytes(*id)))
}

fn read(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).map_err(|error| Error::io("read", path, error))
}

/// Writes a small file without syncing. It is synced later, with the others.
fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    let written = File::create(path).and_then(|mut file| file.write_all(bytes));
    written.map_err(|error| Error::io("write", path, error))
}

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;

    #[test]
    fn fjall_opens_a_linked_copy_with_the_tables_of_that_moment() {
        let dir = tempfile::tempdir().unwrap();
        let (trees, linked) = (fixture::open(&dir.path().join("db")), dir.path().join("linked"));
        fixture::put_table(&trees, "flushed");
        let files = link_database(&trees, &linked).unwrap();
        fixture::put_table(&trees, "later");
        for table in files.tables {
            assert_eq!(describe(&RealDisk, &linked, &table.path).unwrap().xxh3, table.xxh3);
        }
        let copy = fixture::open(&linked);
        assert_eq!(["flushed", "later"].map(|key| fixture::has(&copy, key)), [true, false]);
    }
}
