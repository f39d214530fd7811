//! The settings of a collection that affect its state: history retention and indexes.
//!
//! The state machine keeps a copy that is changed by a command, so that every replica changes it at the same
//! log position.

use serde::{Deserialize, Serialize};

use crate::object::{EntryName, ObjectId, ObjectKey};

/// History retention of a partition: the newest changes within all three limits are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retain {
    /// Maximum number of changes.
    pub count: u64,
    /// Maximum size of their rows in bytes. Enforced to within a sixteenth of the limit, or 64 KiB.
    pub bytes: u64,
    /// Maximum age by log time, in milliseconds. Enforced to within a sixteenth of the limit, or one second.
    pub age_ms: u64,
}

impl Default for Retain {
    fn default() -> Self {
        Retain { count: 1_000_000, bytes: 128 << 20, age_ms: 86_400_000 }
    }
}

/// How a partition keeps the values that its changes replace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastRule {
    /// Changes when the data stops continuing what clients have seen, as in a restore. No state from before such a
    /// change is readable. 0 if there was none.
    pub lineage: u64,
    /// Whether a replaced value may be copied to the history. Without copies, a delete needs no free space.
    pub copies: bool,
}

/// The settings of a collection that affect its state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// History retention; `None` disables the history.
    pub history: Option<Retain>,
    /// Secondary indexes, with unique names.
    pub indexes: Vec<IndexSpec>,
}

impl Default for Settings {
    fn default() -> Self {
        Settings { history: Some(Retain::default()), indexes: Vec::new() }
    }
}

/// The definition of a secondary index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexSpec {
    /// The name used in queries.
    pub name: String,
    /// The source of the indexed value.
    pub source: IndexSource,
}

/// The part of an object that is indexed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum IndexSource {
    /// The scalar at a JSON pointer (RFC 6901) in the object's own value.
    Path(String),
    /// The value of an entry: a JSON scalar if it parses as one, otherwise the raw text.
    Entry(EntryName),
}

impl IndexSource {
    /// Returns whether a write to this key may change an indexed value.
    pub fn concerns(&self, key: &ObjectKey) -> bool {
        match self {
            IndexSource::Path(_) => key.entry.is_none(),
            IndexSource::Entry(name) => key.entry.as_ref() == Some(name),
        }
    }

    /// Returns the indexed key of an object.
    pub fn key(&self, object: &ObjectId) -> ObjectKey {
        let entry = match self {
            IndexSource::Path(_) => None,
            IndexSource::Entry(name) => Some(name.clone()),
        };
        ObjectKey { object: object.clone(), entry }
    }
}
