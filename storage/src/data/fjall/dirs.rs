//! Operations on directories of the real file system, which fjall writes to directly.

use std::fs::File;
use std::path::Path;

use crate::{Error, Result};

/// Makes the entries of a directory durable.
pub(crate) fn sync_dir(dir: &Path) -> Result<()> {
    File::open(dir).and_then(|file| file.sync_all()).map_err(|error| Error::io("fsync", dir, error))
}

/// Removes a directory recursively, if it exists.
pub(super) fn remove_dir(path: &Path) -> Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(Error::io("remove", path, error)),
        _ => Ok(()),
    }
}
