//! The problems of a node's stored data: damage that no other replica can repair, losses, missing objects, and a
//! lack of memory.

use std::collections::BTreeSet;

use odgm_shard_protocol::object::GroupId;
use odgm_shard_server::replication::Role;

use super::availability::listed;
use super::snapshot::NodeSnapshot;
use crate::directory::losses::shard_name;
use crate::disk::salvage::{is_only_replica, repair_command};
use crate::reports::report::Problem;

/// Object ids appear in no problem, because the status is readable without access to the data.
pub(super) fn problems(node: &NodeSnapshot) -> Vec<Problem> {
    let NodeSnapshot { name, records, spilled, .. } = node;
    let names = |groups: BTreeSet<&GroupId>| {
        let names: Vec<_> = groups.into_iter().map(|group| shard_name(records, *group)).collect();
        (!names.is_empty()).then(|| listed(&names))
    };
    let mut problems = Vec::new();
    if let Some(shards) =
        names(node.damaged.iter().filter(|group| is_only_replica(records, node.node, **group)).collect())
    {
        let remedy = format!("Stop the node, run `{}`, and start it.", repair_command(&node.data_dir));
        problems
            .push(Problem::outage(format!("the only replica of {shards}, on {name}, is damaged"), &remedy));
    }
    if let Some(shards) = names(node.losses.iter().collect()) {
        let remedy = "`odgm cluster losses` lists the keys. Write or restore them, then add --dismiss.";
        problems.push(Problem::warning(format!("a salvage on {name} has lost data of {shards}"), remedy));
    }
    let served = node.replicas.iter().filter(|replica| replica.role == Role::Serving).map(|it| &it.group);
    if let Some(shards) =
        names(served.filter(|it| node.reports.is_refilling(node.node, **it) == Some(true)).collect())
    {
        let message =
            format!("{name} serves {shards} from replicas that started empty, and may lack objects");
        problems
            .push(Problem::warning(message, "Wait for the copy. If a node is absent, start or replace it."));
    }
    if *spilled > 0 {
        let message = format!(
            "{spilled} replicas of collections in memory do not fit into the memory of {name}, and use its disk"
        );
        problems.push(Problem::warning(
            message,
            "Delete objects or raise storage.memory_bytes, and restart the node.",
        ));
    }
    problems
}
