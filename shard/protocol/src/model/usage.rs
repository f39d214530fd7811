//! The usage of a partition, and its share of the quotas.

use serde::{Deserialize, Serialize};

/// Bytes charged per key in addition to its names and value; roughly the overhead of its record.
pub const KEY_OVERHEAD_BYTES: u64 = 16;

/// The usage of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Usage {
    /// Number of objects.
    pub objects: u64,
    /// Number of keys that have a value: the objects' own values and their entries.
    pub keys: u64,
    /// Total over all keys of the object id, entry name, payload, encoding, attachment and
    /// [`KEY_OVERHEAD_BYTES`]. The entries of a deleted object count until they are removed.
    pub bytes: u64,
}

/// The part of [`Usage`] that quotas limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Held {
    /// Number of objects.
    pub objects: u64,
    /// Bytes of keys and values.
    pub bytes: u64,
}

/// One partition's share of the quotas of its collection; `None` is unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Share {
    /// Maximum number of objects.
    pub objects: Option<u64>,
    /// Maximum number of bytes, counted as in [`Usage::bytes`].
    pub bytes: Option<u64>,
}

/// A resource that a quota limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resource {
    /// `limits.objects`.
    Objects,
    /// `limits.bytes`.
    Bytes,
}

/// A share that a command would exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exceeded {
    /// The limited resource.
    pub resource: Resource,
    /// The partition's share of the quota.
    pub share: u64,
    /// The partition's usage before the command.
    pub used: u64,
}

impl Share {
    /// Returns the share that a change in usage exceeds, if any. A partition that is over its share may still
    /// shrink or stay the same size.
    pub fn exceeded(&self, before: Usage, after: Usage) -> Option<Exceeded> {
        let check = |resource, share: Option<u64>, used: u64, wanted: u64| {
            share.filter(|share| wanted > used.max(*share)).map(|share| Exceeded { resource, share, used })
        };
        check(Resource::Objects, self.objects, before.objects, after.objects)
            .or_else(|| check(Resource::Bytes, self.bytes, before.bytes, after.bytes))
    }
}
