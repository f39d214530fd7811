//! Readiness checks of a node: the conditions, and the reasons why one is not met. Never blocks.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use odgm_shard::cluster::ClusterMap;
use odgm_shard::object::{CollectionName, Partition};
use odgm_shard::replication::raft::RaftShard;
use odgm_shard::replication::{Role, ShardState};
use odgm_shard::runtime::CoreRuntime;

use crate::context::NodeContext;
use crate::membership::restore_status;

/// Checking thousands of shards is slow, so the checks get at most 1/50 of one CPU.
const SHARE: u32 = 50;

/// Returns the delay before the next checks, given when the last ones began: at least `interval`.
pub(crate) fn pause(begun: Instant, interval: Duration) -> Duration {
    interval.max(begun.elapsed() * SHARE)
}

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
pub(crate) fn checks(context: &NodeContext) -> Vec<Check> {
    let one = |failure: Option<String>| failure.into_iter().collect();
    let hangs = context.disk_probe.hangs(context.now());
    let hangs =
        hangs.map(|waited| format!("the disk has not completed a small write for {} s", waited.as_secs()));
    let mut checks = vec![
        Check {
            name: "process",
            failures: one(context.stop.is_cancelled().then(|| "the node is shutting down".to_owned())),
        },
        Check {
            name: "log",
            failures: one(context.stores.log.poisoned().map(|error| format!("the log failed: {error}"))),
        },
        Check { name: "disk", failures: hangs.into_iter().chain(left_behind(context)).collect() },
    ];
    let links = context.links.stats();
    let refused = (links.unauthentic > 0 && links.frames_received == 0).then(|| {
        "the other nodes use a different cluster secret: compare the files named by cluster.secret_file"
            .to_owned()
    });
    let Some(system) = context.system() else {
        let waits = match (context.enrolment.cluster(), context.enrolment.waiting_reason()) {
            (Some(_), _) => "the system shard is starting".to_owned(),
            (None, reason) if reason.is_empty() => "the node has not joined a cluster yet".to_owned(),
            (None, reason) => format!("the node has not joined a cluster yet: {reason}"),
        };
        let mut failures = vec![waits];
        failures.extend(refused);
        checks.push(Check { name: "cluster", failures });
        return checks;
    };
    let map = system.map().borrow().clone();
    // A new node first receives records that predate its membership and assign it no replicas.
    let is_known = map.counters.is_some() && map.nodes.contains_key(&context.node);
    let unknown = (!is_known).then(|| "the cluster's records are not known yet".to_owned());
    // A node that has been in contact with the cluster has the right secret, so the wrong one belongs to
    // another node.
    let refused = refused.filter(|_| !system.raft.has_caught_up());
    checks.push(Check { name: "cluster", failures: unknown.into_iter().chain(refused).collect() });
    let configured = context.config.collection_specs();
    let lacking = map.lacking(&configured);
    let failures = lacking.map(|spec| format!("collection {} has not been created yet", spec.name)).collect();
    checks.push(Check { name: "collections", failures });
    checks.push(Check { name: "shards", failures: shard_failures(context, &map) });
    let recovering = restore_status::failure(&context.volume.recovery());
    checks.extend(recovering.map(|failure| Check { name: "restore", failures: vec![failure] }));
    let leaves = context.was_removed.load(Ordering::Relaxed);
    let leaves =
        leaves.then(|| "this node was removed and will exit once its replicas have moved".to_owned());
    checks.push(Check { name: "membership", failures: one(leaves) });
    // A node that stays on a network shared with another cluster is ready, but reports the other cluster.
    let closed = context.clients.closed().map(str::to_owned);
    let name = match closed.is_some() || context.other_clusters.met(context.now()).is_empty() {
        true => "clients",
        false => "clients (another cluster with this root was detected: see `odgm cluster status`)",
    };
    let unreachable = || context.client_reach.failure(&context.links.peers(), context.now());
    checks.push(Check { name, failures: one(closed.or_else(unreachable)) });
    checks
}

/// Reports the local voters that lag for lack of disk space while their groups continue. If most disks are
/// low on space, the nodes stay ready: clients must reach them to delete data.
fn left_behind(context: &NodeContext) -> Vec<String> {
    let room = context.factory.raft_router.room();
    let failure = |group| {
        let running = context.shards.get(group)?;
        let status = running.replica.state.status().borrow().clone();
        let voters = || status.voters.iter().map(|(_, node)| *node);
        let is_left_behind =
            voters().any(|node| node == context.node) && room.has_majority_elsewhere(voters());
        let (name, partition) = (&running.collection, running.partition);
        is_left_behind.then(|| format!("shard {name}/{partition} is behind: out of disk space"))
    };
    context.groups_out_of_space().into_iter().filter_map(failure).collect()
}

/// Returns why a replica is not a full member of its group yet. After it has caught up once, elections and
/// the loss of other replicas do not change the result.
fn not_caught_up(name: &str, partition: Partition, raft: &RaftShard<CoreRuntime>) -> Option<String> {
    let votes = raft.status().borrow().voters.iter().any(|(voter, _)| *voter == raft.replica());
    let shard = format!("shard {name}/{partition}");
    if raft.has_caught_up() {
        return (!votes).then(|| format!("{shard} is being copied to this node and is not a voter yet"));
    }
    match raft.catching_up() {
        Some((applied, target)) => {
            Some(format!("{shard} is catching up: applied entry {applied} of {target}"))
        }
        None => Some(format!("{shard} has not heard from a leader since this node started")),
    }
}

fn shard_failures(context: &NodeContext, map: &ClusterMap) -> Vec<String> {
    // A ready node that is assigned more replicas stays ready while they are copied. Otherwise nodes would
    // leave the load balancer whenever replicas move, and all at once when a collection gets more replicas.
    let mut failures =
        if context.client_reach.was_ready() { Vec::new() } else { awaited_shards(context, map) };
    for (name, _, partition, shard) in map.shards() {
        let wanted = shard.replicas.iter().any(|replica| replica.node == context.node);
        if wanted
            && context.shards.get(shard.group).is_none()
            && let Some(why) = context.shards.failing().remove(&shard.group)
        {
            failures.push(format!("shard {name}/{partition} is not running: {why}"));
        }
    }
    if context.system().is_some_and(|system| system.raft.is_quarantined()) {
        failures.push(
            "the system shard differs from the majority: it is quarantined until it is rebuilt".to_owned(),
        );
    }
    for (_, running) in context.shards.all() {
        if let Some(failure) = &running.replica.state.status().borrow().failure {
            failures.push(format!("shard {}/{} failed: {failure}", running.collection, running.partition));
        }
    }
    failures
}

/// Returns the assigned replicas that a starting node must still wait for.
fn awaited_shards(context: &NodeContext, map: &ClusterMap) -> Vec<String> {
    let mut failures = Vec::new();
    if let Some(system) = context.system() {
        let wanted = map.system_replicas().iter().any(|wanted| wanted.replica == system.raft.replica());
        let lacking = || not_caught_up(CollectionName::system().as_str(), Partition(0), &system.raft);
        failures.extend(wanted.then(lacking).flatten());
    }
    let failing = context.shards.failing();
    for (name, _, partition, shard) in map.shards() {
        if !shard.replicas.iter().any(|replica| replica.node == context.node) {
            continue;
        }
        let Some(running) = context.shards.get(shard.group) else {
            if !failing.contains_key(&shard.group) {
                failures.push(format!("shard {name}/{partition} is not running: starting"));
            }
            continue;
        };
        let raft = running.replica.raft.as_ref();
        failures.extend(raft.and_then(|raft| not_caught_up(name.as_str(), partition, raft)));
        // A shard with a single replica depends on this node alone: it must serve before the node is ready.
        if shard.replicas.len() == 1 && running.replica.state.status().borrow().role != Role::Serving {
            failures.push(format!("shard {name}/{partition} is not serving yet"));
        }
    }
    failures
}

/// Checks whether the node is ready to serve.
///
/// # Errors
/// Returns one line for each reason why the node is not ready.
pub(crate) fn readiness(context: &NodeContext) -> Result<(), Vec<String>> {
    let reasons: Vec<String> = checks(context).into_iter().flat_map(|check| check.failures).collect();
    if reasons.is_empty() { Ok(()) } else { Err(reasons) }
}

/// Whether the system shard and every shard with a local replica have a serving node.
pub(crate) fn served(context: &NodeContext) -> bool {
    context.system().is_some_and(|system| system.raft.status().borrow().serving.is_some())
        && context.shards.all().iter().all(|(_, running)| running.serving().is_some())
}
