//! What a mirror copies, and how it treats the target.

use odgm_shard_protocol::object::CollectionName;

/// The options of a mirror.
#[derive(Debug)]
pub struct Options {
    /// The collection of the source cluster.
    pub collection: CollectionName,
    /// The collection of the target cluster.
    pub target: CollectionName,
    /// The collection of the target cluster that stores the positions and locks of mirrors.
    pub positions: CollectionName,
    /// The prefix of the ids, which must have passed [`id_prefix`](crate::id_prefix). By default all objects.
    pub objects: Option<String>,
    /// Whether the target keeps what is deleted or expires in the source.
    pub keep_deleted: bool,
    /// Whether to replace whatever the target holds at the start.
    pub overwrite: bool,
    /// Whether to make the target read-only for other clients.
    pub standby: bool,
}
