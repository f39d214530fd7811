//! Detects that a node is running on an earlier copy of its data directory, and recovers its replicas safely.
//!
//! A directory has a *generation*, which advances while the node writes. Nodes report their generations to
//! each other and store them. If a peer reports a generation that the directory never had, the node was
//! restored. It has lost votes, log entries and deletions that the others rely on, so its replicas must
//! rejoin their groups before they count again. Two nodes accept no replication messages from each other
//! until they have compared generations.
//!
//! If no reachable node knows a later generation, the restored node can help to form a majority that lacks acknowledged
//! writes. The history of the group then forks. A replica that holds the other branch detects this when it returns
//! (`raft/repair/fork.rs`), and is rebuilt. See `docs/internals/formats/volume.md` for the file and the messages.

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
