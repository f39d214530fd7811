//! A file of the operating system.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::DiskFile;
use crate::{Error, Result};

/// Converts an operating system error into this crate's error, distinguishing "not found".
pub(super) fn refused(operation: &'static str, path: &Path, error: io::Error) -> Error {
    match error.kind() {
        ErrorKind::NotFound => Error::NotFound { what: path.display().to_string() },
        // Treat an exceeded quota as a full disk: both are resolved by removing data.
        ErrorKind::QuotaExceeded => Error::Full { path: path.to_owned() },
        _ => Error::io(operation, path, error),
    }
}

/// A file, with its path for error messages.
#[derive(Debug)]
pub(super) struct RealFile {
    pub(super) file: File,
    pub(super) path: PathBuf,
}

impl DiskFile for RealFile {
    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.file.write_all_at(bytes, offset).map_err(|e| refused("write", &self.path, e))
    }

    fn read_at(&self, into: &mut [u8], offset: u64) -> Result<usize> {
        let mut done = 0;
        while done < into.len() {
            match self.file.read_at(&mut into[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(n) => done += n,
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(refused("read", &self.path, e)),
            }
        }
        Ok(done)
    }

    fn sync_data(&self) -> Result<()> {
        self.file.sync_data().map_err(|e| refused("fdatasync", &self.path, e))
    }

    fn sync_all(&self) -> Result<()> {
        self.file.sync_all().map_err(|e| refused("fsync", &self.path, e))
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.file.set_len(len).map_err(|e| refused("ftruncate", &self.path, e))
    }

    fn len(&self) -> Result<u64> {
        Ok(self.file.metadata().map_err(|e| refused("stat", &self.path, e))?.len())
    }
}
