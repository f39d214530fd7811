//! The error type of all storage layers. There is one variant for each case that callers handle differently.

use std::path::PathBuf;

/// Result of a storage call.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error from a storage layer.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An operating system call failed. The affected layer is poisoned for writes.
    #[error("{operation} {path}: {source}", path = path.display())]
    Io {
        /// The failed operation, as a verb: `write`, `fdatasync`, `open`.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system error.
        source: std::sync::Arc<std::io::Error>,
    },
    /// The bytes on disk differ from what was written. Corrupt data is never served or silently truncated.
    #[error("corrupt {what} in {path} at offset {offset}", path = path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Byte offset of the damaged structure.
        offset: u64,
        /// The damaged structure, and the groups it held when they are known.
        what: String,
    },
    /// A file has a format that this build cannot read.
    #[error("{path} has format {found}, this build reads {supported}", path = path.display())]
    Format {
        /// The file.
        path: PathBuf,
        /// The format found.
        found: String,
        /// The formats this build reads.
        supported: String,
    },
    /// An earlier write or fsync failed. No further writes are acknowledged until the process restarts.
    #[error("storage is poisoned by an earlier failure: {cause}")]
    Poisoned {
        /// The first failure.
        cause: String,
    },
    /// The disk is full; the call had no effect.
    #[error("no space left for {path}", path = path.display())]
    Full {
        /// The file that could not grow.
        path: PathBuf,
    },
    /// An append that does not follow the last index.
    #[error("append at index {found} leaves a gap, expected {expected}")]
    Gap {
        /// The expected index.
        expected: u64,
        /// The actual index.
        found: u64,
    },
    /// The directory is locked by another running process.
    #[error("{path} is in use by another process", path = path.display())]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// The requested item does not exist.
    #[error("{what} not found")]
    NotFound {
        /// The requested item.
        what: String,
    },
    /// A size limit of the layer was exceeded.
    #[error("{what} is {found} bytes, exceeding the limit of {limit}")]
    TooLarge {
        /// The item that is too large.
        what: &'static str,
        /// Its size.
        found: u64,
        /// The limit.
        limit: u64,
    },
    /// A configured limit was reached. The call had no effect and may succeed after data is dropped.
    #[error("{what} reached its limit of {limit}")]
    LimitReached {
        /// The limited resource, with its unit.
        what: String,
        /// The limit.
        limit: u64,
    },
    /// An option has an invalid value.
    #[error("option {option}: {reason}")]
    Options {
        /// The option's name.
        option: &'static str,
        /// Why the value is invalid.
        reason: String,
    },
    /// The layer was closed.
    #[error("storage is closed")]
    Closed,
    /// The request conflicts with the stored state; nothing was changed.
    #[error("{what} refused: {reason}")]
    Refused {
        /// The requested operation.
        what: &'static str,
        /// Why it was refused.
        reason: String,
    },
    /// The underlying engine failed in a way that no other variant covers.
    #[error("storage engine: {0}")]
    Engine(String),
}

impl Error {
    /// Returns whether the disk was full, now or when the storage was poisoned.
    pub fn is_shortage(&self) -> bool {
        match self {
            // This variant keeps only the text of its cause.
            Error::Poisoned { cause } => cause.starts_with(&Error::Full { path: PathBuf::new() }.to_string()),
            other => matches!(other, Error::Full { .. }),
        }
    }

    /// Returns what later calls report after this failure. Damage stays recognizable, so that it is repaired.
    pub(crate) fn as_poison(&self) -> Error {
        match self {
            Error::Corrupt { .. } | Error::Poisoned { .. } => self.clone(),
            _ => Error::Poisoned { cause: self.to_string() },
        }
    }

    /// Wraps an I/O error with the operation and path. A full disk becomes [`Error::Full`], and an error of
    /// this crate that passed through a reader is unwrapped unchanged.
    pub fn io(operation: &'static str, path: impl Into<PathBuf>, source: std::io::Error) -> Self {
        if let Some(own) = source.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
            return own.clone();
        }
        let path = path.into();
        // Treat an exceeded quota as a full disk: removing files resolves both.
        if matches!(source.kind(), std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded) {
            return Error::Full { path };
        }
        Error::Io { operation, path, source: std::sync::Arc::new(source) }
    }
}

/// Turns [`Error::NotFound`] into `None`.
pub(crate) fn if_found<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::NotFound { .. }) => Ok(None),
        other => other.map(Some),
    }
}
