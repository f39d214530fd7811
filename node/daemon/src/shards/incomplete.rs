//! Completes the recovery of a replica after a machine crash: renews the incarnation if writes were lost, and clears
//! the incomplete flag.

use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::GroupId;
use odgm_shard_server::replication::ShardState;
use odgm_shard_server::replication::raft::RaftShard;
use odgm_shard_server::runtime::CoreRuntime;
use odgm_shard_server::supervision::WAIT_FOR_OTHERS;
use tokio_util::sync::CancellationToken;

use crate::member::system_requests::ask_system_shard;
use crate::peers::messages::NodeRequest;
use crate::reports::readiness::Readiness;
use crate::shards::host::ShardHost;

/// Interval between checks of a group's state.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

type Raft = RaftShard<CoreRuntime>;

/// Recovers a replica and clears its incomplete flag. `incarnation` is the incarnation of its collection.
pub(crate) async fn recover(
    host: Arc<ShardHost>,
    raft: Arc<Raft>,
    incarnation: String,
    stop: CancellationToken,
) {
    let Some(may_have_lost) = stop.run_until_cancelled(host.supervisor.catch_up(&raft, &[])).await else {
        return;
    };
    let is_alone = raft.status().borrow().voters.len() == 1;
    // An only replica gets its new incarnation before it starts.
    let is_renewed = is_alone && host.renewals.lock().await.created.contains(&incarnation);
    if (may_have_lost || is_alone) && !is_renewed {
        let renewing = async {
            wait_until_complete(&host, &raft).await;
            renew_incarnation(&host, raft.group(), &incarnation).await;
        };
        // The replica restarts under the new incarnation, which cancels this task.
        stop.run_until_cancelled(renewing).await;
    }
    let (stores, group, replica) = (host.stores.clone(), raft.group(), raft.replica());
    match tokio::task::spawn_blocking(move || stores.set_complete(group, replica)).await {
        Ok(Ok(())) => tracing::info!(%group, "the replica is complete again after a machine crash"),
        Ok(Err(error)) => {
            tracing::warn!(%group, error = format!("{error:#}"), "failed to clear the incomplete flag");
        }
        Err(error) => tracing::error!(%group, %error, "the task that clears the incomplete flag failed"),
    }
}

/// Waits until no replica of the group is incomplete and the other local partitions have also recovered. A
/// new incarnation restarts all partitions of the collection, which would interrupt their recovery.
async fn wait_until_complete(host: &ShardHost, raft: &Raft) {
    let until = host.member.now() + WAIT_FOR_OTHERS;
    while host.member.now() < until {
        if host.supervisor.is_group_complete(raft).await && *host.readiness.borrow() == Readiness::Ready {
            return;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Requests a new incarnation of the collection. The numbers of lost revisions will be reused, and the new
/// incarnation signals this to watchers.
async fn renew_incarnation(host: &Arc<ShardHost>, group: GroupId, incarnation: &str) {
    let request = NodeRequest::RenewIncarnation { group, incarnation: incarnation.to_owned() };
    while let Err(reason) = ask_system_shard(&host.member, request.clone()).await {
        tracing::debug!(%group, %reason, "failed to renew the incarnation; retrying");
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
