//! Verifies and repairs the files that name the format of a database and the current version of each tree.
//!
//! Cause: a tree's `current` file records the checksum of its version file (lsm-tree, `version/persist.rs`),
//! but recovery does not verify it (`recover` in `version/recovery.rs`).

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_128;

use crate::disk::dirs::{list_if_exists, read_if_exists, sync_dir};
use crate::{Error, Result};

/// Contents of a database's `version` file.
const FORMAT: &[u8] = b"FJL\x03";
/// Size of a tree's `current` file: version id, xxh3-128 of the version file, and checksum type.
pub(super) const CURRENT_BYTES: usize = 25;

/// Verifies the checksum of each tree's version file.
pub(crate) fn check_versions(dir: &Path) -> Result<()> {
    list_if_exists(&dir.join("keyspaces"))?.iter().try_for_each(|tree| check_version(tree))
}

/// Verifies that a database with trees has its format file, and with rows in its first `count` trees has all of them.
/// Fjall would create what is missing again, empty.
pub(crate) fn check_trees(dir: &Path, count: usize) -> Result<()> {
    let format = dir.join("version");
    let content = read_if_exists(&format)?.unwrap_or_default();
    // Fjall reports the format of another version.
    let is_named = content.split_last().is_some_and(|(_, magic)| *magic == FORMAT[..3]);
    if !is_named && dir.join("keyspaces/1").exists() {
        return Err(Error::Corrupt { path: format, offset: 0, what: "format of the database".to_owned() });
    }
    let trees = (1..=count).map(|tree| dir.join(format!("keyspaces/{tree}")));
    let has_rows = trees
        .clone()
        .any(|tree| tree.join("tables").read_dir().is_ok_and(|mut names| names.next().is_some()));
    match trees.filter(|_| has_rows).find(|tree| !tree.join("current").exists()) {
        Some(path) => Err(Error::Corrupt { path, offset: 0, what: "tree: it is missing".to_owned() }),
        None => Ok(()),
    }
}

/// Repairs corruption that would prevent fjall from opening an otherwise intact database: a single corrupt
/// byte in a tree's pointer, which can be derived from the version file, or in fjall's format file.
///
/// # Errors
/// Any disk error.
pub(crate) fn repair_pointers(dir: &Path) -> Result<()> {
    for (path, content) in corrupt_pointers(dir)? {
        tracing::warn!(path = %path.display(), "repairing one corrupt byte");
        replace(&path, &content)?;
    }
    Ok(())
}

/// Writes a small file atomically. Durable on return.
pub(super) fn replace(path: &Path, content: &[u8]) -> Result<()> {
    let partial = path.with_extension("partial");
    let written = File::create(&partial).and_then(|mut file| {
        file.write_all(content)?;
        file.sync_all()
    });
    written
        .and_then(|()| std::fs::rename(&partial, path))
        .map_err(|error| Error::io("write", path, error))?;
    path.parent().map_or(Ok(()), sync_dir)
}

/// Returns the contents of a `current` file that names this version of a tree.
pub(super) fn pointer_to(tree: &Path, version: u64) -> Result<Vec<u8>> {
    let path = tree.join(format!("v{version}"));
    let sum = xxh3_128(&std::fs::read(&path).map_err(|error| Error::io("read", path, error))?);
    Ok([&version.to_le_bytes()[..], &sum.to_le_bytes(), &[0]].concat())
}

/// Returns the files that [`repair_pointers`] rewrites, with their correct contents.
pub(crate) fn corrupt_pointers(dir: &Path) -> Result<Vec<(PathBuf, Vec<u8>)>> {
    let differ_in_one = |found: &[u8], wanted: &[u8]| {
        found.len() == wanted.len() && found.iter().zip(wanted).filter(|(a, b)| a != b).count() == 1
    };
    let read = |path: &Path| std::fs::read(path).unwrap_or_default();
    let mut spoiled = Vec::new();
    let format = dir.join("version");
    if differ_in_one(&read(&format), FORMAT) {
        spoiled.push((format, FORMAT.to_vec()));
    }
    for tree in list_if_exists(&dir.join("keyspaces"))? {
        if !matches!(check_version(&tree), Err(Error::Corrupt { .. })) {
            continue;
        }
        let found = read(&tree.join("current"));
        let versions = std::fs::read_dir(&tree).map_err(|error| Error::io("list", &tree, error))?;
        for version in versions.flatten() {
            let name = version.file_name();
            let Some(id) = name.to_str().and_then(|name| name.strip_prefix('v')?.parse::<u64>().ok()) else {
                continue;
            };
            let Ok(wanted) = pointer_to(&tree, id) else { continue };
            if differ_in_one(&found, &wanted) {
                spoiled.push((tree.join("current"), wanted));
            }
        }
    }
    Ok(spoiled)
}

fn check_version(tree: &Path) -> Result<()> {
    let path = tree.join("current");
    let corrupt =
        |path: &Path, what: &str| Error::Corrupt { path: path.to_owned(), offset: 0, what: what.to_owned() };
    let Some(current) = read_if_exists(&path)? else {
        // Fjall takes a tree without a pointer for one that was still being created, and deletes it.
        let has_tables = tree.join("tables").read_dir().is_ok_and(|mut tables| tables.next().is_some());
        return if has_tables { Err(corrupt(&path, "tree version pointer: it is missing")) } else { Ok(()) };
    };
    let parts = (current.first_chunk::<8>(), current.get(8..24).and_then(|sum| sum.try_into().ok()));
    let ((Some(id), Some(sum)), CURRENT_BYTES, Some(0)) = (parts, current.len(), current.last()) else {
        return Err(corrupt(&path, "tree version pointer"));
    };
    let version = tree.join(format!("v{}", u64::from_le_bytes(*id)));
    match read_if_exists(&version)? {
        Some(bytes) if xxh3_128(&bytes) == u128::from_le_bytes(sum) => Ok(()),
        Some(_) => Err(corrupt(&version, "tree version, or the checksum in its pointer")),
        None => Err(corrupt(&path, "tree version pointer: there is no such version")),
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;

    #[test]
    fn fjall_does_not_verify_the_checksum_of_a_version() {
        let dir = tempfile::tempdir().unwrap();
        fixture::put_table(&fixture::open(dir.path()), "key");
        assert_eq!(std::fs::read(dir.path().join("version")).unwrap(), FORMAT);
        check_versions(dir.path()).unwrap();
        let path = dir.path().join("keyspaces/1/current");
        let intact = std::fs::read(&path).unwrap();
        let mut corrupt = intact.clone();
        corrupt[8] ^= 1;
        std::fs::write(&path, corrupt).unwrap();
        assert!(fixture::has(&fixture::open(dir.path()), "key"));
        assert!(matches!(check_versions(dir.path()), Err(Error::Corrupt { .. })));
        repair_pointers(dir.path()).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), intact);
    }
}
