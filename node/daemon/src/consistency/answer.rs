//! Sends and handles the requests of a consistency check.

use std::sync::Arc;

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_transport::link::{PeerId, RpcError};

use super::digest;
use super::replica::LocalReplica;
use super::state::Received;
use crate::consistency::state::Consistency;
use crate::peers::check::{CheckReply, CheckRequest};
use crate::peers::messages::{NodeReply, NodeRequest};
use crate::reports::consistency::Report;

/// Sends a request to a node, which may be this one.
///
/// # Errors
/// Fails if there is no reply. A node that cannot participate replies [`CheckReply::Refused`].
pub(super) async fn ask(
    checks: &Arc<Consistency>,
    node: NodeId,
    group: GroupId,
    request: CheckRequest,
) -> Result<CheckReply, RpcError> {
    if node == checks.member.node {
        return Ok(answer(checks, group, request).await);
    }
    if !checks.member.links.peers().contains_key(&PeerId(node.0)) {
        return Ok(CheckReply::Refused("the node is not connected".to_owned()));
    }
    match checks.member.links.ask(PeerId(node.0), &NodeRequest::Consistency { group, request }).await {
        Ok(NodeReply::Consistency(reply)) => Ok(reply),
        Ok(other) => Ok(CheckReply::Refused(format!("unexpected reply {other:?}"))),
        Err(RpcError::Unsupported) => {
            Ok(CheckReply::Refused("the node runs a version without consistency checks".to_owned()))
        }
        Err(error) => Err(error),
    }
}

/// Handles a request for a group.
pub(crate) async fn answer(checks: &Arc<Consistency>, group: GroupId, request: CheckRequest) -> CheckReply {
    try_answer(checks, group, request).await.unwrap_or_else(CheckReply::Refused)
}

async fn try_answer(
    checks: &Arc<Consistency>,
    group: GroupId,
    request: CheckRequest,
) -> Result<CheckReply, String> {
    const ABSENT: &str = "the replica is not running";
    let local = || LocalReplica::of(&checks.member, group).ok_or(ABSENT);
    match request {
        CheckRequest::Pin { check, replica, version } => {
            digest::pin(checks, local()?, check, (replica, version)).await
        }
        CheckRequest::Digest { check, position, pace } => digest::poll(checks, check, position, pace).await,
        CheckRequest::Root => {
            let running = checks.member.shards.get(group).ok_or(ABSENT)?;
            let digest = running.replica.mst.as_ref().ok_or(ABSENT)?.digest();
            Ok(CheckReply::Digest { digest: digest.root, revision: digest.revision })
        }
        CheckRequest::Finished { check, rid, report } => {
            checks.sessions().remove(&check);
            checks.record(group, Received { at: checks.member.now(), rid, report: report.clone() });
            if let Ok(local) = local() {
                quarantine_if_named(checks, local, &report).await;
            }
            Ok(CheckReply::Done)
        }
    }
}

async fn quarantine_if_named(checks: &Consistency, local: LocalReplica, report: &Report) {
    let LocalReplica { shard, raft, .. } = local;
    if !report.names(raft.replica()) || raft.is_quarantined() {
        return;
    }
    tracing::error!(
        shard,
        revision = report.revision,
        "this replica differs from the majority: it stops serving and will be rebuilt"
    );
    if let Err(error) = digest::blocking(move || raft.quarantine()).await {
        tracing::warn!(shard, %error, "failed to persist the quarantine; it will be lost if the node restarts");
    }
    checks.supervisor.inspect();
}
