//! The reader for damaged replicas. It corrects a flipped bit where a checksum identifies it, skips the blocks, batches
//! and frames that are still unreadable, and reports the key ranges that it has lost. It never returns a byte that
//! fails its checksum as data, and changes none of the files that it reads.
//!
//! The result is a new store. Its rows may contradict each other where there are holes, which the layers above repair.

pub use crate::composite::damaged_replica::{BulkWriter, DamagedLog, DamagedReplica};
pub use crate::composite::staging::Staged;
pub use crate::data::hole::Hole;
pub use crate::log::piece::Piece;
