//! Membership changes and elections requested by the node. Every call can be retried safely.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;

use odgm_shard_protocol::object::{NodeId, ReplicaId};
use odgm_storage::unpoisoned::Unpoisoned;
use openraft::ChangeMembers;
use openraft::errors::{ChangeMembershipError, ClientWriteError, InitializeError, RaftError};
use openraft_rt::{Instant as _, WatchReceiver};

use super::RaftShard;
use super::heartbeats::group::renew_write_lease;
use super::repair::incomplete::Part;
use super::types::{Member, Types};
use super::writes::refusal;
use crate::cluster::ReplicaRecord;
use crate::cluster::votes::Votes;
use crate::runtime::Runtime;
use crate::{Error, Result};

impl<R: Runtime> RaftShard<R> {
    /// Bootstraps the group with these voters. Does nothing if the group exists. Call it on one of the
    /// voters, or on all of them with the same members.
    ///
    /// # Errors
    /// [`Error::Invalid`] if this replica is not one of `members`.
    pub async fn initialize(&self, members: BTreeMap<ReplicaId, NodeId>) -> Result<()> {
        match self.raft.initialize(Self::members(members)).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(error)) => Err(Error::Invalid(error.to_string())),
            Err(RaftError::Fatal(fatal)) => Err(Error::Unavailable(fatal.to_string())),
        }
    }

    /// Makes this replica the likely first leader of a new group. All replicas vote for themselves at
    /// bootstrap, so none wins. This replica campaigns again before the others do, so the group is available
    /// sooner and leadership need not be transferred later. Call it before [`RaftShard::initialize`]. Does
    /// nothing if the replica has voted before.
    pub(crate) fn campaign_early(&self) {
        if self.log.vote().is_some() || self.recovery.part() < Part::Campaigns {
            return;
        }
        let (raft, stop, interval) = (self.raft.clone(), self.stop.clone(), self.options.election_min / 4);
        let campaigning = async move {
            for _ in 0..3 {
                R::sleep(interval).await;
                let vote = raft.metrics().borrow_watched().vote;
                if vote.committed || vote.leader_id.term > 1 || raft.trigger().elect(true).await.is_err() {
                    return;
                }
            }
        };
        self.tasks.lock().unpoisoned().push(R::spawn(async move {
            let _ = stop.run_until_cancelled(campaigning).await;
        }));
    }

    /// Adds a non-voting replica and starts replicating to it. Does not wait for it to catch up (see
    /// [`RaftShard::progress`]). Idempotent. Leader only.
    ///
    /// # Errors
    /// Same as [`RaftShard::change_membership`].
    pub async fn add_learner(&self, replica: ReplicaId, node: NodeId) -> Result<()> {
        let member = Member { node: node.0 };
        if self.member(replica) == Some(member) {
            return Ok(());
        }
        self.within_deadline(self.raft.add_learner(replica.0, member, false)).await
    }

    /// Promotes learners and removes voters in one change. Removed voters leave the group. Idempotent. Leader
    /// only; a leader that removes itself steps down afterwards.
    ///
    /// # Errors
    /// [`Error::Busy`] while another change is in progress, [`Error::Invalid`] if a replica is not yet a
    /// learner or no voter would remain, and [`Error::NotLeader`]. After [`Error::Timeout`] or
    /// [`Error::Unavailable`] the outcome is unknown.
    pub async fn change_membership(
        &self,
        add: BTreeSet<ReplicaId>,
        remove: BTreeSet<ReplicaId>,
    ) -> Result<()> {
        let membership = self.raft.metrics().borrow_watched().membership_config.clone();
        // Start from the voters of both sets, as the status reports them: an interrupted change may have to
        // be reverted.
        let mut target: BTreeSet<u64> = membership.membership().voter_ids().collect();
        target.extend(add.iter().map(|replica| replica.0));
        target.retain(|replica| !remove.contains(&ReplicaId(*replica)));
        if self.settled_voters().as_ref() == Some(&target) {
            return Ok(());
        }
        let change = ChangeMembers::ReplaceAllVoters(target);
        self.within_deadline(self.raft.change_membership(change, false)).await
    }

    /// Like [`RaftShard::change_membership`], but voters that are not in `voters` stay as learners.
    ///
    /// # Errors
    /// Same as [`RaftShard::change_membership`].
    pub async fn set_voters(&self, voters: BTreeSet<ReplicaId>) -> Result<()> {
        let change = ChangeMembers::ReplaceAllVoters(voters.into_iter().map(|voter| voter.0).collect());
        self.within_deadline(self.raft.change_membership(change, true)).await
    }

    /// Removes a learner. Idempotent. Leader only.
    ///
    /// # Errors
    /// Same as [`RaftShard::change_membership`], and [`Error::Invalid`] if the replica is a voter.
    pub async fn remove_learner(&self, replica: ReplicaId) -> Result<()> {
        if self.member(replica).is_none() {
            return Ok(());
        }
        let change = ChangeMembers::RemoveNodes(BTreeSet::from([replica.0]));
        self.within_deadline(self.raft.change_membership(change, false)).await
    }

    /// Returns whether this replica is the leader and the removal of `replica` is committed, so that no later
    /// leader relies on `replica`.
    pub fn is_without(&self, replica: ReplicaId) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = &metrics.membership_config;
        let is_agreed = membership.log_id().as_ref() <= metrics.last_applied.as_ref();
        is_agreed && membership.get_node(&replica.0).is_none() && self.serves()
    }

    /// Returns the voters of the group, or `None` if this replica is not the leader.
    pub fn votes(&self) -> Option<Votes> {
        if !self.serves() {
            return None;
        }
        let progress = self.progress();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let record = |replica: &u64| {
            let node =
                membership.get_node(replica).map_or_else(NodeId::default, |member| NodeId(member.node));
            ReplicaRecord { replica: ReplicaId(*replica), node }
        };
        let quorums = membership.get_joint_config().iter();
        let behind = progress.iter().filter(|other| !other.has_caught_up());
        Some(Votes {
            term: metrics.current_term,
            quorums: quorums.map(|voters| voters.iter().map(record).collect()).collect(),
            behind: behind.map(|other| other.replica).collect(),
        })
    }

    /// Starts an election (with pre-vote) without waiting for the election timeout. Use it when the leader's
    /// node is known to be down. The other replicas refuse to vote until their leader's lease expires. Does
    /// nothing while this replica may have granted a lease, or while it waits for its turn to campaign.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the replica is stopped.
    pub async fn campaign(&self) -> Result<()> {
        let holds_lease = self.votes_from.is_some_and(|start| R::Instant::now() < start);
        if holds_lease || self.recovery.part() < Part::Campaigns || !self.liveness.suspect_leader() {
            return Ok(());
        }
        let asked = self.raft.trigger().elect(true).await;
        asked.map_err(|fatal| Error::Unavailable(fatal.to_string()))
    }

    /// Resumes sending to a replica without backoff. Use it when the replica's node is known to be up again.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the replica is stopped.
    pub async fn retry_now(&self, replica: ReplicaId) -> Result<()> {
        let asked = self.raft.trigger().reset_backoff([replica.0]).await;
        asked.map_err(|fatal| Error::Unavailable(fatal.to_string()))
    }

    pub(super) fn member(&self, replica: ReplicaId) -> Option<Member> {
        self.raft.metrics().borrow_watched().membership_config.get_node(&replica.0).copied()
    }

    async fn within_deadline<T: Send>(
        &self,
        change: impl Future<Output = std::result::Result<T, RaftError<Types<R>, ClientWriteError<Types<R>>>>>
        + Send,
    ) -> Result<()> {
        // A removed leader remains the leader until the others learn of its removal, but openraft rejects its
        // changes.
        if self.member(self.replica).is_none() {
            return Err(Error::NotLeader { serving: None });
        }
        // A change has two steps, and openraft needs its lease for both.
        let _heartbeating = self.liveness.heartbeating();
        let (deadline, began) = (self.options.deadline, R::Instant::now());
        renew_write_lease(&self.raft, &self.liveness).await;
        match R::timeout(deadline.saturating_sub(began.elapsed()), change).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
            )))) => Err(Error::Busy("another membership change is in progress")),
            Ok(Err(RaftError::APIError(error))) => Err(refusal(error)),
            Ok(Err(RaftError::Fatal(fatal))) => Err(Error::Unavailable(fatal.to_string())),
            Err(_) => Err(Error::Timeout(deadline)),
        }
    }
}
