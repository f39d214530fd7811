//! A committed change of one key, as reported by events.

use serde::{Deserialize, Serialize};

use crate::object::{ObjectKey, Value};

/// What happened to a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeKind {
    /// The key was set to this value.
    Put(Value),
    /// The key was deleted.
    Delete,
}

/// One change, which has the partition's next revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The key that changed.
    pub key: ObjectKey,
    /// The revision of the change. It is 0 for the delete of an absent key, which only captures need to see: it is
    /// neither stored nor published.
    pub revision: u64,
    /// The object's first revision.
    pub created_revision: u64,
    /// The number of changes to the object, including this one.
    pub version: u64,
    /// Expiry time of the key in Unix milliseconds; 0 means never.
    pub expires_unix_ms: u64,
    /// The commit time, NTP64; unique and increasing within the partition.
    pub time: u64,
    /// Put or delete.
    pub kind: ChangeKind,
    /// What made the change. Known only while it is applied.
    #[serde(skip)]
    pub origin: Origin,
}

/// What made a change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// Any operation but the following.
    #[default]
    Command,
    /// [`Operation::Capture`](super::Operation::Capture).
    Sample,
    /// [`Operation::CaptureWildcard`](super::Operation::CaptureWildcard).
    Wildcard,
}
