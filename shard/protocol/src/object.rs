//! The object model: validated names, and values.

pub mod id;
mod partitioner;
pub mod value;

pub use id::{
    CollectionName, EntryName, GroupId, NodeId, ObjectId, ObjectKey, Partition, ReplicaId, partition_of,
};
pub use partitioner::Partitioner;
pub use value::Value;
