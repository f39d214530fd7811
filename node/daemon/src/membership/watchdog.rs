//! Stops a node that has lost its identity.

use std::sync::Arc;

use super::removal;
use crate::disk::stores::Stores;
use crate::member::Failure;
use crate::member::Member;
use crate::membership::presence::Presence;

/// Stops the node when another process runs with its node id, or when it has been removed from its cluster
/// and is no longer needed.
pub(crate) async fn watch(member: Arc<Member>, stores: Arc<Stores>, mut presence: Presence) {
    let reason = tokio::select! {
        () = member.stop.cancelled() => return,
        () = presence.duplicate_found() => {
            "another process runs as this node: one of the data directories is a copy".to_owned()
        }
        name = removal::removed_and_unused(&member, &stores) => removal::exit_reason(&member, &stores, &name),
    };
    member.fail(Failure::Identity(reason));
}
