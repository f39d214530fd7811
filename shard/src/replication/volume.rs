//! Detects that a node runs on an earlier copy of its data directory, and brings its replicas back safely.
//!
//! A directory has a *generation*, which advances while the node writes. Nodes report their generations to each other
//! and store them. A node that is told of a generation that its directory never had was restored. It has forgotten votes,
//! log entries and deletions that the others rely on, so its replicas must rejoin their groups before they count again.
//! Two nodes accept no replication message from each other until they have compared their generations.
//!
//! If no reachable node knows a later generation, the restored node can help to form a majority that lacks acknowledged
//! writes. The history of the group then forks. A replica that holds the other branch detects this when it returns
//! (`raft/fork.rs`), and is rebuilt. See `docs/formats/volume.md` for the file and the messages.

mod comparison;
mod generation;
mod guard;
mod ledger;
mod message;
mod rejoin;

pub use comparison::VolumeHost;
pub use guard::VolumeGuard;
pub use ledger::{Incident, RecoveryState};
pub use message::VOLUME_MESSAGE;
pub use rejoin::Salvage;
