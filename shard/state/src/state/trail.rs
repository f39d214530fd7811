//! What the changes of the running command have replaced. The executor notes it, and the history stores it.

use bytes::Bytes;
use odgm_shard_protocol::object::ObjectId;

use super::layout::{Head, Stored, Summary};

/// Bytes of replaced values that one log entry may copy. Changing the limit requires a new format.
pub(super) const COPIED_BYTES: u64 = 64 << 20;

/// The notes of one command, and the totals of its log entry.
#[derive(Debug, Default)]
pub(crate) struct Trail {
    /// In revision order.
    pub(super) notes: Vec<Note>,
    /// The bytes that were copied to the history.
    pub(super) copied_bytes: u64,
    /// The bytes that were copied to the rows of [`parked_key`].
    pub(super) parked_bytes: u64,
}

/// The state before one change.
#[derive(Debug)]
pub(super) struct Note {
    pub(super) revision: u64,
    pub(super) head: Option<Head>,
    pub(super) deleted_until: Option<u64>,
    pub(super) value: Noted,
}

/// A replaced value. It is read only if the history needs a copy.
#[derive(Debug)]
pub(super) enum Noted {
    Absent,
    /// It is in the view on which the command runs.
    InView(Summary),
    Value(Stored),
    Lost,
}

impl Noted {
    pub(super) fn summary(&self) -> Option<Summary> {
        match self {
            Noted::Absent | Noted::Lost => None,
            Noted::InView(summary) => Some(*summary),
            Noted::Value(stored) => Some(stored.summary()),
        }
    }
}

/// Returns the row of `Index` that has the own value of a deleted object until its delete event.
pub(super) fn parked_key(object: &ObjectId) -> Bytes {
    [b"cd", object.as_str().as_bytes()].concat().into()
}
