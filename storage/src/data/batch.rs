//! Write batches, and the size limits of keys and values.

use bytes::Bytes;

use super::Keyspace;
use crate::{Error, Result};

/// Maximum key length in every store.
pub const MAX_KEY_BYTES: usize = 65_535;

/// Maximum value length in every store.
pub const MAX_VALUE_BYTES: usize = 256 << 20;

/// When a batch becomes safe from a power failure. A batch survives a process crash, except after
/// [`write_behind`](super::ApplicationDataStorage::write_behind).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// Eventually, in write order. The caller can replay lost batches from its log.
    Later,
    /// When `write` returns.
    Now,
}

/// Puts and deletes that take effect together; the last one on a key wins.
#[derive(Debug, Default, Clone)]
pub struct WriteBatch {
    /// The operations, in call order.
    pub operations: Vec<(Keyspace, Bytes, Option<Bytes>)>,
}

impl WriteBatch {
    /// Sets a key. Keys are 1..=65,535 bytes.
    pub fn put(&mut self, keyspace: Keyspace, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.operations.push((keyspace, key.into(), Some(value.into())));
    }

    /// Removes a key, if it exists.
    pub fn delete(&mut self, keyspace: Keyspace, key: impl Into<Bytes>) {
        self.operations.push((keyspace, key.into(), None));
    }

    /// Returns the total size of the keys and values.
    pub fn bytes(&self) -> u64 {
        let sizes =
            self.operations.iter().map(|(_, key, value)| key.len() + value.as_ref().map_or(0, Bytes::len));
        sizes.sum::<usize>() as u64
    }

    /// Returns the number of puts and of deletes.
    pub(crate) fn count(&self) -> (u64, u64) {
        let puts = self.operations.iter().filter(|(_, _, value)| value.is_some()).count();
        (puts as u64, (self.operations.len() - puts) as u64)
    }

    /// Validates the sizes of keys and values. Every store calls this before it writes anything.
    ///
    /// # Errors
    /// [`Error::TooLarge`] for the first empty key, or the first key or value over the limit.
    pub(crate) fn validate(&self) -> Result<()> {
        for (_, key, value) in &self.operations {
            if key.is_empty() || key.len() > MAX_KEY_BYTES {
                let what = if key.is_empty() { "an empty key" } else { "a key" };
                return Err(Error::TooLarge { what, found: key.len() as u64, limit: MAX_KEY_BYTES as u64 });
            }
            let length = value.as_ref().map_or(0, Bytes::len);
            if length > MAX_VALUE_BYTES {
                return Err(Error::TooLarge {
                    what: "a value",
                    found: length as u64,
                    limit: MAX_VALUE_BYTES as u64,
                });
            }
        }
        Ok(())
    }
}
