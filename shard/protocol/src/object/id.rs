//! Identifiers: validated at the boundary and trusted afterwards.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// An invalid name, with a user-facing explanation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} {name:?} {reason}")]
pub struct NameError {
    /// The kind of name.
    pub what: &'static str,
    /// The name as given.
    pub name: String,
    /// The rule that the name violates.
    pub reason: &'static str,
}

fn chunk(what: &'static str, name: &str) -> Result<Arc<str>, NameError> {
    let refuse = |reason| Err(NameError { what, name: name.chars().take(64).collect(), reason });
    if name.is_empty() || name.len() > 255 {
        return refuse("must have 1 to 255 bytes");
    }
    if name.starts_with('@') {
        return refuse("must not begin with @");
    }
    let is_refused = |b: u8| matches!(b, b'/' | b'*' | b'$' | b'?' | b'#') || b.is_ascii_control();
    if name.bytes().any(is_refused) || (!name.is_ascii() && name.chars().any(char::is_control)) {
        return refuse("must not contain / * $ ? # or control characters");
    }
    Ok(Arc::from(name))
}

macro_rules! chunk_name {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
        pub struct $name(#[serde(deserialize_with = "super::decode::name")] Arc<str>);

        impl $name {
            /// Parses 1..=255 bytes of UTF-8 that fit one zenoh chunk.
            ///
            /// # Errors
            /// Returns an error that describes the violated rule.
            pub fn parse(name: &str) -> Result<Self, NameError> {
                chunk($what, name).map(Self)
            }

            /// Returns the name as a string.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

chunk_name!(
    /// The id of an object. Case is preserved.
    ObjectId,
    "object id"
);
chunk_name!(
    /// The name of an entry of an object. Case is preserved.
    EntryName,
    "entry name"
);

/// The name of a collection: `[a-z0-9][a-z0-9_-]{0,62}`. `@system` is reserved for the system shard.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CollectionName(Arc<str>);

impl CollectionName {
    /// Parses a user's collection name.
    ///
    /// # Errors
    /// Returns an error that describes the violated rule.
    pub fn parse(name: &str) -> Result<Self, NameError> {
        let mut bytes = name.bytes();
        let first = bytes.next().is_some_and(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
        let rest = bytes.all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_' || b == b'-');
        if first && rest && name.len() <= 63 {
            return Ok(Self(Arc::from(name)));
        }
        Err(NameError {
            what: "collection name",
            name: name.chars().take(64).collect(),
            reason: "must match [a-z0-9][a-z0-9_-]{0,62}",
        })
    }

    /// Returns the name of the system shard's collection.
    pub fn system() -> Self {
        Self(Arc::from("@system"))
    }

    /// Returns the name as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for CollectionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A partition of a collection, 0-based.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Partition(pub u32);

/// A key: an object's own value, or one of its entries.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectKey {
    /// The object.
    pub object: ObjectId,
    /// The entry; `None` is the object's own value.
    pub entry: Option<EntryName>,
}

impl std::str::FromStr for ObjectKey {
    type Err = NameError;

    /// Parses `object` or `object/entry`.
    fn from_str(text: &str) -> Result<Self, NameError> {
        let (object, entry) = match text.split_once('/') {
            Some((object, entry)) => (object, Some(entry)),
            None => (text, None),
        };
        let entry = entry.map(EntryName::parse).transpose()?;
        Ok(ObjectKey { object: ObjectId::parse(object)?, entry })
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.object.fmt(f)?;
        self.entry.as_ref().map_or(Ok(()), |entry| write!(f, "/{entry}"))
    }
}

/// A node id: random, stored with the node's data, never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct NodeId(pub u64);

/// The id of a replica within its consensus group. Assigned by the system shard, and new after every rebuild,
/// so that a lost vote cannot be cast twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct ReplicaId(pub u64);

/// The id of a shard's consensus group, the same on every node that holds a replica. Assigned by the system
/// shard and never reused; 0 is the system shard itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct GroupId(pub u64);

impl GroupId {
    /// The group of the system shard.
    pub const SYSTEM: GroupId = GroupId(0);
}

/// Returns the partition that owns an object: CRC-32 (IEEE) of the id's bytes, modulo the partition count.
/// A collection with `partition_by` needs its [`Partitioner`](super::Partitioner) instead.
///
/// ```
/// # use odgm_shard_protocol::object::{ObjectId, Partition, partition_of};
/// let alice = ObjectId::parse("alice").unwrap();
/// assert_eq!(partition_of(&alice, 4), Partition(3));
/// ```
pub fn partition_of(object: &ObjectId, partitions: u32) -> Partition {
    owner_of(object.as_str(), partitions)
}

/// Returns the partition responsible for an object chunk, whether or not the chunk is a valid id.
pub(crate) fn owner_of(chunk: &str, partitions: u32) -> Partition {
    Partition(crc32fast::hash(chunk.as_bytes()) % partitions.max(1))
}

macro_rules! decimal {
    ($($name:ident)*) => { $(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )* };
}
decimal!(NodeId ReplicaId GroupId Partition);
