//! Shard placement: the records stored in the system shard, and the pure rules that operate on them.
//!
//! Everything here is a pure function: no I/O, clock or randomness. The node reads the records through
//! [`map::ClusterMap`], changes them with the transactions of [`transaction`], and reconciles its shards with
//! them using [`membership`].

pub mod answers;
pub mod apply;
pub mod backup;
pub mod balance;
pub mod capture;
pub mod collection;
pub mod description;
mod error;
pub mod formats;
pub mod former;
mod layout;
pub mod limits;
pub mod map;
pub mod membership;
pub mod moves;
pub mod placement;
pub mod program;
mod rearrangement;
pub mod records;
pub mod recovery;
pub mod repartition;
mod replication;
pub mod restore;
pub mod standby;
pub mod tombstones;
pub mod transaction;
pub mod votes;
pub mod zones;

pub use collection::CollectionSpec;
pub use map::ClusterMap;
pub use records::{CollectionRecord, NodeRecord, ReplicaRecord, ShardRecord};
pub use replication::Replication;
