//! Recovery of incomplete replicas. With `storage.log.sync: none`, a machine crash can lose the tail of a
//! log, including entries that the replica had acknowledged.
//!
//! Such a replica does not vote until it has caught up with a leader. If a minority is incomplete, the other
//! replicas elect a leader and nothing is lost. If a majority is incomplete, no regular election is possible:
//! the group continues with the entries that its replicas have, led by the replica with the longest log, and
//! writes may be lost.
//!
//! The Raft replicas of a restored data directory are also incomplete, and recover by the same rule.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join, join_all};
use odgm_shard_protocol::object::{NodeId, ReplicaId};
use odgm_transport::link::PeerId;
use odgm_transport::timer::BoxFuture;

use super::messages::{LogEnd, Message, Reply};
use super::supervisor::Supervisor;
use crate::cluster::ReplicaRecord;
use crate::replication::ShardState;
use crate::replication::raft::RaftShard;
use crate::runtime::Runtime;

/// How long a majority of incomplete replicas waits for the remaining replicas, one of which may have a
/// longer log.
pub const WAIT_FOR_OTHERS: Duration = Duration::from_secs(60);
/// How long a restored replica only queries for a leader before it decides based on the voters that it knows.
const WAIT_FOR_LEADER: Duration = Duration::from_secs(3);
/// Interval between checks of a group's state.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The next action of an incomplete replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    /// Wait for a leader that the complete replicas elect.
    Wait,
    /// Vote for a replica with a longer log.
    Vote,
    /// Campaign: this replica has the longest log.
    Campaign,
}

impl<R: Runtime> Supervisor<R> {
    /// Rejoins a restored replica to its group. `placement` is used as the voter list if the log lists no other
    /// voters.
    pub fn rejoin<'a>(&'a self, raft: &'a RaftShard<R>, placement: Vec<ReplicaRecord>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let placement: Vec<_> = placement.iter().map(|record| (record.replica, record.node)).collect();
            let was_in_time = raft.is_incomplete();
            if !self.links().peers().is_empty() {
                let _ = R::timeout(WAIT_FOR_LEADER, self.volume.rejoin(raft)).await;
            }
            let ((), may_have_lost) = join(self.volume.rejoin(raft), self.catch_up(raft, &placement)).await;
            if may_have_lost || !was_in_time {
                // The new incarnation restarts the replicas, and a replica that is still incomplete at that point
                // would need a leader elected without it.
                let until = R::uptime() + WAIT_FOR_OTHERS;
                let voters = raft.status().borrow().voters.clone();
                while R::uptime() < until && self.logs(raft, &voters).await.values().any(|log| log.incomplete)
                {
                    R::sleep(CHECK_INTERVAL).await;
                }
                self.report_loss(raft.group());
            }
            self.volume.set_rejoined(raft.group());
        })
    }

    /// Waits until the replica is complete. Returns `true` if the group continued despite possibly missing
    /// entries.
    pub fn catch_up<'a>(
        &'a self,
        raft: &'a RaftShard<R>,
        placement: &'a [(ReplicaId, NodeId)],
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let begun = R::uptime();
            let mut may_have_lost = false;
            while raft.is_incomplete() {
                let status = raft.status().borrow().clone();
                if status.serving.is_none() {
                    let members = if status.voters.len() <= 1 && !placement.is_empty() {
                        placement
                    } else {
                        &status.voters
                    };
                    let logs = self.logs(raft, members).await;
                    let voters: Vec<ReplicaId> = members.iter().map(|(voter, _)| *voter).collect();
                    let next = next(
                        raft.replica(),
                        &voters,
                        &logs,
                        R::uptime().saturating_sub(begun) >= WAIT_FOR_OTHERS,
                    );
                    match next {
                        Next::Wait => {}
                        Next::Vote => raft.vote_incomplete(),
                        Next::Campaign => {
                            raft.campaign_incomplete();
                            // The copy predates the group, and no other replica has a log either.
                            if raft.last_entry().is_none()
                                && let Err(error) = raft.initialize(members.iter().copied().collect()).await
                            {
                                tracing::warn!(group = %raft.group(), %error, "failed to initialize the group");
                            }
                        }
                    }
                    if next != Next::Wait && !may_have_lost {
                        may_have_lost = true;
                        tracing::warn!(
                            group = %raft.group(), replicas = logs.len(), voters = voters.len(),
                            "most replicas of this group were restored or had a machine crash (storage.log.sync: \
                             none): continuing with the remaining entries; the last writes may be lost"
                        );
                    }
                }
                R::sleep(CHECK_INTERVAL).await;
            }
            may_have_lost
        })
    }

    /// Returns whether all voters of a group reply, and none is incomplete.
    pub async fn is_group_complete(&self, raft: &RaftShard<R>) -> bool {
        let voters = raft.status().borrow().voters.clone();
        let logs = self.logs(raft, &voters).await;
        logs.len() >= voters.len() && logs.values().all(|log| !log.incomplete)
    }

    /// Returns the log ends of this replica and of all other voters that reply.
    async fn logs(&self, raft: &RaftShard<R>, voters: &[(ReplicaId, NodeId)]) -> BTreeMap<ReplicaId, LogEnd> {
        let (links, request) = (self.links(), &Message::Log { group: raft.group() });
        let others: Vec<_> = voters.iter().copied().filter(|(voter, _)| *voter != raft.replica()).collect();
        let asked = others.into_iter().map(|(voter, node)| async move {
            match links.ask(PeerId(node.0), request).await {
                Ok(Reply::Log(end)) => Some((voter, end)),
                _ => None,
            }
        });
        join_all(asked).await.into_iter().flatten().chain([(raft.replica(), LogEnd::of(raft))]).collect()
    }
}

fn next(me: ReplicaId, voters: &[ReplicaId], logs: &BTreeMap<ReplicaId, LogEnd>, has_waited: bool) -> Next {
    let incomplete = logs.values().filter(|log| log.incomplete).count();
    let majority = voters.len() / 2 + 1;
    let all_answered = voters.iter().all(|voter| logs.contains_key(voter));
    // A replica that does not reply counts as complete, because it may have the entries that the others lost.
    if !voters.contains(&me) || voters.len() - incomplete >= majority || !(all_answered || has_waited) {
        return Next::Wait;
    }
    let most = voters.iter().filter_map(|voter| Some((logs.get(voter)?.last, *voter))).max();
    if most.is_some_and(|(_, voter)| voter == me) { Next::Campaign } else { Next::Vote }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTERS: [ReplicaId; 3] = [ReplicaId(1), ReplicaId(2), ReplicaId(3)];

    /// Replicas with the index of their last entry, and whether they are incomplete.
    fn logs(ends: &[(u64, u64, bool)]) -> BTreeMap<ReplicaId, LogEnd> {
        let end = |last, incomplete| LogEnd { last: Some((1, last)), incomplete };
        ends.iter()
            .map(|(replica, last, incomplete)| (ReplicaId(*replica), end(*last, *incomplete)))
            .collect()
    }

    fn next_of(me: u64, ends: &[(u64, u64, bool)], has_waited: bool) -> Next {
        next(ReplicaId(me), &VOTERS, &logs(ends), has_waited)
    }

    #[test]
    fn minority_with_data_loss_waits_indefinitely_for_a_complete_majority() {
        assert_eq!(next_of(1, &[(1, 5, true), (2, 9, false), (3, 9, false)], true), Next::Wait);
        // The third replica may have the entries that this one lost.
        assert_eq!(next_of(1, &[(1, 5, true), (2, 4, false)], true), Next::Wait);
        assert_eq!(next_of(1, &[(1, 5, true)], true), Next::Wait);
    }

    #[test]
    fn majority_with_data_loss_continues_under_the_most_complete_replica() {
        let all = [(1, 5, true), (2, 9, true), (3, 7, true)];
        assert_eq!([1, 2, 3].map(|me| next_of(me, &all, false)), [Next::Vote, Next::Campaign, Next::Vote]);
        let one_is_complete = [(1, 5, true), (2, 9, true), (3, 10, false)];
        assert_eq!([1, 2].map(|me| next_of(me, &one_is_complete, false)), [Next::Vote, Next::Vote]);
        let equal = [(1, 5, true), (2, 5, true), (3, 5, true)];
        assert_eq!([1, 2, 3].map(|me| next_of(me, &equal, false)), [Next::Vote, Next::Vote, Next::Campaign]);
    }

    #[test]
    fn majority_waits_a_limited_time_for_an_absent_replica() {
        let two = [(1, 5, true), (2, 9, true)];
        assert_eq!([1, 2].map(|me| next_of(me, &two, false)), [Next::Wait, Next::Wait]);
        assert_eq!([1, 2].map(|me| next_of(me, &two, true)), [Next::Vote, Next::Campaign]);
    }
}
