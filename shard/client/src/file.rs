//! Files of any size, stored as a manifest and chunks. `docs/reference/protocol.md` has the convention.

mod description;
mod download;
mod local;
mod pace;
mod reader;
mod remote;
mod report;
mod target;
mod upload;
mod watch;

use std::collections::BTreeSet;
use std::fmt;
use std::future::IntoFuture;
use std::path::PathBuf;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use odgm_shard_protocol::model::file::{Manifest, Sha256};
use odgm_shard_protocol::object::{CollectionName, ObjectId};

pub use self::reader::FileReader;
use self::remote::Remote;
use self::report::Reporter;
pub use self::report::{FilePhase, FileProgress, Transferred};
pub use self::watch::FileWatch;
use super::{Collection, GridClient, Result};

impl Collection<'_> {
    /// Stores a local file as an object when awaited. Sends only the chunks that the object lacks, so a second call
    /// resumes an interrupted one. Readers get the earlier version until the last step.
    ///
    /// Fails with `EXISTS` if the object has a value that is not a file, and with `UNSUPPORTED` in an `mst` or
    /// `eventual` collection.
    ///
    /// ```no_run
    /// # async fn example(maps: odgm::Collection<'_>) -> odgm::Result<()> {
    /// maps.put_file("floor2", "floor2.pgm").await?;
    /// let copy = maps.get_file("floor2", "copy.pgm").progress(|now| println!("{now:?}")).await?;
    /// println!("received {} of {} bytes", copy.transferred, copy.size);
    /// # Ok(())
    /// # }
    /// ```
    pub fn put_file(&self, object: &str, path: impl Into<PathBuf>) -> FileTransfer {
        self.file_transfer(Direction::Up, object, path.into())
    }

    /// Replaces a local file atomically by one whole, verified version when awaited. Receives only the chunks that
    /// neither the local file nor an interrupted download has. After an error, the local file is unchanged.
    pub fn get_file(&self, object: &str, path: impl Into<PathBuf>) -> FileTransfer {
        self.file_transfer(Direction::Down, object, path.into())
    }

    /// Opens the current version of a file, to read it without a local copy.
    ///
    /// # Errors
    /// `NOT_FOUND` if the object has no value, and `INVALID_PARAMETER` if it is not a file.
    pub async fn open_file(&self, object: &str) -> Result<FileReader> {
        FileReader::open(Remote::named(self, object)?).boxed().await
    }

    /// Watches a file for new versions, without receiving its chunks.
    ///
    /// # Errors
    /// Fails if the id is invalid or the session fails.
    pub fn watch_file(&self, object: &str) -> Result<FileWatch> {
        FileWatch::new(Remote::named(self, object)?)
    }

    fn file_transfer(&self, direction: Direction, object: &str, path: PathBuf) -> FileTransfer {
        FileTransfer { direction, remote: Remote::named(self, object), path, reporter: Reporter::new(|_| {}) }
    }
}

#[doc(hidden)]
impl GridClient {
    /// Returns the chunks of a manifest that an object lacks. For mirrors and syncs, which handle outages themselves.
    pub async fn missing_chunks(
        &self,
        collection: &CollectionName,
        object: &ObjectId,
        manifest: &Manifest,
    ) -> Result<BTreeSet<Sha256>> {
        let (stored, _) = remote::list_chunks(self, collection, object).boxed().await?;
        Ok(&manifest.hashes() - &stored)
    }
}

/// An upload or a download that runs when it is awaited. It waits out outages of up to two minutes, or the client's
/// deadline if that is longer. Dropping it interrupts it.
#[must_use = "a transfer does nothing unless awaited"]
pub struct FileTransfer {
    direction: Direction,
    remote: Result<Remote>,
    path: PathBuf,
    reporter: Reporter,
}

#[derive(Debug, Clone, Copy)]
enum Direction {
    Up,
    Down,
}

impl FileTransfer {
    /// Calls a function at the start of each phase, and after each chunk.
    pub fn progress(self, report: impl FnMut(FileProgress) + Send + 'static) -> Self {
        FileTransfer { reporter: Reporter::new(report), ..self }
    }
}

impl fmt::Debug for FileTransfer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileTransfer").field("direction", &self.direction).field("path", &self.path).finish()
    }
}

impl IntoFuture for FileTransfer {
    type Output = Result<Transferred>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        match (self.remote, self.direction) {
            (Ok(remote), Direction::Up) => upload::run(remote, self.path, self.reporter).boxed(),
            (Ok(remote), Direction::Down) => download::run(remote, self.path, self.reporter).boxed(),
            (Err(error), _) => std::future::ready(Err(error)).boxed(),
        }
    }
}
