//! What the reader of a damaged store has lost.

use bytes::Bytes;

use crate::data::Keyspace;

/// A range of keys in which rows were lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hole {
    /// The keyspace.
    pub keyspace: Keyspace,
    /// No lost key is below this one.
    pub from: Option<Bytes>,
    /// No lost key is above this one.
    pub to: Option<Bytes>,
    /// Whether a key in the range may have an earlier value than its last. Otherwise it is exact or absent.
    pub may_be_outdated: bool,
}

impl Hole {
    /// Returns the hole that lost writes to unknown keys leave.
    pub fn everything(keyspace: Keyspace) -> Self {
        Hole { keyspace, from: None, to: None, may_be_outdated: true }
    }

    /// Returns the hole of one key that is absent.
    pub fn of_key(keyspace: Keyspace, key: Bytes) -> Self {
        Hole { keyspace, from: Some(key.clone()), to: Some(key), may_be_outdated: false }
    }

    /// Returns whether the key is in the range.
    pub fn covers(&self, keyspace: Keyspace, key: &[u8]) -> bool {
        self.keyspace == keyspace
            && self.from.as_ref().is_none_or(|from| from <= key)
            && self.to.as_ref().is_none_or(|to| key <= to)
    }
}
