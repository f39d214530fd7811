//! What a write waits for when it wakes its group.
//!
//! The lease of a leader ends while its group hibernates, and openraft refuses writes without one. A client would have to
//! ask again, and a plain put would be lost. So writes wait until a quorum has answered the first heartbeat.

use openraft::RaftMetrics;
use openraft_rt::{Instant, WatchReceiver};

use super::hibernation::Hibernation;
use super::options::RaftShardOptions;
use super::types::Types;
use crate::runtime::Runtime;

/// Waits until a leader that has just woken has its lease again, or counts as leaderless. Other replicas do not wait.
pub(super) async fn wait_for_lease<R: Runtime>(hibernation: &Hibernation<R>, options: &RaftShardOptions) {
    let Some(timeout) = options.patience().checked_sub(hibernation.awake_for()) else { return };
    let lacks_lease = |metrics: &RaftMetrics<Types<R>>| {
        let silence = metrics.last_quorum_acked.map(|at| at.elapsed());
        metrics.state.is_leader()
            && metrics.membership_config.membership().voter_ids().any(|voter| voter != metrics.id)
            && silence.is_some_and(|silence| silence > options.lease().max(hibernation.awake_for()))
    };
    let mut metrics = hibernation.raft().metrics();
    let renewed = async {
        loop {
            let waits = lacks_lease(&metrics.borrow_and_update());
            if !waits || metrics.changed().await.is_err() {
                return;
            }
        }
    };
    // Without a lease openraft refuses the write, and says why.
    let _ = R::timeout(timeout, renewed).await;
}
