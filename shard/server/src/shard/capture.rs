//! Stores the samples of captured keys, and answers gets on those keys.
//!
//! Every node with a replica subscribes, so each replica receives the samples of its partition. The serving
//! replica writes them as ordinary puts and deletes. The other replicas hold each sample until they apply its
//! change, so a replica that starts serving has exactly the samples that its predecessor did not commit. A command
//! waits for the earlier samples of its keys, so none of them is written after it.
//!
//! The serving replica also fetches the samples that it missed from the caches of advanced publishers, and withdraws a
//! value whose successor cannot be stored. Where it cannot know the order of a sample, it reports the key.
//!
//! # Life of a sample
//! receiving thread → [`CaptureRouter`] → [`CaptureInbox`] → backlog → command.

mod answering;
mod backlog;
mod delayed;
mod delete_marks;
mod deletes;
mod earlier;
mod earlier_names;
pub(super) mod inbox;
mod known;
mod overtaken;
mod probes;
mod publishers;
mod reads;
mod recovery;
mod reports;
mod rmw;
mod router;
mod sample;
mod series;
mod streamed;
mod task;
mod unordered;
mod wanted;
mod wildcard;
mod withdrawn;
mod writes;

pub use self::inbox::CaptureInbox;
pub use self::reports::UnorderedKeys;
pub use self::router::{CaptureRouter, CapturingReplica};
pub(super) use self::task::{Queries, run};
pub use self::withdrawn::Withdrawal;
