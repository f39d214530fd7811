//! What a node decides about its replicas: transfers of leadership, changes of voters, the reaction to a stalled
//! disk, and repairs.
//!
//! The decisions are pure functions. Their drivers are generic over the [`Runtime`](crate::runtime::Runtime) and
//! reach the rest of the node through [`Host`], so a node and the simulation run the same code.

mod answer;
mod condition;
mod divergent;
mod host;
mod incomplete;
mod memory_ids;
mod messages;
mod probe;
mod reach;
mod reconfigure;
mod refill;
mod repair;
mod restore;
mod round_trips;
mod supervisor;
mod transfer;
mod watch;

pub use condition::Condition;
pub use host::{Assigned, Disposal, Host, Readable, ReplicaFiles};
pub use incomplete::WAIT_FOR_OTHERS;
pub use messages::Request;
pub use reconfigure::reconfigure;
pub use supervisor::{Claim, Supervisor};
pub use transfer::{STOPPING, successors, transfer};

pub use crate::liveness::NODE_MESSAGE;
