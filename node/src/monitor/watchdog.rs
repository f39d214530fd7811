//! Stops a node that must not continue.

use std::sync::Arc;
use std::time::Duration;

use odgm_storage::composite::Status;

use super::removal;
use crate::context::{Failure, NodeContext};
use crate::membership::presence::Presence;

/// Interval between storage checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Stops the node when its storage fails, when another process runs with its node id, or when it has been
/// removed from its cluster and is no longer needed.
pub(crate) async fn watch(context: Arc<NodeContext>, mut presence: Presence) {
    let removed = removal::removed_and_unused(&context);
    tokio::pin!(removed);
    let duplicate = presence.duplicate_found();
    tokio::pin!(duplicate);
    loop {
        tokio::select! {
            () = context.stop.cancelled() => return,
            () = &mut duplicate => {
                let reason = "another process runs as this node: one of the data directories is a copy";
                return context.fail(Failure::Identity(reason.into()));
            }
            name = &mut removed => {
                return context.fail(Failure::Identity(removal::exit_reason(&context, &name)));
            }
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
        if let Some(error) = context.stores.log.poisoned() {
            return context.fail(Failure::Storage(error.to_string()));
        }
        // If the data cannot be written, the replicas have stopped. The next start resumes from the log.
        if let Status::Unhealthy { error } = context.stores.storage.health().data {
            return context.fail(Failure::Storage(error));
        }
    }
}
