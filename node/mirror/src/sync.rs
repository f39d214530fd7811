//! Keeps the objects with a prefix equal in this cluster and at a site, in both directions.
//!
//! All of its state is in the local cluster. To the site, it is a client that reads and makes conditional writes.

mod attempt;
mod changes;
mod conflicts;
mod deferred;
mod files;
mod merge;
mod pair;
mod plan;
mod positions;
mod queue;
mod reconcile;
mod record;
mod rewind;
mod rounds;
mod shortened;
mod side;
mod state;
mod stored_status;
mod tenure;
mod version;

pub use self::attempt::Job;
pub use self::side::{Rules, SyncDirection, SyncSide};
