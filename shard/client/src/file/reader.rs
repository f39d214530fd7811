//! Reads one version of a file in order.

use std::fmt;

use bytes::Bytes;

use super::local::Hasher;
use super::remote::{Remote, Version};
use crate::Result;

/// One version of a file. It stays readable after it is replaced, unless the reader pauses for `files.grace`.
pub struct FileReader {
    remote: Remote,
    version: Version,
    offset: u64,
    /// `None` if a part was skipped.
    whole: Option<Hasher>,
}

impl FileReader {
    pub(super) async fn open(remote: Remote) -> Result<Self> {
        remote.check().await?;
        let version = remote.version().await?;
        Ok(FileReader { remote, version, offset: 0, whole: Some(Hasher::new()) })
    }

    /// Returns the size of the file in bytes.
    pub fn size(&self) -> u64 {
        self.version.manifest.size
    }

    /// Returns the SHA-256 of the file, as `sha256sum` prints it.
    pub fn sha256(&self) -> String {
        self.version.manifest.sha256.to_string()
    }

    /// Continues at an offset. Unless that is 0, only the hashes of the chunks are verified.
    pub fn seek(&mut self, offset: u64) {
        self.offset = offset;
        self.whole = (offset == 0).then(Hasher::new);
    }

    /// Returns the next verified bytes, or `None` at the end. The hash of the whole file is verified before its last
    /// bytes are returned. Cancel-safe.
    ///
    /// # Errors
    /// `NOT_FOUND` if the version was removed, and [`DamagedFile`](crate::ClientError::DamagedFile) for a wrong hash.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>> {
        let manifest = &self.version.manifest;
        let mut bytes = Bytes::new();
        if self.offset < manifest.size {
            let chunk =
                self.remote.get_chunk(&self.version, (self.offset / manifest.chunk_size) as usize).await?;
            bytes = chunk.slice((self.offset % manifest.chunk_size) as usize..);
        }
        self.offset += bytes.len() as u64;
        self.whole = self.whole.take().map(|whole| whole.with(&bytes));
        if self.offset == manifest.size
            && self.whole.clone().is_some_and(|whole| whole.finish() != manifest.sha256)
        {
            return Err(self.remote.wrong_hash());
        }
        Ok((!bytes.is_empty()).then_some(bytes))
    }
}

impl fmt::Debug for FileReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FileReader of {} at {}", self.remote, self.offset)
    }
}
