//! Stops a node that has lost its identity.

use std::sync::Arc;

use super::removal;
use crate::context::{Failure, NodeContext};
use crate::membership::presence::Presence;

/// Stops the node when another process runs with its node id, or when it has been removed from its cluster
/// and is no longer needed.
pub(crate) async fn watch(context: Arc<NodeContext>, mut presence: Presence) {
    let reason = tokio::select! {
        () = context.stop.cancelled() => return,
        () = presence.duplicate_found() => {
            "another process runs as this node: one of the data directories is a copy".to_owned()
        }
        name = removal::removed_and_unused(&context) => removal::exit_reason(&context, &name),
    };
    context.fail(Failure::Identity(reason));
}
