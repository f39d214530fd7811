//! The result of reading a key.

use crate::object::Value;

/// A key's value with the metadata of its object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The stored value.
    pub value: Value,
    /// The revision of the object's last change.
    pub revision: u64,
    /// The revision of the object's first change.
    pub created_revision: u64,
    /// The number of changes to the object.
    pub version: u64,
    /// Expiry time of the key in Unix milliseconds; 0 means never.
    pub expires_unix_ms: u64,
    /// The key's commit time, NTP64.
    pub time: u64,
}
