//! Adds empty nodes that are configured to join automatically (`cluster.auto_join`).

use std::sync::Arc;
use std::time::Duration;

use odgm_shard_server::cluster::{formats, moves};
use odgm_transport::uptime;

use crate::admin::handles::Admin;
use crate::admin::replica_survey::ReplicaSurvey;
use crate::peers::messages::hello_all;

const INTERVAL: Duration = Duration::from_secs(1);

/// Polls for such nodes while this node serves the system shard, until the node stops.
pub(crate) async fn follow(admin: Arc<Admin>) {
    while admin.member.stop.run_until_cancelled(uptime::pause(INTERVAL)).await.is_some() {
        admin.member.stop.run_until_cancelled(add_waiting_nodes(&admin)).await;
    }
}

async fn add_waiting_nodes(admin: &Admin) {
    let Some(system) = admin.member.system().filter(|system| system.serves()) else { return };
    let map = system.map().borrow().clone();
    let is_member = |node: u64| map.nodes.keys().any(|member| member.0 == node);
    if map.counters.is_none() || admin.member.links.peers().keys().all(|peer| is_member(peer.0)) {
        return;
    }
    for hello in hello_all(&admin.member.links).await {
        // A node with the name of a member may be its replacement, which is for an operator to decide.
        if !hello.auto_join || is_member(hello.node.0) || map.node_named(&hello.name).is_some() {
            continue;
        }
        let survey = ReplicaSurvey::take(admin).await;
        let added = system.change(|map| {
            formats::check_new_member(map, &hello.name, &hello.program)?;
            let limits = survey.placement_limits();
            Ok((moves::add_node(map, hello.node, &hello.name, &hello.zone, &limits)?, ()))
        });
        match added.await {
            Ok(()) => tracing::info!(node = hello.name, "added node automatically"),
            Err(error) => {
                tracing::warn!(node = hello.name, %error, "failed to add node automatically; retrying")
            }
        }
    }
}
