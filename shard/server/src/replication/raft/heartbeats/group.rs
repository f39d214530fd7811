//! The heartbeats that a leader sends through openraft. No timer drives them: they are sent when a follower or a
//! request needs one.

use std::sync::Arc;

use openraft::RaftMetrics;
use openraft_rt::{Instant, WatchReceiver};

use crate::replication::raft::election::liveness::Liveness;
use crate::replication::raft::election::standing::Standing;
use crate::replication::raft::metrics::wait_until;
use crate::replication::raft::store::state_machine::Raft;
use crate::replication::raft::types::Types;
use crate::runtime::Runtime;

/// Sends the heartbeats that followers need, until it is dropped.
pub(crate) async fn run<R: Runtime>(raft: Raft<R>, liveness: Arc<Liveness<R>>) {
    loop {
        liveness.heartbeat_due.notified().await;
        if liveness.needs_heartbeat() && raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}

/// Prepares a leader for a write. openraft rejects writes unless a majority has recently replied to it, and it does
/// not see the node heartbeats. The heartbeats triggered here are therefore answered from the followers' promises,
/// usually without a message. If that fails, openraft rejects the write and reports the reason.
pub(crate) async fn renew_write_lease<R: Runtime>(raft: &Raft<R>, liveness: &Liveness<R>) {
    let options = &liveness.options;
    let is_renewed = |metrics: &RaftMetrics<Types<R>>| {
        metrics.last_quorum_acked.is_none_or(|at| at.elapsed() <= options.lease())
            || metrics.membership_config.membership().voter_ids().all(|voter| voter == metrics.id)
    };
    let began = R::Instant::now();
    while !is_renewed(&raft.metrics().borrow_watched())
        && liveness.standing() == Standing::Leading
        && began.elapsed() < options.leaderless_timeout()
        && raft.trigger().heartbeat().await.is_ok()
    {
        let _ = wait_until(raft, options.heartbeat, is_renewed).await;
    }
}
