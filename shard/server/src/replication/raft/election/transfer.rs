//! Leadership transfer (Raft dissertation, section 3.10). The target must be a responsive voter that has
//! caught up, and the transfer has a deadline.
//!
//! The group remains available while the leader waits for a successor to qualify. Once openraft starts the
//! transfer, it rejects reads and writes and sends no heartbeats for the rest of its term. This must not be
//! undone: the successor is elected without waiting for leases, and the message that triggers its election
//! may arrive at any later time. So after an election timeout, openraft abandons a transfer by campaigning for
//! the next term, where the late message has no effect.

use std::time::Duration;

use odgm_shard_protocol::object::{NodeId, ReplicaId};
use openraft::RaftMetrics;
use openraft_rt::{Instant as _, WatchReceiver};

use crate::replication::raft::RaftShard;
use crate::replication::raft::metrics::wait_until;
use crate::replication::raft::store::state_machine::Raft;
use crate::replication::raft::types::{Types, Vote};
use crate::runtime::Runtime;
use crate::{Error, Result};

/// Number of election timeouts for which a leader waits for a successor to qualify.
const QUALIFY_TIMEOUTS: u32 = 4;

impl<R: Runtime> RaftShard<R> {
    /// Transfers leadership to a voter and waits until that voter is the leader.
    ///
    /// # Errors
    /// Same as [`RaftShard::transfer_leader_to_any`].
    pub async fn transfer_leader(&self, to: ReplicaId) -> Result<()> {
        self.transfer_leader_to_any(&[to]).await.map(drop)
    }

    /// Transfers leadership to the first candidate that responds and has all entries logged before the call.
    /// Waits until a candidate is the leader, and returns it. Once started, a transfer completes or is
    /// abandoned even if the future is dropped.
    ///
    /// # Errors
    /// [`Error::NotLeader`]; [`Error::Invalid`] if a candidate is not a voter; [`Error::Unavailable`] if no
    /// candidate qualifies, which changes nothing, or if the successor does not take over within
    /// `election_max`, after which the group elects a leader as usual; [`Error::Timeout`] if the group has no
    /// leader within the configured deadline.
    pub async fn transfer_leader_to_any(&self, candidates: &[ReplicaId]) -> Result<ReplicaId> {
        let (vote, last) = self.check_candidates(candidates)?;
        if candidates.contains(&self.replica) {
            return Ok(self.replica);
        }
        let successor = self.await_successor(candidates, vote, last).await?;
        if let Some(to) = successor {
            drop(R::spawn(hand_over::<R>(
                self.raft.clone(),
                vote.leader_id.term,
                to,
                self.options.election_max,
            )));
        }
        let has_next_leader = move |metrics: &RaftMetrics<Types<R>>| {
            metrics.current_term > vote.leader_id.term && metrics.current_leader.is_some()
        };
        let elected = wait_until(&self.raft, self.options.deadline, has_next_leader).await;
        let leader = self.raft.metrics().borrow_watched().current_leader.map(ReplicaId);
        let target = leader.filter(|leader| candidates.contains(leader));
        if target.is_none() {
            let (group, term) = (self.group(), vote.leader_id.term);
            tracing::warn!(%group, term, "leadership transfer failed: the target was not elected");
        }
        elected?;
        target.ok_or_else(|| {
            Error::Unavailable("leadership transfer failed: the target was not elected".to_owned())
        })
    }

    /// Waits until a voter has replied to a new message and has all entries so far. Changes nothing.
    pub(crate) async fn qualify(&self, to: ReplicaId) -> Result<()> {
        let (vote, last) = self.check_candidates(&[to])?;
        self.await_successor(&[to], vote, last).await?.map(drop).ok_or(Error::NotLeader { serving: None })
    }

    /// Ends `term` in favor of `successor`, whether or not it responds, if this replica still leads in that term.
    pub(crate) async fn resign(&self, term: u64, successor: ReplicaId) {
        if self.raft.metrics().borrow_watched().current_term == term {
            tracing::warn!(group = %self.group(), term, "leadership transfer failed; starting an election");
            hand_over::<R>(self.raft.clone(), term, successor, self.options.election_max).await;
        }
    }

    /// Validates the candidates. Returns this leader's vote and last log index.
    fn check_candidates(&self, candidates: &[ReplicaId]) -> Result<(Vote, Option<u64>)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        if metrics.current_leader != Some(self.replica.0) {
            let serving = metrics.current_leader.and_then(|leader| membership.get_node(&leader));
            return Err(Error::NotLeader { serving: serving.map(|member| NodeId(member.node)) });
        }
        match candidates.iter().find(|to| !membership.voter_ids().any(|voter| voter == to.0)) {
            Some(to) => Err(Error::Invalid(format!("replica {to} is not a voter"))),
            None => Ok((metrics.vote, metrics.last_log_index)),
        }
    }

    /// Waits until a candidate has acknowledged a message sent after this call and has the log up to `last`.
    /// Returns `None` if this replica loses leadership first.
    async fn await_successor(
        &self,
        candidates: &[ReplicaId],
        vote: Vote,
        last: Option<u64>,
    ) -> Result<Option<ReplicaId>> {
        let unqualified = || {
            let reason = "leadership was not transferred: the target is unreachable or has not caught up";
            Error::Unavailable(reason.to_owned())
        };
        let peers = self.router.links().peers();
        let is_connected = |to: &ReplicaId| {
            self.member(*to).is_some_and(|member| peers.keys().any(|peer| peer.0 == member.node))
        };
        let connected: Vec<ReplicaId> = candidates.iter().copied().filter(is_connected).collect();
        if connected.is_empty() {
            return Err(unqualified());
        }
        let (_heartbeating, began) = (self.liveness.heartbeating(), R::Instant::now());
        self.raft.trigger().heartbeat().await.map_err(|fatal| Error::Unavailable(fatal.to_string()))?;
        let successor = |metrics: &RaftMetrics<Types<R>>| {
            connected.iter().copied().find(|to| {
                let answered = metrics.heartbeat.as_ref().and_then(|sent| *sent.get(&to.0)?);
                let matched = metrics.replication.as_ref().and_then(|matched| *matched.get(&to.0)?);
                answered.is_some_and(|sent| *sent >= began) && matched.map(|id| id.index) >= last
            })
        };
        let timeout = self.options.deadline.min(self.options.election_max * QUALIFY_TIMEOUTS);
        let is_decided =
            |metrics: &RaftMetrics<Types<R>>| metrics.vote != vote || successor(metrics).is_some();
        // The outcome is read from the metrics below.
        let _ = wait_until(&self.raft, timeout, is_decided).await;
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.vote != vote {
            return Ok(None);
        }
        successor(&metrics).map(Some).ok_or_else(unqualified)
    }
}

/// Notifies the voters that `to` is to become leader, and waits up to `deadline` for the end of `term`.
async fn hand_over<R: Runtime>(raft: Raft<R>, term: u64, to: ReplicaId, deadline: Duration) {
    if raft.trigger().transfer_leader(to.0).await.is_ok() {
        // At the deadline, openraft campaigns by itself.
        let _ = wait_until(&raft, deadline, |metrics| metrics.current_term > term).await;
    }
}
