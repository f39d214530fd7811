//! Options of the snapshot store.

use serde::{Deserialize, Serialize};

use crate::{Error, Result};

/// How the frames of new snapshots are compressed. A frame that does not shrink is stored uncompressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Compression {
    /// zstd, levels 1 (fast) to 19 (small); at level 1 faster than the disk and half the size.
    #[default]
    Zstd,
    /// LZ4 blocks; the fastest codec, without levels.
    Lz4,
    /// gzip, levels 1 (fast) to 9 (small); for tools that support nothing else.
    Gzip,
    /// No compression.
    None,
}

/// Options for writing snapshots. Reading needs none, because snapshot files are self-describing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SnapshotStoreOptions {
    /// The codec of frames. Default `zstd`.
    pub compression: Compression,
    /// The compression level: 1 to 19 for zstd, 1 to 9 for gzip; ignored by other codecs. Default 1.
    pub level: i32,
}

impl Default for SnapshotStoreOptions {
    fn default() -> Self {
        SnapshotStoreOptions { compression: Compression::Zstd, level: 1 }
    }
}

impl SnapshotStoreOptions {
    /// Checks the limits given in the fields' documentation.
    ///
    /// # Errors
    /// [`Error::Options`], naming the field.
    pub fn validate(&self) -> Result<()> {
        let levels = match self.compression {
            Compression::Zstd => 1..=19,
            Compression::Gzip => 1..=9,
            Compression::Lz4 | Compression::None => return Ok(()),
        };
        if levels.contains(&self.level) {
            return Ok(());
        }
        let codec = if self.compression == Compression::Zstd { "zstd" } else { "gzip" };
        let reason =
            format!("got {}, but {codec} supports levels {} to {}", self.level, levels.start(), levels.end());
        Err(Error::Options { option: "level", reason })
    }
}
