//! Hibernation with nodes of cluster format 3, which do not know [node heartbeats](super::node).
//!
//! Their groups send heartbeats of their own, unless leader and follower have agreed to hibernate. The two nodes then
//! exchange pulses for all such groups. Without this, thousands of idle partitions would stay awake for the duration
//! of a rolling upgrade. Safety does not depend on it, because no lease rests on a pulse.

use std::sync::Arc;

use futures_util::future::join_all;
use odgm_transport::link::{Class, PeerId};
use openraft::RaftMetrics;
use openraft_rt::WatchReceiver;

use crate::replication::raft::election::liveness::Liveness;
use crate::replication::raft::repair::incomplete::{Part, Recovery};
use crate::replication::raft::store::state_machine::Raft;
use crate::replication::raft::types::{LogId, Types, Vote};
use crate::replication::raft::wire::message::{self, Header, Kind};
use crate::runtime::Runtime;

/// Returns the last entry if it is applied.
fn settled_entry<R: Runtime>(metrics: &RaftMetrics<Types<R>>) -> Option<LogId> {
    metrics.last_applied.filter(|last| Some(last.index) == metrics.last_log_index)
}

/// Asks the followers of an idle group that are on older nodes to hibernate.
pub(crate) async fn propose_hibernation<R: Runtime>(raft: &Raft<R>, liveness: &Liveness<R>) {
    let ask = |target: u64| {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let node = PeerId(metrics.membership_config.get_node(&target)?.node);
        let header =
            Header { kind: Kind::Hibernate, group: liveness.group, target, sender: liveness.replica };
        let message = message::encode_hibernate(header, &metrics.vote, &settled_entry(&metrics)?);
        Some((node, liveness.links.request(node, Class::Control, message, liveness.options.heartbeat * 2)))
    };
    let answers = liveness.drowsy_followers().into_iter().map(|follower| {
        let asked = ask(follower);
        async move {
            let agreed = match asked {
                Some((node, answer)) => answer.await.is_ok().then_some(node),
                None => None,
            };
            liveness.note_hibernation(follower, agreed);
        }
    });
    join_all(answers.collect::<Vec<_>>()).await;
}

/// Checks an older leader's proposal to hibernate, and returns the reason for declining.
pub(crate) fn check_proposal<R: Runtime>(
    raft: &Raft<R>,
    recovery: &Recovery,
    vote: &Vote,
    last: &LogId,
) -> Result<(), &'static str> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    if !recovery.check(&*metrics) {
        Err("this replica has not caught up")
    } else if metrics.vote != *vote {
        Err("this replica has a different leader")
    } else if settled_entry(&metrics).as_ref() != Some(last) {
        Err("this replica has different entries or has not applied them")
    } else {
        Ok(())
    }
}

/// Keeps waking the group until this replica has caught up. An older leader may have started hibernating while the
/// replica was down.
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
        // An empty replica does not know the members.
        liveness.links.peers().into_keys().for_each(|node| liveness.send_wake(node));
    }
}
