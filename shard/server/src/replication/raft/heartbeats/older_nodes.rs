//! Wakes leaders of cluster format 3, which stop their heartbeats once all reachable followers of an idle group
//! agree. This version never agrees, but such a leader may have stopped while this node was down.

use std::sync::Arc;

use odgm_transport::link::Class;
use openraft_rt::WatchReceiver;

use crate::replication::raft::election::liveness::Liveness;
use crate::replication::raft::repair::incomplete::{Part, Recovery};
use crate::replication::raft::store::state_machine::Raft;
use crate::replication::raft::wire::message::{Header, Kind};
use crate::runtime::Runtime;

/// Keeps waking the group until this replica has caught up.
///
/// A campaigning replica wakes the group by requesting votes. Learners, empty replicas and replicas that may
/// be missing entries never request votes.
pub(crate) async fn wake_until_caught_up<R: Runtime>(
    raft: Raft<R>,
    liveness: Arc<Liveness<R>>,
    recovery: Arc<Recovery>,
) {
    loop {
        R::sleep(liveness.options.leaderless_timeout()).await;
        let (has_caught_up, is_voter) = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            let mut voters = metrics.membership_config.membership().voter_ids();
            (recovery.check(&metrics), voters.any(|voter| voter == metrics.id))
        };
        if has_caught_up || (is_voter && recovery.part() == Part::Campaigns) {
            return;
        }
        let wake = Header { kind: Kind::Wake, group: liveness.group, target: 0, sender: liveness.replica };
        // An empty replica does not know the members. A lost message is sent again in the next round.
        for node in liveness.links.peers().into_keys() {
            let _ = liveness.links.send(node, Class::Control, wake.alone());
        }
    }
}
