//! Reads, writes and hashes a local file, one chunk at a time and on threads that may block.

use std::fmt::Display;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use odgm_shard_protocol::model::file::Sha256;
use ring::digest::{Context, SHA256};

use super::report::{FilePhase, Reporter};
use crate::{ClientError, Result};

const READ_BYTES: u64 = 1 << 20;

#[derive(Clone)]
pub(super) struct Hasher(Context);

impl Hasher {
    pub(super) fn new() -> Self {
        Hasher(Context::new(&SHA256))
    }

    pub(super) fn with(mut self, bytes: &[u8]) -> Self {
        self.0.update(bytes);
        self
    }

    pub(super) fn finish(self) -> Sha256 {
        Sha256(self.0.finish().as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }
}

pub(super) fn hash(bytes: &[u8]) -> Sha256 {
    Hasher::new().with(bytes).finish()
}

pub(super) fn failure(path: &Path, cause: impl Display) -> ClientError {
    ClientError::LocalFile(format!("{}: {cause}", path.display()))
}

/// Runs file operations. An error names `path`.
pub(super) async fn blocking<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let owned = path.to_owned();
    let done = tokio::task::spawn_blocking(move || work(&owned)).await;
    done.map_err(io::Error::other).flatten().map_err(|error| failure(path, error))
}

/// An open regular file.
#[derive(Clone)]
pub(super) struct Local {
    pub(super) file: Arc<File>,
    pub(super) path: Arc<Path>,
}

impl Local {
    /// Opens a file for reading. Blocks.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        // Opening a pipe would wait for its writer.
        if !path.metadata()?.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        Ok(Local { file: Arc::new(File::open(path)?), path: path.into() })
    }

    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&File) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let file = self.file.clone();
        blocking(&self.path, move |_| work(&file)).await
    }

    pub(super) async fn size(&self) -> Result<u64> {
        Ok(self.run(File::metadata).await?.len())
    }

    /// Returns whether the owner may execute the file.
    pub(super) async fn is_executable(&self) -> Result<bool> {
        Ok(self.run(File::metadata).await?.mode() & 0o100 != 0)
    }

    /// Passes the bytes of a span to `digest`. There are fewer at the end of the file.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        (offset, size): (u64, u64),
        digest: impl FnOnce(Bytes) -> T + Send + 'static,
    ) -> Result<T> {
        self.run(move |file| {
            let mut bytes = vec![0; size as usize];
            let mut filled = 0;
            while let read @ 1.. = file.read_at(&mut bytes[filled..], offset + filled as u64)? {
                filled += read;
            }
            bytes.truncate(filled);
            Ok(digest(bytes.into()))
        })
        .await
    }

    pub(super) async fn chunk(&self, span: (u64, u64)) -> Result<(Sha256, Bytes)> {
        self.read(span, |bytes| (hash(&bytes), bytes)).await
    }

    pub(super) async fn write(&self, offsets: Vec<u64>, bytes: Bytes) -> Result<()> {
        self.run(move |file| offsets.into_iter().try_for_each(|offset| file.write_all_at(&bytes, offset)))
            .await
    }

    /// Returns whether the file has this size and this hash.
    pub(super) async fn equals(&self, size: u64, sha256: Sha256, reporter: &mut Reporter) -> Result<bool> {
        if self.size().await? != size {
            return Ok(false);
        }
        reporter.begin(FilePhase::Hashing, size);
        let mut whole = Hasher::new();
        for span in spans(size, READ_BYTES) {
            whole = self.read(span, move |bytes| whole.with(&bytes)).await?;
            reporter.advance(span.1);
        }
        Ok(whole.finish() == sha256)
    }
}

/// Returns the offset and the size of each chunk.
pub(super) fn spans(size: u64, chunk_size: u64) -> impl Iterator<Item = (u64, u64)> + Send {
    (0..size).step_by(chunk_size as usize).map(move |offset| (offset, chunk_size.min(size - offset)))
}
