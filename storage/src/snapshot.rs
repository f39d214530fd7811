//! Snapshots as portable, compressed, checksummed files, and an in-memory equivalent.
//!
//! A snapshot is a caller-defined byte stream split into 1 MiB frames. Each frame has its own codec, lengths
//! and checksum, so that a transfer can resume and a damaged frame can be identified. A snapshot exists once
//! `finish` returns; until then it is a temporary file that the next open removes.

pub mod checkpoint_stream;
pub mod checkpoints;
pub mod file;
mod info;
mod install;
pub mod memory;
pub mod options;
pub mod retention;
mod sinks;
mod storage;
#[cfg(feature = "testing")]
pub mod suite;

pub use file::{FileSnapshots, SnapshotFile};
pub use info::{FRAME_BYTES, SnapshotInfo, SnapshotMeta};
pub use memory::MemorySnapshots;
pub use options::{Compression, SnapshotStoreOptions};
pub use retention::RetainPolicy;
pub use sinks::{SnapshotReceiver, SnapshotWriter};
pub use storage::{RaftSnapshotStorage, SnapshotHold};
