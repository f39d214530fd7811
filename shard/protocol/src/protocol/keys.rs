//! Key expressions under ROOT: every key that this crate builds or parses.
//!
//! | plane | key |
//! |---|---|
//! | data | `ROOT/{collection}/{partition}/{object}[/{entry}]` |
//! | commands | `ROOT/@cmd/{collection}/{partition}[/{object}[/{entry}]]` |
//! | near | `ROOT/@near/{collection}/{partition}/{object}[/{entry}]` |
//! | events | `ROOT/@ev/{collection}/{partition}/{object}[/{entry}]` |
//! | history, for advanced subscribers | `ROOT/@ev/{collection}/{partition}/**/@adv/pub/{clock}/uhlc/_` |
//!
//! A queried key is parsed relative to the shard that received it: its chunks are matched against the shard's
//! prefix, and the remainder selects objects and entries.

use std::fmt::Write as _;

use odgm_transport::{KeyExpr, canonize, wire};

use super::parameters::shown;
use super::refusal::{Code, Refusal};
use super::wildcards::{advance, is_wild};
use crate::model::Selection;
use crate::object::{CollectionName, EntryName, ObjectId, ObjectKey, Partition, Partitioner};

/// Initial buffer capacity; most keys are shorter.
const KEY_BYTES: usize = 128;
/// Upper bound on the part of a key after the root: names of 63, 255 and 255 bytes, numbers, and the
/// zenoh-ext suffix.
const MAX_SUFFIX_BYTES: usize = 1024;

/// The purpose of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Plane {
    /// Reads and unacknowledged writes.
    Data,
    /// Acknowledged commands.
    Command,
    /// Reads from the nearest replica.
    Near,
    /// Committed changes.
    Event,
}

impl Plane {
    /// Returns the chunk that selects this plane; the data plane has none.
    pub fn chunk(self) -> Option<&'static str> {
        match self {
            Plane::Data => None,
            Plane::Command => Some("@cmd"),
            Plane::Near => Some("@near"),
            Plane::Event => Some("@ev"),
        }
    }

    /// Returns the name used in metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            Plane::Data => "data",
            Plane::Command => "cmd",
            Plane::Near => "near",
            Plane::Event => "ev",
        }
    }
}

/// A shard as addressed by keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardAddress {
    /// The collection.
    pub collection: CollectionName,
    /// The partition.
    pub partition: Partition,
    /// The number of partitions in the collection.
    pub partitions: u32,
}

/// The target of a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataQuery {
    /// One key, which this shard owns.
    Concrete(ObjectKey),
    /// All matching keys.
    Wildcard(Selection),
}

/// The target of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandTarget {
    /// One key, which this shard owns.
    Key(ObjectKey),
    /// The whole partition, for a transaction.
    Partition,
}

/// The partition chunk of a key being built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PartitionChunk {
    /// A specific partition.
    Concrete(Partition),
    /// `*`: the partition that owns the object replies.
    Any,
}

impl From<Partition> for PartitionChunk {
    fn from(partition: Partition) -> Self {
        PartitionChunk::Concrete(partition)
    }
}

impl std::fmt::Display for PartitionChunk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            PartitionChunk::Concrete(partition) => partition.fmt(f),
            PartitionChunk::Any => f.write_str("*"),
        }
    }
}

/// Builds and parses the keys under one root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keys {
    root: String,
    partitioner: Partitioner,
}

impl Keys {
    /// Maximum root length for which every key fits zenoh's limit.
    pub const MAX_ROOT_BYTES: usize = wire::KEY_BYTES - MAX_SUFFIX_BYTES;

    /// Creates the key builder for a root of one or more concrete chunks.
    ///
    /// # Errors
    /// `INVALID_KEY` if the root is not a concrete key or is too long.
    pub fn new(root: &str) -> Result<Self, Refusal> {
        if root.len() > Self::MAX_ROOT_BYTES {
            let (found, limit) = (root.len(), Self::MAX_ROOT_BYTES);
            return Err(Refusal::key(format!("the root has {found} bytes, the limit is {limit}")));
        }
        let wild = root.contains(['*', '$']);
        match KeyExpr::try_from(root) {
            Ok(_) if !wild => Ok(Keys { root: root.to_owned(), partitioner: Partitioner::default() }),
            _ => {
                Err(Refusal::key(format!("root {} must be chunks joined by /, without * $ ? #", shown(root))))
            }
        }
    }

    /// Returns a parser for the keys of a collection with `partition_by`.
    #[must_use]
    pub fn partitioned_by(self, partitioner: Partitioner) -> Self {
        Keys { partitioner, ..self }
    }

    /// Returns how the parser assigns objects to partitions.
    pub fn partitioner(&self) -> Partitioner {
        self.partitioner
    }

    /// Refuses a pattern for one object of another partition. A client that ignores `partition_by` would take the
    /// empty result for the truth.
    pub(super) fn check_owner(&self, selection: &Selection, shard: &ShardAddress) -> Result<(), Refusal> {
        match selection.object().filter(|_| !self.partitioner.is_default()) {
            Some(object) => owned_key(&[object], shard, self.partitioner, true).map(drop),
            None => Ok(()),
        }
    }

    /// Returns the root.
    pub fn root(&self) -> &str {
        &self.root
    }

    /// Returns the key of an object or entry.
    pub fn object(
        &self,
        plane: Plane,
        collection: &CollectionName,
        partition: impl Into<PartitionChunk>,
        key: &ObjectKey,
    ) -> KeyExpr<'static> {
        let mut text = self.head(plane, collection, partition.into());
        text.push('/');
        text.push_str(key.object.as_str());
        if let Some(entry) = &key.entry {
            text.push('/');
            text.push_str(entry.as_str());
        }
        checked(text)
    }

    /// Returns the key expression for a path of object and entry chunks within a partition, such as
    /// `alice/**`.
    ///
    /// # Errors
    /// `INVALID_KEY` if the path has an invalid chunk or is too long.
    pub fn matching(
        &self,
        plane: Plane,
        collection: &CollectionName,
        partition: impl Into<PartitionChunk>,
        path: &str,
    ) -> Result<KeyExpr<'static>, Refusal> {
        let text = format!("{}/{path}", self.head(plane, collection, partition.into()));
        let key = canonize(text);
        check_length(key.map_err(|_| Refusal::key(format!("{} is not a valid key expression", shown(path))))?)
    }

    /// Returns the key of a partition, to which transactions are sent.
    pub fn partition(
        &self,
        plane: Plane,
        collection: &CollectionName,
        partition: Partition,
    ) -> KeyExpr<'static> {
        checked(self.head(plane, collection, partition.into()))
    }

    /// Returns the key that addresses every partition of a collection, but none of its objects.
    pub fn all_partitions(&self, plane: Plane, collection: &CollectionName) -> KeyExpr<'static> {
        checked(self.head(plane, collection, PartitionChunk::Any))
    }

    /// Returns the key expression that a shard's server declares on a plane. It matches all keys of the
    /// shard, including the partition's own key.
    pub fn shard(&self, plane: Plane, collection: &CollectionName, partition: Partition) -> KeyExpr<'static> {
        checked(format!("{}/**", self.head(plane, collection, partition.into())))
    }

    /// Returns the key expression that matches the keys of all shards of a collection on a plane.
    pub fn partitions(&self, plane: Plane, collection: &CollectionName) -> KeyExpr<'static> {
        checked(format!("{}/**", self.head(plane, collection, PartitionChunk::Any)))
    }

    /// Returns the key at which zenoh-ext's advanced subscribers query the history of a shard whose commits
    /// are stamped by `clock`.
    pub fn cache(
        &self,
        collection: &CollectionName,
        partition: Partition,
        clock: [u8; 16],
    ) -> KeyExpr<'static> {
        let head = self.head(Plane::Event, collection, partition.into());
        checked(format!("{head}/**/@adv/pub/{:x}/uhlc/_", u128::from_le_bytes(clock)))
    }

    /// Returns the key under which any node describes a collection.
    pub fn meta(&self, collection: &CollectionName) -> KeyExpr<'static> {
        checked(format!("{}/@meta/{collection}", self.root))
    }

    /// Returns the key that a client queries to learn its roles.
    pub fn roles(&self) -> KeyExpr<'static> {
        checked(format!("{}/@access/*", self.root))
    }

    /// Returns the reply key for one role, or `None` if the name is not a valid chunk.
    pub fn role(&self, name: &str) -> Option<KeyExpr<'static>> {
        KeyExpr::try_from(format!("{}/@access/role-{name}", self.root)).ok()
    }

    /// Extracts the role name from such a reply key.
    pub fn parse_role<'a>(&self, key: &'a str) -> Option<&'a str> {
        key.strip_prefix(self.root.as_str())?.strip_prefix("/@access/role-")
    }

    /// Returns the key of the reply that follows the last role.
    pub fn end_of_roles(&self) -> KeyExpr<'static> {
        checked(format!("{}/@access/end", self.root))
    }

    /// Returns the key of an administrative resource, such as `["shards", "users", "3"]`.
    ///
    /// # Errors
    /// `INVALID_KEY` if a chunk is invalid.
    pub fn admin(&self, path: &[&str]) -> Result<KeyExpr<'static>, Refusal> {
        let text = format!("{}/@admin/{}", self.root, path.join("/"));
        let key = KeyExpr::try_from(text);
        check_length(key.map_err(|_| Refusal::key(format!("{} is not a valid key", shown(&path.join("/")))))?)
    }

    /// Returns the liveliness token key of a node.
    ///
    /// # Errors
    /// `INVALID_KEY` if the name is not a valid chunk.
    pub fn live_node(&self, name: &str) -> Result<KeyExpr<'static>, Refusal> {
        let text = format!("{}/@live/node/{name}", self.root);
        KeyExpr::try_from(text)
            .map_err(|_| Refusal::key(format!("node name {} is not a valid key chunk", shown(name))))
    }

    /// Returns the key of the liveliness token that shows that a partition is being served.
    pub fn live_shard(&self, collection: &CollectionName, partition: Partition) -> KeyExpr<'static> {
        checked(format!("{}/@live/shard/{collection}/{partition}", self.root))
    }

    /// Returns the common prefix of a partition's keys. Events are created at rates of 100,000s per second,
    /// so the string is preallocated to fit most keys.
    fn head(&self, plane: Plane, collection: &CollectionName, partition: PartitionChunk) -> String {
        let mut text = String::with_capacity(KEY_BYTES);
        text.push_str(&self.root);
        for chunk in plane.chunk().into_iter().chain([collection.as_str()]) {
            text.push('/');
            text.push_str(chunk);
        }
        write!(text, "/{partition}").expect("writing to a string cannot fail");
        text
    }

    /// Parses the key of a reply or event into collection, partition and object key.
    pub fn parse(&self, plane: Plane, key: &str) -> Option<(CollectionName, Partition, ObjectKey)> {
        let mut rest = key.strip_prefix(self.root.as_str())?.strip_prefix('/')?;
        if let Some(chunk) = plane.chunk() {
            rest = rest.strip_prefix(chunk)?.strip_prefix('/')?;
        }
        let mut chunks = rest.split('/');
        let collection = CollectionName::parse(chunks.next()?).ok()?;
        let partition = parse_partition(chunks.next()?)?;
        let object = ObjectId::parse(chunks.next()?).ok()?;
        let entry = chunks.next().map(EntryName::parse).transpose().ok()?;
        chunks.next().is_none().then_some((collection, partition, ObjectKey { object, entry }))
    }

    /// Resolves the target of a read on the data, near or event plane for the shard that received it. Returns
    /// `None` if a concrete key belongs to another partition; this shard must then not reply.
    ///
    /// # Errors
    /// `INVALID_KEY`; `WRONG_PARTITION` if the key names this partition but another partition owns the
    /// object.
    pub fn data_query(
        &self,
        plane: Plane,
        key: &str,
        shard: &ShardAddress,
    ) -> Result<Option<DataQuery>, Refusal> {
        let paths = self.paths(plane, key, shard);
        if let [path] = paths.as_slice()
            && !path.iter().any(|chunk| is_wild(chunk))
        {
            let names_partition = self.names_partition(plane, key, shard);
            let owned = owned_key(path, shard, self.partitioner, names_partition)?;
            return Ok(owned.map(DataQuery::Concrete));
        }
        Ok(Some(DataQuery::Wildcard(Selection::new(paths))))
    }

    /// Returns whether a key names the shard's partition by number.
    pub fn names_partition(&self, plane: Plane, key: &str, shard: &ShardAddress) -> bool {
        let root_chunks = self.root.split('/').count() + usize::from(plane.chunk().is_some());
        let mut chunks = key.split('/');
        !chunks.by_ref().take(root_chunks + 1).any(|chunk| chunk == "**")
            && chunks.next() == Some(shard.partition.to_string().as_str())
    }

    /// Resolves the target of a command, put or delete for the shard that received it. Returns `None` if
    /// another partition owns the object; this shard must then not reply.
    ///
    /// # Errors
    /// `INVALID_KEY` for wildcards other than `*` for the partition; `WRONG_PARTITION`.
    pub fn command_target(
        &self,
        plane: Plane,
        key: &str,
        shard: &ShardAddress,
    ) -> Result<Option<CommandTarget>, Refusal> {
        let head = match plane.chunk() {
            None => format!("{}/{}", self.root, shard.collection),
            Some(chunk) => format!("{}/{chunk}/{}", self.root, shard.collection),
        };
        let rest = key.strip_prefix(&head).and_then(|rest| rest.strip_prefix('/'));
        let Some(rest) = rest else {
            return Err(Refusal::key("a write must name its collection; wildcards are not allowed"));
        };
        let (partition, path) = match rest.split_once('/') {
            Some((partition, path)) => (partition, path.split('/').collect()),
            None => (rest, Vec::new()),
        };
        let names_partition = partition == shard.partition.to_string();
        if !names_partition && partition != "*" {
            return Err(Refusal::key(format!("partition {} must be a number or *", shown(partition))));
        }
        if path.iter().any(|chunk| is_wild(chunk)) {
            return Err(Refusal::key("wildcards in the object or entry of a write are not allowed"));
        }
        match path.as_slice() {
            [] if plane == Plane::Command && names_partition => Ok(Some(CommandTarget::Partition)),
            [] if plane == Plane::Command => {
                Err(Refusal::key("a transaction or claim needs a concrete partition"))
            }
            path => Ok(owned_key(path, shard, self.partitioner, names_partition)?.map(CommandTarget::Key)),
        }
    }

    /// Returns the object and entry chunks that remain after matching the key against the shard's prefix.
    /// There are several lists if a `**` can end at several positions.
    fn paths<'k>(&self, plane: Plane, key: &'k str, shard: &ShardAddress) -> Vec<Vec<&'k str>> {
        let chunks: Vec<&str> = key.split('/').collect();
        let partition = shard.partition.to_string();
        let mut head: Vec<&str> = self.root.split('/').collect();
        head.extend(plane.chunk());
        head.extend([shard.collection.as_str(), partition.as_str()]);
        // Positions in the key at which matching of the prefix can continue.
        let mut places = vec![0];
        for name in head {
            places = advance(&chunks, &places, name);
        }
        // `**` can also match nothing, but matching from the `**` itself covers that case.
        places.iter().filter_map(|place| chunks.get(*place..)).map(<[&str]>::to_vec).collect()
    }
}

/// Parses a concrete path as a key of this shard; returns `None` if another partition owns it and will reply.
fn owned_key(
    path: &[&str],
    shard: &ShardAddress,
    partitioner: Partitioner,
    names_partition: bool,
) -> Result<Option<ObjectKey>, Refusal> {
    let owner = path.first().map(|object| partitioner.owner(object, shard.partitions));
    // This also applies to invalid keys, so that only one partition sends a refusal.
    if !names_partition && owner.is_some_and(|owner| owner != shard.partition) {
        return Ok(None);
    }
    let key = parse_path(path)?;
    match owner {
        Some(owner) if owner != shard.partition => Err(wrong_partition(&key.object, owner)),
        _ => Ok(Some(key)),
    }
}

fn parse_path(path: &[&str]) -> Result<ObjectKey, Refusal> {
    let (object, entry) = match path {
        [object] => (object, None),
        [object, entry] => (object, Some(EntryName::parse(entry)?)),
        _ => {
            return Err(Refusal::key(
                "a key must be {collection}/{partition}/{object} or …/{object}/{entry}",
            ));
        }
    };
    Ok(ObjectKey { object: ObjectId::parse(object)?, entry })
}

pub(crate) fn wrong_partition(object: &ObjectId, owner: Partition) -> Refusal {
    let message = format!("object {} belongs to partition {owner}", shown(object.as_str()));
    Refusal::new(Code::WrongPartition, message).with("partition", owner.0)
}

fn parse_partition(chunk: &str) -> Option<Partition> {
    let partition = Partition(chunk.parse().ok()?);
    (partition.to_string() == chunk).then_some(partition)
}

/// Checks that a key with caller-supplied parts fits zenoh's length limit.
fn check_length(key: KeyExpr<'static>) -> Result<KeyExpr<'static>, Refusal> {
    wire::check_key(&key).map_err(|error| Refusal::key(error.to_string()))?;
    Ok(key)
}

fn checked(text: String) -> KeyExpr<'static> {
    KeyExpr::try_from(text).expect("the root, names and numbers were parsed as chunks")
}

/// Returns the id of the clock that stamps a partition's commits. It is the same on every replica and never
/// zero.
pub fn partition_clock(incarnation: [u8; 16], partition: Partition) -> [u8; 16] {
    let named = [&incarnation[..], &partition.0.to_le_bytes()].concat();
    xxhash_rust::xxh3::xxh3_128(&named).max(1).to_le_bytes()
}
