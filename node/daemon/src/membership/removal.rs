//! Shutdown of a node that was removed from its cluster or replaced. The node runs until no group needs it,
//! even across a restart.
//!
//! Its replicas stop like any replica that the records no longer assign to a node. However, the system shard
//! has also released this node and sends it no changes, so the node polls for the records.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use odgm_transport::link::PeerId;
use odgm_transport::uptime;

use crate::directory::installation;
use crate::directory::stores::Stores;
use crate::member::system::{SYSTEM_GROUP, SystemShard};
use crate::member::{Failure, Member};
use crate::peers::messages::{Hello, NodeReply, NodeRequest, hello_all};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Stops the node when it has been removed from its cluster and is no longer needed.
pub(crate) async fn watch(member: Arc<Member>, stores: Arc<Stores>) {
    if let Some(name) = member.stop.run_until_cancelled(removed_and_unused(&member, &stores)).await {
        member.fail(Failure::Identity(exit_reason(&member, &stores, &name)));
    }
}

/// Completes when this node has been removed and no group needs it. Returns the name of the node that
/// reported the removal.
async fn removed_and_unused(member: &Member, stores: &Arc<Stores>) -> String {
    let (mut told, mut is_noted) = (String::new(), false);
    loop {
        if let Some(system) = member.system() {
            // Query all nodes even if a leader is known: this node may have learned of the leader from a vote
            // response without being a member.
            let others = if system.serves() { Vec::new() } else { hello_all(&member.links).await };
            if !is_noted && (system.serves() || others.iter().any(|other| other.you_are_member)) {
                note_installation(member, stores).await;
                is_noted = true;
            }
            if let Some(leader) = others.into_iter().find(|other| other.you_were_replaced) {
                member.was_removed.store(true, Ordering::Relaxed);
                let Err(reason) = check_unused(member, &system, &leader).await else { return leader.name };
                if reason != told {
                    tracing::warn!(
                        reason,
                        "this node was removed from its cluster; it keeps running while it is needed"
                    );
                    told = reason;
                }
            }
        }
        uptime::pause(CHECK_INTERVAL).await;
    }
}

/// Returns the exit reason of a node whose removal was reported by `name`. A node that was reinstalled after
/// its removal starts as a new node next time, if it may join automatically. A node that was removed while
/// running does not, because the operator would not want it to rejoin immediately.
fn exit_reason(member: &Member, stores: &Arc<Stores>, name: &str) -> String {
    let config = &member.config;
    if config.cluster.auto_join && installation::is_new(&stores.dir, &config.node.installation) {
        return match installation::schedule_reset(&stores.disk, &stores.dir) {
            Ok(()) => format!(
                "this node was removed (reported by {name}): it will join as a new node at the next start"
            ),
            Err(error) => {
                format!("this node was removed (reported by {name}) and failed to reset itself: {error:#}")
            }
        };
    }
    format!(
        "this node is no longer a cluster member (reported by {name}): start it with an empty data directory to use it again"
    )
}

async fn note_installation(member: &Member, stores: &Arc<Stores>) {
    let (stores, installation) = (stores.clone(), member.config.node.installation.clone());
    let note = move || installation::note(&stores.disk, &stores.dir, &installation);
    if let Ok(Err(error)) = tokio::task::spawn_blocking(note).await {
        tracing::warn!(%error, "failed to record the installation; if this node is removed, it may rejoin automatically");
    }
}

/// # Errors
/// Describes what still needs this node.
async fn check_unused(member: &Member, system: &SystemShard, leader: &Hello) -> Result<(), String> {
    let leader = PeerId(leader.node.0);
    match member.links.ask(leader, &NodeRequest::Records).await {
        Ok(NodeReply::Records(map)) => system.update(*map),
        other => return Err(format!("failed to fetch the cluster records: {other:?}")),
    }
    let left = member.shards.count();
    if left > 0 || member.shards.reconciled() < system.map().borrow().revision {
        return Err(format!("{left} local replicas have not moved yet"));
    }
    let without = NodeRequest::IsRemoved { group: SYSTEM_GROUP, replica: system.raft.replica() };
    match member.links.ask(leader, &without).await {
        Ok(NodeReply::Done) => Ok(()),
        _ => Err("this node's vote in the system shard has not moved yet".to_owned()),
    }
}
