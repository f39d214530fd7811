//! Writable copies of engine directories that share the original's tables.
//!
//! Cause: fjall cannot open a database read-only. Recovery truncates journals (fjall, `journal/reader.rs`) and
//! deletes orphaned tables (lsm-tree, `recover_levels` in `tree/mod.rs`), so an inspection opens a copy.

use std::path::Path;

use super::journal;
use crate::data::fjall::values;
use crate::{Error, Result};

/// Copies a fjall directory. Tables, value files and tree versions are immutable and become symbolic links. Everything
/// else is copied byte by byte, without the trailing holes of journals.
pub(crate) fn copy(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to).map_err(|error| Error::io("create", to, error))?;
    let tables = from.file_name().is_some_and(|name| name == "tables" || name == values::DIR);
    let entries = std::fs::read_dir(from).map_err(|error| Error::io("list", from, error))?;
    for entry in entries {
        let entry = entry.map_err(|error| Error::io("list", from, error))?;
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        let kind = entry.file_type().map_err(|error| Error::io("read", &source, error))?;
        if kind.is_dir() {
            copy(&source, &target)?;
        } else if tables || is_version(&entry.file_name()) {
            let linked = std::os::unix::fs::symlink(&source, &target);
            linked.map_err(|error| Error::io("link", &target, error))?;
        } else {
            let bytes = journal::read_data(&source)?;
            std::fs::write(&target, bytes).map_err(|error| Error::io("write", &target, error))?;
        }
    }
    Ok(())
}

fn is_version(name: &std::ffi::OsStr) -> bool {
    let number = name.to_str().and_then(|name| name.strip_prefix('v'));
    number.is_some_and(|number| number.parse::<u64>().is_ok())
}

/// Rewrites the paths in an error from the copy to the source directory.
pub(crate) fn with_source_paths(error: Error, scratch: &Path, source: &Path) -> Error {
    let back =
        |path: &Path| path.strip_prefix(scratch).map_or_else(|_| path.to_owned(), |below| source.join(below));
    let text = |text: String| text.replace(&*scratch.to_string_lossy(), &source.to_string_lossy());
    match error {
        Error::Corrupt { path, offset, what } => {
            Error::Corrupt { path: back(&path), offset, what: text(what) }
        }
        Error::Format { path, found, supported } => Error::Format { path: back(&path), found, supported },
        Error::Io { operation, path, source } => Error::Io { operation, path: back(&path), source },
        Error::Engine(what) => Error::Engine(text(what)),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;

    #[test]
    fn opening_a_database_changes_it_and_opening_its_mirror_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let (original, mirror) = (dir.path().join("original"), dir.path().join("mirror"));
        fixture::put_table(&fixture::open(&original), "key");
        let path = original.join("0.jnl");
        let mut torn = journal::read_data(&path).unwrap();
        torn.push(0xff);
        std::fs::write(&path, &torn).unwrap();
        copy(&original, &mirror).unwrap();
        assert!(fixture::has(&fixture::open(&mirror), "key"));
        assert_eq!(std::fs::read(&path).unwrap(), torn);
        assert!(fixture::has(&fixture::open(&original), "key"));
        assert_ne!(std::fs::read(&path).unwrap(), torn);
    }
}
