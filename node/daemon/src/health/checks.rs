//! Readiness checks of a node: the conditions, and the reasons why one is not met. Pure functions of a
//! [`NodeSnapshot`].

mod client_reach;
#[cfg(test)]
mod tests;

use odgm_shard_server::cluster::ShardRecord;
use odgm_shard_server::cluster::zones::SYSTEM_VOTERS;
use odgm_shard_server::replication::Role;

use crate::health::snapshot::{CatchUp, NodeSnapshot, ReplicaSnapshot};
use crate::membership::restore_status;
use crate::reports::readiness::Readiness;

/// One condition for a node to be ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    /// The name of the condition.
    pub name: &'static str,
    /// One line for each reason why the condition is not met; empty when it is.
    pub failures: Vec<String>,
}

/// Evaluates all conditions: the log and the disk work, this node is a member of a cluster and knows its
/// records, every assigned replica is running, has caught up and is a voter, and the client session reaches
/// the other nodes.
///
/// A rollout continues with the next node when this one is ready. Before that, the loss of another node could cost a
/// shard its majority.
pub(crate) fn checks(node: &NodeSnapshot) -> Vec<Check> {
    let stopping = node.is_stopping.then(|| "the node is shutting down".to_owned());
    let failed = node.failure.as_ref().map(|failure| format!("the node has failed: {failure}"));
    let mut checks = vec![
        check("process", stopping.into_iter().chain(failed)),
        check("log", node.log_failure.as_ref().map(|error| format!("the log failed: {error}"))),
        check("disk", disk_failures(node)),
        check("cluster", cluster_failures(node)),
    ];
    let Some(system) = &node.system else { return checks };
    let missing = node.missing_collections.iter();
    checks.push(check(
        "collections",
        missing.map(|name| format!("collection {name} has not been created yet")),
    ));
    checks.push(check("shards", shard_failures(node, system)));
    checks.extend(restore_status::failure(&node.recovery).map(|failure| check("restore", [failure])));
    let removed = "this node was removed and will exit once its replicas have moved";
    checks.push(check("membership", node.was_removed.then(|| removed.to_owned())));
    let isolated = "this node reaches no majority, and turns its clients away (zenoh.without_majority)";
    checks.extend(node.is_isolated.then(|| check("majority", [isolated.to_owned()])));
    // A node that stays on a network shared with another cluster is ready, but reports the other cluster.
    let name = match node.clients_closed.is_some() || node.other_clusters.is_empty() {
        true => "clients",
        false => "clients (another cluster with this root was detected: see `odgm cluster status`)",
    };
    checks.push(check(name, node.clients_closed.clone().or_else(|| client_reach::failure(node))));
    checks
}

/// Returns one line for each reason why the node is not ready; empty when it is ready.
pub(crate) fn reasons(node: &NodeSnapshot) -> Vec<String> {
    checks(node).into_iter().flat_map(|check| check.failures).collect()
}

fn check(name: &'static str, failures: impl IntoIterator<Item = String>) -> Check {
    Check { name, failures: failures.into_iter().collect() }
}

/// Reports a hung disk, and the local voters that lag for lack of disk space while their groups continue. If
/// most disks are low on space, the nodes stay ready: clients must reach them to delete data.
fn disk_failures(node: &NodeSnapshot) -> impl Iterator<Item = String> {
    let seconds = node.disk_hangs.map(|waited| waited.as_secs());
    let hangs = seconds.map(|seconds| format!("the disk has not completed a small write for {seconds} s"));
    let behind = node.replicas.iter().filter(|replica| {
        node.left_behind.contains(&replica.group) && replica.voters.iter().any(|(_, at)| *at == node.node)
    });
    let behind = behind.map(|replica| format!("shard {} is behind: out of disk space", replica.shard()));
    hangs.into_iter().chain(behind)
}

fn cluster_failures(node: &NodeSnapshot) -> impl Iterator<Item = String> {
    // A new node first receives records that predate its membership and assign it no replicas.
    let is_known = node.records.counters.is_some() && node.records.nodes.contains_key(&node.node);
    let waiting = match (&node.system, node.cluster, node.waiting_reason.as_str()) {
        (Some(_), ..) => (!is_known).then(|| "the cluster's records are not known yet".to_owned()),
        (None, Some(_), _) => Some("the system shard is starting".to_owned()),
        (None, None, "") => Some("the node has not joined a cluster yet".to_owned()),
        (None, None, reason) => Some(format!("the node has not joined a cluster yet: {reason}")),
    };
    // A node that has been in contact with the cluster has the right secret, so the wrong one belongs to
    // another node.
    let had_contact = node.system.as_ref().is_some_and(|system| system.catch_up == Some(CatchUp::Complete));
    let refused = (node.secret_differs && !had_contact).then(|| {
        "the other nodes use a different cluster secret: compare the files named by cluster.secret_file"
            .to_owned()
    });
    waiting.into_iter().chain(refused)
}

fn shard_failures(node: &NodeSnapshot, system: &ReplicaSnapshot) -> Vec<String> {
    // A ready node that is assigned more replicas stays ready while they are copied. Otherwise nodes would
    // leave the load balancer whenever replicas move, and all at once when a collection gets more replicas.
    let mut failures = match node.readiness {
        Readiness::Starting => awaited_shards(node, system),
        Readiness::Ready | Readiness::NoLongerReady => Vec::new(),
    };
    // Skip this unless needed, because there may be thousands of shards.
    if !node.failing.is_empty() {
        for (name, _, partition, shard) in node.records.shards() {
            if let Some(why) = node.failing.get(&shard.group)
                && is_assigned(node, shard)
                && node.replica(shard.group).is_none()
            {
                failures.push(format!("shard {name}/{partition} is not running: {why}"));
            }
        }
    }
    if node.is_system_quarantined {
        failures.push(
            "the system shard differs from the majority: it is quarantined until it is rebuilt".to_owned(),
        );
    }
    for replica in node.replicas.iter().chain((!node.is_system_quarantined).then_some(system)) {
        if let Some(failure) = &replica.failure {
            failures.push(format!("shard {} failed: {failure}", replica.shard()));
        } else if let Some(condition) = node.rebuilding.get(&replica.group) {
            failures.push(format!("shard {} is {condition}, and is being rebuilt", replica.shard()));
        }
    }
    failures
}

/// Returns the assigned replicas that a starting node must still wait for.
fn awaited_shards(node: &NodeSnapshot, system: &ReplicaSnapshot) -> Vec<String> {
    let mut failures = Vec::new();
    let voters = system.voters.iter().filter(|(_, voter)| node.records.nodes.contains_key(voter)).count();
    let needs_no_vote = voters >= SYSTEM_VOTERS && system.catch_up == Some(CatchUp::Complete);
    if !needs_no_vote && node.records.system_replicas().iter().any(|wanted| wanted.replica == system.replica)
    {
        failures.extend(not_caught_up(system));
    }
    for (name, _, partition, shard) in node.records.shards().filter(|(.., shard)| is_assigned(node, shard)) {
        let Some(replica) = node.replica(shard.group) else {
            if !node.failing.contains_key(&shard.group) {
                failures.push(format!("shard {name}/{partition} is not running: starting"));
            }
            continue;
        };
        failures.extend(not_caught_up(replica));
        // A shard with a single replica depends on this node alone: it must serve before the node is ready.
        if shard.replicas.len() == 1 && replica.role != Role::Serving {
            failures.push(format!("shard {name}/{partition} is not serving yet"));
        }
    }
    failures
}

fn is_assigned(node: &NodeSnapshot, shard: &ShardRecord) -> bool {
    shard.replicas.iter().any(|replica| replica.node == node.node)
}

/// Returns why a Raft replica is not a full member of its group yet.
fn not_caught_up(replica: &ReplicaSnapshot) -> Option<String> {
    let reason = match replica.catch_up? {
        CatchUp::Complete if replica.voters.iter().any(|(voter, _)| *voter == replica.replica) => {
            return None;
        }
        CatchUp::Complete => "is being copied to this node and is not a voter yet".to_owned(),
        CatchUp::Applying { applied, target } => {
            format!("is catching up: applied entry {applied} of {target}")
        }
        CatchUp::NoLeaderYet(state) => {
            format!("has not heard from a leader since this node started: {state}")
        }
    };
    Some(format!("shard {} {reason}", replica.shard()))
}
