//! The object model: validated names, and values.

mod decode;
pub mod id;
mod partitioner;
pub mod value;

pub use decode::sharing_payloads;
pub use id::{
    CollectionName, EntryName, GroupId, NodeId, ObjectId, ObjectKey, Partition, ReplicaId, partition_of,
};
pub use partitioner::Partitioner;
pub use value::Value;
