//! Coordinates the check of one shard, on the node that serves it.
//!
//! 1. Every replica pins its view and returns the view's log position.
//! 2. If the positions differ, as under load, the leader commits a marker, and each replica pins its view there. If they
//!    are equal, nothing is written.
//! 3. Every replica computes the digest of that view, while writes continue.
//! 4. Every replica receives the report.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use metrics::counter;
use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_shard_server::cluster::ReplicaRecord;
use odgm_shard_server::replication::ShardState;
use odgm_shard_server::state::Position;
use odgm_shard_server::state::digest::DIGEST_VERSION;
use uuid::Uuid;

use super::answer::ask;
use super::replica::LocalReplica;
use crate::consistency::state::Consistency;
use crate::peers::check::{CheckReply, CheckRequest, Pace};
use crate::reports::consistency::{Observation, Observed, ReplicaResult, Report, ShardResult};

/// Number of attempts to reach an unresponsive node.
const ATTEMPTS: usize = 4;
/// The pause before the next attempt.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// One check of one group.
struct Check<'a> {
    checks: &'a Arc<Consistency>,
    group: GroupId,
    id: Uuid,
}

/// Checks a shard and reports the result to its replicas. Returns `None` if no replica of the shard runs on
/// this node, or if the replica is closed during the check.
pub(crate) async fn compare(
    checks: &Arc<Consistency>,
    group: GroupId,
    pace: Pace,
    rid: Option<String>,
) -> Option<Report> {
    let check = Check { checks, group, id: Uuid::new_v4() };
    let (report, nodes) = match LocalReplica::of(&checks.member, group) {
        Some(local) => local.stop.run_until_cancelled(check.raft(&local, pace)).await?,
        None => check.divergent().await?,
    };
    log(&report);
    counter!("odgm_consistency_checks_total", "result" => report.result.name()).increment(1);
    let finished = CheckRequest::Finished { check: check.id, rid, report: report.clone() };
    // Notify this node first: a leader that differs must not be the source of another replica's rebuild.
    check.ask(checks.member.node, &finished).await;
    let others = nodes.into_iter().filter(|node| *node != checks.member.node);
    join_all(others.map(|node| check.ask(node, &finished))).await;
    Some(report)
}

impl Check<'_> {
    async fn raft(&self, local: &LocalReplica, pace: Pace) -> (Report, Vec<NodeId>) {
        let status = local.raft.status().borrow().clone();
        let members: Vec<_> = status.voters.iter().chain(&status.learners).copied().collect();
        let pinned = join_all(members.iter().map(async |&(replica, node)| {
            self.ask(node, &CheckRequest::Pin { check: self.id, replica, version: DIGEST_VERSION }).await
        }))
        .await;
        let position = common_position(local, &pinned).await;
        let observed = join_all(members.iter().zip(pinned).map(async |(&(replica, node), pinned)| {
            let reply = match (pinned, &position) {
                (CheckReply::Position(_), Ok(position)) => self.digest(node, *position, pace).await,
                (CheckReply::Position(_), Err(reason)) => CheckReply::Refused(reason.clone()),
                (other, _) => other,
            };
            let is_voter = status.voters.contains(&(replica, node));
            Observed { is_voter, ..self.observed(ReplicaRecord { replica, node }, reply) }
        }))
        .await;
        (Report::of_raft(local.shard.clone(), &observed), members.iter().map(|(_, node)| *node).collect())
    }

    async fn digest(&self, node: NodeId, position: Position, pace: Pace) -> CheckReply {
        loop {
            match self.ask(node, &CheckRequest::Digest { check: self.id, position, pace }).await {
                CheckReply::Pending => {}
                reply => return reply,
            }
        }
    }

    /// Compares the roots of an `mst` or `eventual` shard, retrying a few times if they differ. An
    /// unreplicated shard has nothing to compare.
    async fn divergent(&self) -> Option<(Report, Vec<NodeId>)> {
        let running = self.checks.member.shards.get(self.group)?;
        let shard = format!("{}/{}", running.collection, running.partition);
        let records = self.checks.member.records();
        let (.., placement) = records.shards().find(|(.., shard)| shard.group == self.group)?;
        let replicas = if running.replica.mst.is_some() { placement.replicas.as_slice() } else { &[] };
        drop(running);
        let mut attempts = 0;
        loop {
            let root = async |record: &ReplicaRecord| {
                self.observed(*record, self.ask(record.node, &CheckRequest::Root).await)
            };
            let report = Report::of_divergent(shard.clone(), &join_all(replicas.iter().map(root)).await);
            attempts += 1;
            if report.result != ShardResult::Converging || attempts == ATTEMPTS {
                return Some((report, replicas.iter().map(|record| record.node).collect()));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn ask(&self, node: NodeId, request: &CheckRequest) -> CheckReply {
        let mut attempts = 0;
        loop {
            attempts += 1;
            match ask(self.checks, node, self.group, request.clone()).await {
                Ok(reply) => return reply,
                Err(error) if attempts == ATTEMPTS => {
                    return CheckReply::Refused(format!("the node did not respond: {error}"));
                }
                Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    }

    fn observed(&self, ReplicaRecord { replica, node }: ReplicaRecord, reply: CheckReply) -> Observed {
        let observation = match reply {
            CheckReply::Digest { digest, revision } => Observation::Digest(digest, revision),
            CheckReply::Damaged(reason) => Observation::Damaged(reason),
            CheckReply::Quarantined => Observation::Quarantined,
            CheckReply::Refused(reason) => Observation::Missing(reason),
            other => Observation::Missing(format!("unexpected reply {other:?}")),
        };
        Observed { node: self.checks.member.records().name_of(node), replica, is_voter: true, observation }
    }
}

/// Returns the position at which all replicas have pinned or will pin a view.
async fn common_position(local: &LocalReplica, pinned: &[CheckReply]) -> Result<Position, String> {
    let mut positions = pinned.iter().filter_map(|reply| match reply {
        CheckReply::Position(position) => Some(*position),
        _ => None,
    });
    let first = positions.next().ok_or("no replica has pinned a view")?;
    if positions.all(|position| position == first) {
        return Ok(first);
    }
    let marker = local.raft.write_marker().await;
    marker.map_err(|error| format!("failed to commit the entry at which replicas are compared: {error}"))
}

fn log(report: &Report) {
    let (shard, revision) = (report.shard.as_str(), report.revision);
    match report.result {
        ShardResult::Differs => tracing::error!(
            shard,
            revision,
            nodes = report.nodes(&[ReplicaResult::Differs, ReplicaResult::Quarantined]),
            "consistency check failed: a replica differs from the majority"
        ),
        ShardResult::NoMajority => tracing::error!(
            shard,
            revision,
            nodes = report.nodes(&[ReplicaResult::Undecided]),
            "consistency check failed: replicas differ and no majority agrees, so none is rebuilt"
        ),
        ShardResult::Incomplete => tracing::info!(
            shard,
            nodes = report.nodes(&[ReplicaResult::NotCompared]),
            "consistency check could not compare all replicas"
        ),
        ShardResult::Consistent | ShardResult::Converging => {
            tracing::debug!(shard, revision, result = report.result.name(), "consistency check passed");
        }
    }
}
