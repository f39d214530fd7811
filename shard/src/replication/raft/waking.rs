//! Wakes a hibernating group for a write or for a replica that has just started.

use std::sync::Arc;
use std::time::Duration;

use openraft::RaftMetrics;
use openraft_rt::{Instant, WatchReceiver};

use super::hibernation::Hibernation;
use super::metrics::wait_until;
use super::options::RaftShardOptions;
use super::recovery::{Part, Recovery};
use super::types::Types;
use crate::runtime::Runtime;

/// Waits until a leader that has just woken regains its lease or is considered leaderless. Other replicas do
/// not wait.
///
/// The lease expires during hibernation, and openraft rejects writes without one. A client would have to
/// retry, and a plain put would be lost.
pub(super) async fn wait_for_lease<R: Runtime>(hibernation: &Hibernation<R>, options: &RaftShardOptions) {
    let Some(timeout) = options.leaderless_timeout().checked_sub(hibernation.awake_for()) else { return };
    let lacks_lease = |metrics: &RaftMetrics<Types<R>>| {
        let silence = metrics.last_quorum_acked.map(|at| at.elapsed());
        metrics.state.is_leader()
            && metrics.membership_config.membership().voter_ids().any(|voter| voter != metrics.id)
            && silence.is_some_and(|silence| silence > options.lease().max(hibernation.awake_for()))
    };
    // If there is still no lease, openraft rejects the write and reports the reason.
    let _ = wait_until(hibernation.raft(), timeout, |metrics| !lacks_lease(metrics)).await;
}

/// Keeps waking the group until this replica has caught up. The group may have started hibernating while the
/// replica was down.
///
/// A campaigning replica wakes the group by requesting votes. Learners, empty replicas and replicas that may
/// be missing entries never request votes.
pub(super) async fn wake_until_caught_up<R: Runtime>(
    hibernation: Arc<Hibernation<R>>,
    recovery: Arc<Recovery>,
    interval: Duration,
) {
    loop {
        R::sleep(interval).await;
        let (has_caught_up, is_voter) = {
            let metrics = hibernation.raft().metrics();
            let metrics = metrics.borrow_watched();
            let mut voters = metrics.membership_config.membership().voter_ids();
            (recovery.check(&metrics), voters.any(|voter| voter == metrics.id))
        };
        if has_caught_up || (is_voter && recovery.part() == Part::Campaigns) {
            return;
        }
        hibernation.wake_group();
    }
}
