//! The file that records which backend each layer of a data directory uses (docs/internals/formats/storage.md).
//!
//! A backend cannot read the files of another, so a node opened with the wrong one would start empty next to
//! its own data. The backends are therefore recorded once, and any others are rejected.

use std::path::Path;

use super::directory::{LOG, SHARDS};
use super::options::{CompositeOptions, DataBackend, LogBackend, SnapshotBackend};
use crate::disk::{Disk, OpenMode, replace_file};
use crate::error::if_found;
use crate::repair::one_byte;
use crate::{Error, Result};

const KIND: &str = "odgm-storage";
const VERSION: &str = "1";
/// Upper bound on the size of the file.
const LIMIT: u64 = 256;

/// The backends of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize)]
pub struct Layers {
    /// The log.
    pub log: LogBackend,
    /// Snapshots.
    pub snapshot: SnapshotBackend,
    /// Data.
    pub data: DataBackend,
}

impl From<&CompositeOptions> for Layers {
    fn from(options: &CompositeOptions) -> Self {
        Layers { log: options.log.backend, snapshot: options.snapshot.backend, data: options.data.backend }
    }
}

const LOGS: [(LogBackend, &str); 3] = [
    (LogBackend::AppendLog, "append_log"),
    (LogBackend::Fjall, "fjall"),
    (LogBackend::MemoryLog, "memory_log"),
];
const SNAPSHOTS: [(SnapshotBackend, &str); 2] = [
    (SnapshotBackend::CompressedFile, "compressed_file"),
    (SnapshotBackend::MemorySnapshot, "memory_snapshot"),
];
const DATA: [(DataBackend, &str); 2] = [(DataBackend::Fjall, "fjall"), (DataBackend::Memory, "memory")];

/// Looks up the name of a backend in `table`.
fn name<B: Copy + PartialEq>(table: &[(B, &'static str)], backend: B) -> &'static str {
    let row = table.iter().find(|(known, _)| *known == backend);
    row.expect("each backend is in its table").1
}

fn named<B: Copy>(table: &[(B, &'static str)], name: &str) -> Option<B> {
    table.iter().find(|(_, known)| *known == name).map(|(backend, _)| *backend)
}

impl Layers {
    /// The name of the file.
    pub(crate) const FILE: &str = "storage";
    /// The temporary name of the file while it is written.
    pub(crate) const PARTIAL: &str = "storage.partial";

    /// The name of the empty file that marks a replica whose collection is kept in memory.
    pub(crate) const MEMORY_MARKER: &str = "memory";

    /// Returns whether the replica in this directory is kept in memory, whatever the backends of its node.
    pub(crate) fn is_kept_in_memory(replica: &Path) -> bool {
        replica.join(Self::MEMORY_MARKER).exists()
    }

    /// Returns the backends of the replica in this directory. Data in memory is loaded from stored snapshots.
    pub(crate) fn of_replica(self, replica: &Path) -> Layers {
        match Self::is_kept_in_memory(replica) {
            true => Layers { data: DataBackend::Memory, snapshot: SnapshotBackend::CompressedFile, ..self },
            false => self,
        }
    }

    /// Reads the file from a data directory. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the file is corrupt, [`Error::Format`] if it has another version or names a
    /// backend unknown to this build, or any disk error.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Layers>> {
        let path = dir.join(Self::FILE);
        Self::content(disk, &path)?.map(|bytes| Self::decode(&path, &bytes)).transpose()
    }

    fn content(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>> {
        let Some(file) = if_found(disk.open(path, OpenMode::Read))? else { return Ok(None) };
        let mut bytes = vec![0; file.len()?.min(LIMIT) as usize];
        let count = file.read_at(&mut bytes, 0)?;
        bytes.truncate(count);
        Ok(Some(bytes))
    }

    /// Like [`Layers::read`], but repairs a single corrupt byte and rewrites the file. Used at startup.
    fn read_or_repair(disk: &dyn Disk, dir: &Path) -> Result<Option<Layers>> {
        let path = dir.join(Self::FILE);
        let Some(mut bytes) = Self::content(disk, &path)? else { return Ok(None) };
        match Self::decode(&path, &bytes) {
            Err(error) if one_byte(&mut bytes, |bytes| Self::decode(&path, bytes).is_ok()) => {
                tracing::warn!(%error, "repaired one corrupt byte");
                let layers = Self::decode(&path, &bytes)?;
                layers.write(disk, dir)?;
                Ok(Some(layers))
            }
            decoded => decoded.map(Some),
        }
    }

    fn decode(path: &Path, bytes: &[u8]) -> Result<Layers> {
        let corrupt =
            || Error::Corrupt { path: path.to_owned(), offset: 0, what: "list of layers".to_owned() };
        let text = std::str::from_utf8(bytes).map_err(|_| corrupt())?;
        let words: Vec<&str> = text.split_ascii_whitespace().collect();
        let &[KIND, version, "log", log, "snapshot", snapshot, "data", data, "crc32", _] = &words[..] else {
            return Err(corrupt());
        };
        if sealed(version, [log, snapshot, data]) != text {
            return Err(corrupt());
        }
        let unknown = || {
            let found = format!("{version} with {log}, {snapshot} and {data}");
            Error::Format { path: path.to_owned(), found, supported: VERSION.to_owned() }
        };
        let known = (named(&LOGS, log), named(&SNAPSHOTS, snapshot), named(&DATA, data));
        match known {
            (Some(log), Some(snapshot), Some(data)) if version == VERSION => {
                Ok(Layers { log, snapshot, data })
            }
            _ => Err(unknown()),
        }
    }

    /// Writes the file durably and atomically.
    ///
    /// # Errors
    /// Any disk error.
    pub fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<()> {
        replace_file(disk, dir, Self::PARTIAL, Self::FILE, sealed(VERSION, self.names()).as_bytes())
    }

    /// Checks that a directory uses these backends, and writes the file if it does not exist yet.
    ///
    /// # Errors
    /// [`Error::Options`], with advice, if other backends wrote the directory; otherwise see [`Layers::read`]
    /// and [`Layers::write`].
    pub(super) fn agree(self, disk: &dyn Disk, dir: &Path) -> Result<()> {
        let written = Layers::read_or_repair(disk, dir)?;
        // A directory that predates this file was written by the original backends.
        let found = match written {
            Some(found) => found,
            None if is_used(disk, dir)? => Layers::default(),
            None => self,
        };
        let pairs = ["log", "snapshot", "data"].into_iter().zip(found.names().into_iter().zip(self.names()));
        let differ: Vec<String> = pairs
            .filter(|(_, (found, asked))| found != asked)
            .map(|(layer, (found, asked))| {
                format!("the {layer} in {} is {found}, but {asked} is configured", dir.display())
            })
            .collect();
        if differ.is_empty() {
            return if written.is_some() { Ok(()) } else { self.write(disk, dir) };
        }
        let reason = format!(
            "{}: configure the existing backend, or run `odgm doctor --migrate` to migrate the data",
            differ.join("; ")
        );
        Err(Error::Options { option: "backend", reason })
    }

    fn names(self) -> [&'static str; 3] {
        [name(&LOGS, self.log), name(&SNAPSHOTS, self.snapshot), name(&DATA, self.data)]
    }
}

fn sealed(version: &str, [log, snapshot, data]: [&str; 3]) -> String {
    let body = format!("{KIND} {version}\nlog {log}\nsnapshot {snapshot}\ndata {data}\n");
    let sum = crc32fast::hash(body.as_bytes());
    format!("{body}crc32 {sum:08x}\n")
}

/// Returns whether a log or a shard was ever created in `dir`.
fn is_used(disk: &dyn Disk, dir: &Path) -> Result<bool> {
    for part in [LOG, SHARDS] {
        if if_found(disk.list(&dir.join(part)))?.is_some_and(|names| !names.is_empty()) {
            return Ok(true);
        }
    }
    Ok(false)
}
