//! Snapshot metadata.

use bytes::Bytes;
use uuid::Uuid;

use super::Compression;
use crate::log::LogPosition;

/// Bytes of content in a frame, before compression.
pub const FRAME_BYTES: usize = 1 << 20;

/// Metadata supplied by the owner of a snapshot; stored in the manifest.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SnapshotMeta {
    /// Globally unique id of the snapshot.
    pub id: Uuid,
    /// The last log entry included in the snapshot.
    pub position: Option<LogPosition>,
    /// The membership of the group at that position; opaque here.
    pub membership: Bytes,
}

/// A complete snapshot as the store lists it.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SnapshotInfo {
    /// The metadata supplied by the owner.
    pub meta: SnapshotMeta,
    /// Unix time of creation, milliseconds.
    pub created_unix_ms: u64,
    /// Bytes of content.
    pub content_bytes: u64,
    /// Size as stored and sent, including frame headers and the manifest.
    pub stored_bytes: u64,
    /// xxh3-128 of the content.
    pub content_hash: u128,
    /// The codec it was written with; `None` for version 1 files, which do not record it. Frames that do not
    /// shrink are stored uncompressed regardless.
    pub compression: Option<Compression>,
    /// The number of entries reported by the writer; see [`set_entries`](super::SnapshotWriter::set_entries).
    pub entries: Option<u64>,
}
