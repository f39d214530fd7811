//! This node's part of an overview.

use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::NodeId;
use odgm_shard_server::replication::Role;

use crate::context::NodeContext;
use crate::health::snapshot::NodeSnapshot;
use crate::health::view::ClusterView;
use crate::member::table::RunningReplica;
use crate::process::usage;
use crate::reports::report::{NodeReport, ReplicaState, Resources};

/// After this time the report is sent without the replicas, whose sizes are read from the disk.
pub(super) const READ_TIMEOUT: Duration = Duration::from_millis(700);

/// Returns the report, with the traffic of the last `intervals` intervals.
pub(crate) async fn report(context: &Arc<NodeContext>, intervals: usize) -> NodeReport {
    let reading = async {
        let (turn, replicas) =
            (context.activity.reading.clone().lock_owned().await, context.member.shards.all());
        tokio::task::spawn_blocking(move || {
            let _turn = turn;
            replicas.iter().map(|(_, running)| replica(running)).collect()
        })
        .await
    };
    let replicas = tokio::time::timeout(READ_TIMEOUT, reading).await.ok().and_then(Result::ok);
    let (traffic, writes) = context.activity.last(intervals);
    let view = ClusterView::of(NodeSnapshot::take(context));
    NodeReport {
        resources: resources(context),
        problems: view.own_problems(),
        unordered_keys: view.node.unordered.into_iter().flat_map(|it| it.names).collect(),
        replicas: replicas.unwrap_or_default(),
        traffic,
        writes,
    }
}

/// Reads the state of a replica. May block on disk I/O.
pub(crate) fn replica(running: &RunningReplica) -> ReplicaState {
    let status = running.replica.state.status().borrow().clone();
    let usage = running.replica.state.view().usage().unwrap_or_default();
    let progress = running.replica.raft.as_ref().map(|raft| raft.progress()).unwrap_or_default();
    let voters = status.voters.iter().map(|member| (member, true));
    let members = voters.chain(status.learners.iter().map(|member| (member, false)));
    let followers = members.filter_map(|((replica, node), votes)| -> Option<(NodeId, u64, bool)> {
        Some((*node, progress.iter().find(|other| other.replica == *replica)?.lag, votes))
    });
    let is_volatile = running.limits.borrow().is_volatile;
    ReplicaState {
        group: running.group,
        is_serving: status.role == Role::Serving,
        objects: usage.objects,
        bytes: usage.bytes,
        disk_bytes: if is_volatile { 0 } else { running.data.size_bytes() },
        followers: followers.collect(),
    }
}

pub(crate) fn resources(context: &NodeContext) -> Resources {
    let space = context.host.stores.storage.disk_measurement().space();
    let known = |bytes: u64| (space.total_bytes != u64::MAX).then_some(bytes);
    Resources {
        uptime_ms: context.member.now().as_millis() as u64,
        memory_bytes: usage::resident_bytes(),
        disk_free_bytes: known(space.free_bytes),
        disk_total_bytes: known(space.total_bytes),
        sessions: context.host.client.connections(),
    }
}
