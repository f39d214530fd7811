//! The earlier collections from which a collection has its data.

use serde::{Deserialize, Serialize};

use crate::object::{ObjectId, Partitioner};

/// The source of a promoted standby, the collection in a restored backup, or the same collection before it lost writes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Ancestor {
    /// Its origin.
    pub origin: String,
    /// Its incarnation.
    pub incarnation: String,
    /// The hash function of its partitions.
    pub hash: String,
    /// For each of its partitions, a revision up to which all changes were inherited. Empty after a loss of writes,
    /// in which the remaining keys keep their commit times.
    pub revisions: Vec<u64>,
}

impl Ancestor {
    /// Number of ancestors that a collection remembers.
    pub const REMEMBERED: usize = 4;

    /// Returns the revision of the partition that had an object.
    pub fn revision_of(&self, object: &ObjectId) -> Option<u64> {
        let partitions = u32::try_from(self.revisions.len()).ok().filter(|count| *count > 0)?;
        self.revisions.get(Partitioner::of_hash(&self.hash).partition(object, partitions).0 as usize).copied()
    }
}
