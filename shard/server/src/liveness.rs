//! Which nodes run and what they can do. Nothing here knows the replicas or waits for the disk.
//!
//! Each node sends its [`NodeStatus`] to the others in every round, and whenever it changes. The replies show which
//! connections work. A round that begins late reveals a pause of this process. Ages are counted in rounds, so that
//! such a pause is not blamed on the other nodes.

mod clocks;
mod exchange;
mod message;
mod pause;
mod stalls;
mod statuses;
mod ticks;

pub use exchange::Liveness;
pub use message::{Behind, NODE_MESSAGE, NodeStatus, decode, encode};
pub use statuses::Statuses;
