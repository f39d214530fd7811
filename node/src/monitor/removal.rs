//! The end of a node that was removed from its cluster or replaced: it runs until no group needs it, also after a
//! restart.
//!
//! Its replicas stop like all replicas that the records do not want here. But the system shard has released this node
//! too and sends it no changes, so it asks for the records.

use std::sync::atomic::Ordering;
use std::time::Duration;

use odgm_transport::link::PeerId;

use crate::context::NodeContext;
use crate::membership::installation;
use crate::membership::system::{SYSTEM_GROUP, SystemShard};
use crate::messages::{Hello, NodeReply, NodeRequest, ask, hello_all};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Completes when this node was removed and no group needs it. Returns the name of the node that says so.
pub(crate) async fn removed_and_unused(context: &NodeContext) -> String {
    let (mut told, mut is_noted) = (String::new(), false);
    loop {
        if let Some(system) = context.system() {
            // All are asked, even if this node knows a leader: it may have heard of it in the answer to a vote, and not be a
            // member all the same.
            let others = if system.serves() { Vec::new() } else { hello_all(&context.links).await };
            if !is_noted && (system.serves() || others.iter().any(|other| other.you_are_member)) {
                note_installation(context).await;
                is_noted = true;
            }
            if let Some(leader) = others.into_iter().find(|other| other.you_were_replaced) {
                context.was_removed.store(true, Ordering::Relaxed);
                let Err(reason) = check_unused(context, &system, &leader).await else { return leader.name };
                if reason != told {
                    tracing::warn!(reason, "this node was removed from its cluster, and goes on for now");
                    told = reason;
                }
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Why a node ends that was removed, says `name`. One that came back after its removal begins anew at the next start, when it
/// may join by itself. One that was removed while it ran does not: who removes a node does not want it back at once.
pub(crate) fn last_words(context: &NodeContext, name: &str) -> String {
    let (stores, config) = (&context.stores, &context.config);
    if config.cluster.auto_join && installation::is_new(&stores.dir, &config.node.installation) {
        return match installation::begin_anew_later(&stores.disk, &stores.dir) {
            Ok(()) => format!("this node was removed, says {name}: at the next start it joins as a new one"),
            Err(error) => format!("this node was removed, says {name}, and can't begin anew: {error:#}"),
        };
    }
    format!("this node is no member any more, says {name}: start it empty to use it again")
}

async fn note_installation(context: &NodeContext) {
    let (stores, installation) = (context.stores.clone(), context.config.node.installation.clone());
    let note = move || installation::note(&stores.disk, &stores.dir, &installation);
    if let Ok(Err(error)) = tokio::task::spawn_blocking(note).await {
        tracing::warn!(%error, "the installation was not noted: if this node is removed, it may join again by itself");
    }
}

/// # Errors
/// What still needs this node, in words.
async fn check_unused(context: &NodeContext, system: &SystemShard, leader: &Hello) -> Result<(), String> {
    let leader = PeerId(leader.node.0);
    match ask(&context.links, leader, &NodeRequest::Records).await? {
        NodeReply::Records(map) => system.update(*map),
        other => return Err(format!("the cluster's records were not told: {other:?}")),
    }
    let left = context.shards.count();
    if left > 0 || context.shards.reconciled() < system.map().borrow().revision {
        return Err(format!("{left} replicas here have not moved yet"));
    }
    let without = NodeRequest::IsRemoved { group: SYSTEM_GROUP, replica: system.raft.replica() };
    match ask(&context.links, leader, &without).await? {
        NodeReply::Done => Ok(()),
        _ => Err("its vote on the cluster's records has not moved yet".to_owned()),
    }
}
