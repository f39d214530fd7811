//! What the reader of a damaged log finds.

use super::LogEntry;

/// A part of the log of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Piece {
    /// An entry as it was written.
    Intact(LogEntry),
    /// An entry whose payload has wrong bytes. It is only a hint at the keys that were written.
    Damaged(LogEntry),
    /// Entries are, or may be, missing here.
    Missing,
}
