//! The files of a checkpoint as one stream, which is read in ranges: the length of the manifest (8 bytes, little-endian),
//! the manifest, and then each file in its order. The sender writes nothing, and the receiver stores one copy.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::checkpoints;
use crate::data::CheckpointManifest;
use crate::disk::dirs::{create_dir, sync_dirs};
use crate::disk::{Disk, Margin, RealDisk, Space};
use crate::{Error, Result};

const LENGTH_BYTES: usize = 8;
const MAX_MANIFEST_BYTES: u64 = 64 << 20;

/// Reads the stream of a checkpoint.
#[derive(Debug)]
pub struct CheckpointSource {
    head: Bytes,
    /// The files, each with its end in the stream.
    files: Vec<(PathBuf, u64)>,
}

impl CheckpointSource {
    /// Opens a checkpoint of a Fjall store.
    ///
    /// # Errors
    /// If the manifest is unreadable or of another kind of store, or a file has the wrong size.
    pub fn open(checkpoint: &Path) -> Result<Self> {
        let manifest = CheckpointManifest::read(&RealDisk, checkpoint, "fjall")?;
        let text = manifest.encode();
        let head = Bytes::from([&(text.len() as u64).to_le_bytes()[..], &text].concat());
        let files = manifest.files.iter().scan(head.len() as u64, |end, file| {
            *end += file.bytes;
            Some((checkpoint.join(&file.path), *end))
        });
        Ok(CheckpointSource { files: files.collect(), head })
    }

    /// Returns the length of the stream.
    pub fn bytes(&self) -> u64 {
        self.start_of(self.files.len())
    }

    /// Reads a range, which is shorter only at the end of the stream.
    ///
    /// # Errors
    /// Any disk error.
    pub fn read(&self, offset: u64, len: usize) -> Result<Bytes> {
        let end = offset.saturating_add(len as u64).min(self.bytes());
        let in_head = |at: u64| at.min(self.head.len() as u64) as usize;
        let mut range = self.head[in_head(offset)..in_head(end)].to_vec();
        while let Some(position) = Some(offset + range.len() as u64).filter(|position| *position < end) {
            let at = self.files.partition_point(|(_, end)| *end <= position);
            let ((path, file_end), filled) = (&self.files[at], range.len());
            range.resize((end.min(*file_end) - offset) as usize, 0);
            let read = File::open(path)
                .and_then(|file| file.read_exact_at(&mut range[filled..], position - self.start_of(at)));
            read.map_err(|error| Error::io("read", path, error))?;
        }
        Ok(range.into())
    }

    fn start_of(&self, file: usize) -> u64 {
        self.files[..file].last().map_or(self.head.len() as u64, |(_, end)| *end)
    }
}

/// Writes a stream to the directory of a checkpoint. Dropping it removes that, unless it has been given a note.
#[derive(Debug)]
pub struct CheckpointReceiver {
    dir: PathBuf,
    offset: u64,
    head: Vec<u8>,
    manifest: Option<CheckpointManifest>,
    /// The number of complete files.
    complete: usize,
    /// The next file, and the bytes that it lacks.
    open: Option<(File, u64)>,
}

impl CheckpointReceiver {
    /// Starts to receive a checkpoint at a path that no other uses.
    pub fn new(dir: PathBuf) -> Self {
        CheckpointReceiver { dir, offset: 0, head: Vec::new(), manifest: None, complete: 0, open: None }
    }

    /// Returns the directory.
    pub fn path(&self) -> &Path {
        &self.dir
    }

    /// Returns the number of bytes received.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Appends to the stream.
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::Corrupt`] for an invalid manifest, or any disk error. The stream then starts again.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let written = self.append(bytes);
        self.offset += bytes.len() as u64;
        if written.is_err() {
            *self = CheckpointReceiver::new(self.dir.clone());
        }
        written
    }

    /// Verifies the files, and makes them durable.
    ///
    /// # Errors
    /// [`Error::Corrupt`], or any disk error.
    pub fn finish(&self) -> Result<()> {
        let manifest = self
            .manifest
            .as_ref()
            .filter(|it| it.files.len() == self.complete)
            .ok_or_else(|| self.corrupt())?;
        manifest.verify(&RealDisk, &self.dir)?;
        sync_dirs(&self.dir)?;
        manifest.write(&RealDisk, &self.dir)
    }

    fn append(&mut self, bytes: &[u8]) -> Result<()> {
        create_dir(&self.dir)?;
        let needed = Margin::Log.space().plus(Space::bytes(bytes.len() as u64));
        if RealDisk.free_space(&self.dir).is_ok_and(|free| !free.covers(needed)) {
            return Err(Error::Full { path: self.dir.clone() });
        }
        if self.manifest.is_some() {
            return self.append_to_files(bytes);
        }
        self.head.extend_from_slice(bytes);
        let Some(length) = self.head.first_chunk().copied().map(u64::from_le_bytes) else { return Ok(()) };
        if length > MAX_MANIFEST_BYTES {
            return Err(self.corrupt());
        }
        let end = LENGTH_BYTES + length as usize;
        let Some(text) = self.head.get(LENGTH_BYTES..end) else { return Ok(()) };
        self.manifest = Some(CheckpointManifest::decode(&self.dir, text)?);
        let head = std::mem::take(&mut self.head);
        self.append_to_files(&head[end..])
    }

    fn append_to_files(&mut self, mut bytes: &[u8]) -> Result<()> {
        while let Some(next) = self.manifest.as_ref().and_then(|it| it.files.get(self.complete)) {
            let path = self.dir.join(&next.path);
            let failed = |error| Error::io("write", &path, error);
            let (mut file, lacking) = match self.open.take() {
                Some(open) => open,
                None => {
                    create_dir(path.parent().unwrap_or(&self.dir))?;
                    (File::create_new(&path).map_err(failed)?, next.bytes)
                }
            };
            let (own, rest) = bytes.split_at(lacking.min(bytes.len() as u64) as usize);
            file.write_all(own).map_err(failed)?;
            if lacking > own.len() as u64 {
                self.open = Some((file, lacking - own.len() as u64));
                return Ok(());
            }
            file.sync_all().map_err(failed)?;
            (self.complete, bytes) = (self.complete + 1, rest);
        }
        if bytes.is_empty() { Ok(()) } else { Err(self.corrupt()) }
    }

    fn corrupt(&self) -> Error {
        Error::Corrupt {
            path: self.dir.clone(),
            offset: self.offset,
            what: "stream of a checkpoint".to_owned(),
        }
    }
}

impl Drop for CheckpointReceiver {
    fn drop(&mut self) {
        if matches!(checkpoints::note_of(&self.dir).try_exists(), Ok(false))
            && let Err(error) = checkpoints::remove(&self.dir)
        {
            tracing::warn!(%error, "failed to remove an incomplete checkpoint; it stays until the next start");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::{
        ApplicationDataStorage, Durability, FjallEngine, Keyspace, SnapshotCapableStorage, WriteBatch,
    };

    #[test]
    fn a_checkpoint_arrives_in_ranges_of_any_size_unless_a_byte_differs() {
        let (dir, engine) = (tempfile::tempdir().unwrap(), FjallEngine::new(&Default::default()).unwrap());
        let [sent, received, first, second] =
            ["sent", "received", "1", "2"].map(|name| dir.path().join(name));
        let (store, mut batch) = (engine.open(&first).unwrap(), WriteBatch::default());
        batch.put(Keyspace::Data, "key", "value");
        store.write(batch, Durability::Later).unwrap();
        store.checkpoint(&sent).unwrap();
        let (source, other) = (CheckpointSource::open(&sent).unwrap(), engine.open(&second).unwrap());
        assert!(source.read(u64::MAX, 9).unwrap().is_empty());
        for len in [7, 1 << 20] {
            let mut receiver = CheckpointReceiver::new(received.clone());
            while receiver.offset() < source.bytes() {
                receiver.write(&source.read(receiver.offset(), len).unwrap()).unwrap();
            }
            receiver.finish().unwrap();
            other.restore(&received).unwrap();
            assert_eq!(other.view().get(Keyspace::Data, b"key").unwrap().unwrap(), "value");
        }
        for at in [0, 7, 50, source.bytes() as usize - 1] {
            let mut stream = source.read(0, 1 << 20).unwrap().to_vec();
            stream[at] ^= 1;
            let mut receiver = CheckpointReceiver::new(received.clone());
            assert!(
                matches!(
                    receiver.write(&stream).and_then(|()| receiver.finish()),
                    Err(Error::Corrupt { .. })
                ),
                "{at}"
            );
        }
        assert!(!received.exists());
    }
}
