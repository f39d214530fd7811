//! An in-memory template of an empty database. A node has hundreds of databases, so all but the first are
//! written as copies of its few small files.
//!
//! Cause: fjall syncs about ninety times to create a database with four keyspaces, because each version of
//! each tree is synced separately (lsm-tree, `version/persist.rs`). Copying works because the files contain
//! neither their path nor an identity.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use super::journal;
use crate::disk::dirs::sync_dir;
use crate::{Error, Result};

/// The files of a closed database that was never written to.
#[derive(Debug, Default)]
pub(crate) struct EmptyDatabase {
    /// Directories, parents first.
    dirs: Vec<PathBuf>,
    files: Vec<(PathBuf, Content)>,
}

/// The data and length of a file. They differ for a journal, which ends in a hole.
#[derive(Debug)]
struct Content {
    bytes: Vec<u8>,
    length: u64,
}

impl EmptyDatabase {
    pub(crate) fn read(dir: &Path) -> Result<Self> {
        let mut empty = EmptyDatabase { dirs: vec![PathBuf::new()], files: Vec::new() };
        let mut next = 0;
        while let Some(below) = empty.dirs.get(next).cloned() {
            let path = dir.join(&below);
            let entries = fs::read_dir(&path).map_err(|error| Error::io("list", &path, error))?;
            for entry in entries {
                let entry = entry.map_err(|error| Error::io("list", &path, error))?;
                let (name, path) = (below.join(entry.file_name()), entry.path());
                let about = entry.metadata().map_err(|error| Error::io("read", &path, error))?;
                if about.is_dir() {
                    empty.dirs.push(name);
                } else {
                    empty
                        .files
                        .push((name, Content { bytes: journal::read_data(&path)?, length: about.len() }));
                }
            }
            next += 1;
        }
        Ok(empty)
    }

    /// Creates an empty database in `dir`, which must not exist. Everything but the entry of `dir` in its
    /// parent is durable on return.
    pub(crate) fn write(&self, dir: &Path) -> Result<()> {
        for below in &self.dirs {
            let path = dir.join(below);
            fs::create_dir(&path).map_err(|error| Error::io("create", &path, error))?;
        }
        let mut unsynced = Vec::new();
        for (name, content) in &self.files {
            let path = dir.join(name);
            let written = File::create_new(&path).and_then(|mut file| {
                file.write_all(&content.bytes)?;
                file.set_len(content.length)?;
                Ok(file)
            });
            unsynced.push((written.map_err(|error| Error::io("write", &path, error))?, path));
        }
        // Sync only after all files are written: they share file system blocks, which are then written fewer
        // times.
        for (file, path) in unsynced {
            file.sync_all().map_err(|error| Error::io("fsync", &path, error))?;
        }
        self.dirs.iter().rev().try_for_each(|below| sync_dir(&dir.join(below)))
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;

    #[test]
    fn copies_of_an_empty_database_are_independent_databases() {
        let dir = tempfile::tempdir().unwrap();
        let [first, one, other] = ["first", "one", "other"].map(|name| dir.path().join(name));
        drop(fixture::open(&first));
        let template = EmptyDatabase::read(&first).unwrap();
        fs::remove_dir_all(&first).unwrap();
        template.write(&one).unwrap();
        template.write(&other).unwrap();
        assert_eq!(fixture::builder(&one).open().unwrap().keyspace_count(), 4);
        fixture::put(&fixture::open(&one), "key");
        assert!(fixture::has(&fixture::open(&one), "key"));
        assert!(!fixture::has(&fixture::open(&other), "key"));
    }
}
