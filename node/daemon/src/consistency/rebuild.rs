//! Rebuilds this node's quarantined replicas from snapshots sent by their leaders.
//!
//! A replica keeps its id, its vote and its group membership, so the same steps work for a leader and for the
//! system shard. The replica rejects appends only while the other replicas form a majority without it. Its
//! data is replaced atomically when the snapshot is complete.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use metrics::{counter, gauge};
use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_shard_server::replication::ShardState;
use odgm_transport::link::PeerId;
use tokio::task::JoinHandle;

use super::answer::ask;
use super::messages::{CheckReply, CheckRequest};
use super::replica::{LocalReplica, rafts};
use crate::consistency::state::Consistency;

/// Interval between replica scans. A replica may start with data that is already quarantined.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a failed attempt, and between requests to the leader.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Runs one task for each quarantined replica, until the node stops.
pub(crate) async fn follow(checks: Arc<Consistency>) {
    let mut rebuilding: BTreeMap<GroupId, JoinHandle<()>> = BTreeMap::new();
    while !checks.member.stop.is_cancelled() {
        rebuilding.retain(|_, task| !task.is_finished());
        let quarantined = rafts(&checks.member).into_iter().filter(|raft| raft.is_quarantined());
        let quarantined: Vec<GroupId> = quarantined.map(|raft| raft.group()).collect();
        gauge!("odgm_replicas_quarantined").set(quarantined.len() as f64);
        for group in quarantined {
            rebuilding.entry(group).or_insert_with(|| tokio::spawn(rebuild(checks.clone(), group)));
        }
        checks.retain(|group| group == GroupId::SYSTEM || checks.member.shards.get(group).is_some());
        gauge!("odgm_shards_inconsistent").set(checks.inconsistent() as f64);
        tokio::select! {
            () = checks.member.stop.cancelled() => {}
            () = checks.quarantined.notified() => {}
            () = tokio::time::sleep(SCAN_INTERVAL) => {}
        }
    }
    for task in rebuilding.into_values() {
        let _ = task.await;
    }
}

async fn rebuild(checks: Arc<Consistency>, group: GroupId) {
    let Some(local) = LocalReplica::of(&checks.member, group) else { return };
    let shard = local.shard.as_str();
    let rebuilding = async {
        tracing::info!(shard, "rebuilding a quarantined replica");
        let mut logged = String::new();
        while local.raft.is_quarantined() {
            if let Err(reason) = attempt(&checks, &local).await {
                if reason != logged {
                    tracing::warn!(shard, reason, "cannot rebuild the quarantined replica yet");
                    logged = reason;
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
        counter!("odgm_replica_rebuilds_total").increment(1);
        tracing::info!(shard, "rebuilt the replica from a snapshot; it is serving again");
    };
    local.stop.run_until_cancelled(rebuilding).await;
}

/// Transfers leadership, or requests a snapshot from the leader.
async fn attempt(checks: &Arc<Consistency>, local: &LocalReplica) -> Result<(), String> {
    let raft = &local.raft;
    if raft.is_leader() {
        return transfer_leadership(checks, local).await;
    }
    let status = raft.status().borrow().clone();
    let leader =
        status.serving.filter(|node| *node != checks.member.node).ok_or("the shard has no leader")?;
    let (group, replica) = (raft.group(), raft.replica());

    request(checks, leader, group, CheckRequest::CanRebuild { replica }).await?;
    let _paused = raft.pause_appends();
    let marker = match request(checks, leader, group, CheckRequest::WriteMarker { replica }).await? {
        CheckReply::Position(marker) => marker,
        other => return Err(format!("unexpected reply {other:?}")),
    };
    // A new leader needs its own marker. A leader that is slow to reply is busy with the snapshot.
    while raft.is_quarantined() && raft.status().borrow().term <= marker.term {
        let send = CheckRequest::SendSnapshot { replica, marker: marker.index };
        if let Ok(CheckReply::Refused(reason)) = ask(checks, leader, group, send).await {
            return Err(reason);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

async fn request(
    checks: &Arc<Consistency>,
    leader: NodeId,
    group: GroupId,
    request: CheckRequest,
) -> Result<CheckReply, String> {
    match ask(checks, leader, group, request)
        .await
        .map_err(|error| format!("the leader did not respond: {error}"))?
    {
        CheckReply::Refused(reason) => Err(reason),
        reply => Ok(reply),
    }
}

/// Transfers leadership to the connected voter with the smallest lag.
async fn transfer_leadership(checks: &Consistency, local: &LocalReplica) -> Result<(), String> {
    let (voters, peers) = (local.raft.status().borrow().voters.clone(), checks.member.links.peers());
    let is_connected_voter =
        |replica| voters.iter().any(|(voter, node)| *voter == replica && peers.contains_key(&PeerId(node.0)));
    let others = local.raft.progress().into_iter();
    let ready = others.filter(|other| other.has_caught_up() && is_connected_voter(other.replica));
    let best = ready.min_by_key(|other| other.lag).ok_or("no other replica can take over leadership")?;
    let transferred = local.raft.transfer_leader(best.replica).await;
    transferred.map_err(|error| format!("failed to transfer leadership: {error}"))
}
