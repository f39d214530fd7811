//! The result of reading a key.

use super::layout::{Head, Stored};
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

impl Record {
    pub(crate) fn new(head: &Head, stored: Stored) -> Self {
        Record {
            value: stored.value,
            revision: head.revision,
            created_revision: head.created_revision,
            version: head.version,
            expires_unix_ms: stored.expires_unix_ms,
            time: stored.time,
        }
    }

    /// Returns the record listed for an object that has entries but no value. The listing sets its time from
    /// the entries that it scans.
    pub(crate) fn of_none(head: &Head) -> Self {
        let stored = Stored { value: Value::none(), expires_unix_ms: 0, time: 0 };
        Record::new(head, stored)
    }
}
