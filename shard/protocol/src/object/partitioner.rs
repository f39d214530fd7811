//! Which part of an object's id selects its partition.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::id::{ObjectId, Partition, owner_of};

/// The `hash` of `@meta`, which the separator follows.
const HASH_BEFORE: &str = "crc32-before-";

/// The `partition_by` of a collection: a separator, before whose first occurrence an id is hashed. The default
/// hashes whole ids.
///
/// ```
/// # use odgm_shard_protocol::object::{ObjectId, Partition, Partitioner};
/// let by_owner = Partitioner::try_from(":".to_owned()).unwrap();
/// for id in ["alice", "alice:job7", "alice:a:b"] {
///     assert_eq!(by_owner.partition(&ObjectId::parse(id).unwrap(), 4), Partition(3));
/// }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Partitioner(Option<char>);

impl Partitioner {
    /// Returns whether whole ids are hashed, as earlier versions assume.
    pub fn is_default(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the partition that owns an object.
    pub fn partition(self, object: &ObjectId, partitions: u32) -> Partition {
        self.owner(object.as_str(), partitions)
    }

    pub(crate) fn owner(self, chunk: &str, partitions: u32) -> Partition {
        let split = self.0.and_then(|separator| chunk.split_once(separator));
        owner_of(split.map_or(chunk, |(group, _)| group), partitions)
    }

    /// Returns the `hash` that `@meta` reports.
    pub fn hash(self) -> String {
        self.0.map_or_else(|| "crc32".to_owned(), |separator| format!("{HASH_BEFORE}{separator}"))
    }

    /// The inverse of [`Partitioner::hash`].
    pub fn of_hash(hash: &str) -> Self {
        Partitioner(hash.strip_prefix(HASH_BEFORE).and_then(|separator| separator.parse().ok()))
    }
}

impl TryFrom<String> for Partitioner {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let separator =
            text.parse().ok().filter(|it: &char| it.is_ascii_punctuation() && !"/*$?#".contains(*it));
        if separator.is_none() && !text.is_empty() {
            return Err("partition_by must be one ASCII punctuation character other than / * $ ? #");
        }
        Ok(Partitioner(separator))
    }
}

impl From<Partitioner> for String {
    fn from(partitioner: Partitioner) -> String {
        partitioner.to_string()
    }
}

impl fmt::Display for Partitioner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.map_or(Ok(()), |separator| separator.fmt(f))
    }
}
