//! Keeps each node's configured name, zone and program version up to date in the cluster records. The node
//! that serves the system shard queries the other nodes and writes any changes. It also fixes the replica counts
//! that a recovery left open, once enough nodes have joined.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::NodeId;
use odgm_shard_server::cluster::formats::{self, held_back_by};
use odgm_shard_server::cluster::program::Program;
use odgm_shard_server::cluster::{NodeRecord, recovery, transaction};
use odgm_shard_server::replication::ShardState;
use odgm_transport::uptime;

use crate::member::Member;
use crate::member::system::SystemShard;
use crate::membership::upgrade;
use crate::peers::messages::hello_all;

/// Interval at which the other nodes are queried.
const ASK_INTERVAL: Duration = Duration::from_secs(5);

/// Updates the records until the node stops.
pub(crate) async fn follow(member: Arc<Member>, system: Arc<SystemShard>) {
    let (node, configured) = (member.node, &member.config.node);
    let (mut map, mut status) = (system.map(), system.raft.status());
    let mut refused = BTreeSet::new();
    let mut has_warned = false;
    let mut asks = true;
    let mut waits_for = Vec::new();
    let (mut asked, mut oldest) = (BTreeSet::new(), BTreeSet::new());
    loop {
        let known = map.borrow_and_update().nodes.get(&node).map(|node| node.record.name.clone());
        if let Some(known) = known.filter(|known| *known != configured.name && !has_warned) {
            tracing::warn!(
                known,
                configured = configured.name,
                "the configured node name differs from the name in the cluster records"
            );
            has_warned = true;
        }
        if system.serves() {
            let mut nodes = vec![(node, configured.name.clone(), configured.zone.clone(), member.program())];
            // A new member is assumed to run the first version until its program is recorded, so query it
            // immediately.
            let members: BTreeSet<NodeId> = map.borrow().nodes.keys().copied().collect();
            if asks || members != asked {
                asked = members;
                let hellos = hello_all(&member.links).await.into_iter();
                nodes.extend(hellos.map(|hello| (hello.node, hello.name, hello.zone, hello.program)));
            }
            // A node that holds back the formats is recorded before one that could complete the upgrade.
            nodes.sort_by_key(|(.., program)| (program.manual.is_none(), program.formats));
            for (node, name, zone, program) in nodes {
                if program.is_unknown() {
                    oldest.insert(node);
                }
                update(&system, node, (name, zone, program), &mut refused).await;
            }
            log_format_blockers(&system, &oldest, &mut waits_for);
            upgrade::mark_records(&system).await;
            fix_replica_counts(&system).await;
        } else {
            asked.clear();
        }
        asks = tokio::select! {
            () = member.stop.cancelled() => return,
            changed = status.changed() => if changed.is_err() { return } else { false },
            changed = map.changed() => if changed.is_err() { return } else { false },
            () = uptime::pause(ASK_INTERVAL) => true,
        };
    }
}

/// Writes the details that a member reports, if they differ from the records. The member keeps its old name
/// if another node has the new one.
async fn update(
    system: &SystemShard,
    node: NodeId,
    (name, zone, program): (String, String, Program),
    refused: &mut BTreeSet<(NodeId, String)>,
) {
    let map = system.map().borrow().clone();
    let Some(known) = map.nodes.get(&node).map(|node| &node.record) else { return };
    let mut reported = NodeRecord { name, zone, program: formats::hold(&map, program), ..known.clone() };
    if map.node_named(&reported.name).is_some_and(|named| named.id != node) {
        if refused.insert((node, reported.name.clone())) {
            tracing::warn!(
                name = reported.name,
                keeps = known.name,
                "failed to rename node: the name is in use by another node"
            );
        }
        reported.name.clone_from(&known.name);
    }
    if reported == *known {
        return;
    }
    let NodeRecord { name, zone, program, .. } = &reported;
    let updated = system.change(|map| Ok((transaction::describe_node(map, node, name, zone, program)?, ())));
    match updated.await {
        Ok(()) if (name, zone) == (&known.name, &known.zone) => {
            tracing::debug!(name, version = program.version, "recorded a node's new program version");
        }
        Ok(()) => tracing::info!(before = known.name, name, zone, "recorded a node's new name and zone"),
        Err(error) => tracing::debug!(%error, name, "failed to update the node record; will retry"),
    }
}

async fn fix_replica_counts(system: &SystemShard) {
    // The local records are checked first, because a change writes to the system shard.
    let is_due = recovery::fix_replica_counts(&system.map().borrow()).is_some();
    if is_due && let Err(error) = system.change_if(|map| Ok((recovery::fix_replica_counts(map), ()))).await {
        tracing::debug!(%error, "failed to record the replica counts after a recovery; will retry");
    }
}

/// Logs which nodes prevent the use of newer formats, whenever that set changes. Nodes of the first version
/// do not report their program: `oldest` holds the nodes that replied without one, as opposed to nodes that
/// have not replied yet.
fn log_format_blockers(system: &SystemShard, oldest: &BTreeSet<NodeId>, told: &mut Vec<String>) {
    let map = system.map().borrow().clone();
    let is_known = |name: &&str| {
        map.node_named(name).is_some_and(|node| !node.program.is_unknown() || oldest.contains(&node.id))
    };
    let names: Vec<String> = held_back_by(&map).into_iter().filter(is_known).map(str::to_owned).collect();
    if names != *told {
        match names.is_empty() {
            true if formats::pending(&map).is_some() => {
                tracing::info!("all nodes are upgraded; newer formats wait for `odgm cluster finalize`");
            }
            true => tracing::info!("all nodes support the newest formats"),
            false => tracing::warn!(
                nodes = names.join(", "),
                "newer formats are not in use yet: these nodes cannot read them"
            ),
        }
        *told = names;
    }
}
