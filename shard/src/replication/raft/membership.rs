//! Membership and elections of the group, as the node asks for them. Every call may be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;

use odgm_storage::unpoisoned::Unpoisoned;
use openraft::ChangeMembers;
use openraft::errors::{ChangeMembershipError, ClientWriteError, InitializeError, RaftError};
use openraft_rt::{Instant as _, WatchReceiver};

use super::RaftShard;
use super::recovery::Part;
use super::types::{Member, Types};
use super::waking::wait_for_lease;
use super::writes::refusal;
use crate::cluster::ReplicaRecord;
use crate::cluster::votes::Votes;
use crate::object::{NodeId, ReplicaId};
use crate::runtime::Runtime;
use crate::{Error, Result};

impl<R: Runtime> RaftShard<R> {
    /// Bootstraps the group with these voters. It changes nothing when the group exists. Called on one of them, or on all of
    /// them with the same members.
    ///
    /// # Errors
    /// [`Error::Invalid`] when this replica is none of them.
    pub async fn initialize(&self, members: BTreeMap<ReplicaId, NodeId>) -> Result<()> {
        match self.raft.initialize(Self::members(members)).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotInMembers(error))) => {
                Err(Error::Invalid(error.to_string()))
            }
            Err(RaftError::Fatal(fatal)) => Err(Error::Unavailable(fatal.to_string())),
        }
    }

    /// Makes this replica the likely first leader of a new group. All replicas vote for themselves when they bootstrap it, so
    /// nobody wins. This one stands again before the others do: the group serves sooner, and leadership need not move later.
    /// Call it before [`RaftShard::initialize`]. A replica that has voted before does nothing.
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

    /// Adds a replica that learns and has no vote, and begins to send to it; does not wait until it has
    /// caught up (see [`RaftShard::progress`]). Idempotent. On the leader only.
    ///
    /// # Errors
    /// As [`RaftShard::change_membership`].
    pub async fn add_learner(&self, replica: ReplicaId, node: NodeId) -> Result<()> {
        let member = Member { node: node.0 };
        if self.member(replica) == Some(member) {
            return Ok(());
        }
        self.within_deadline(self.raft.add_learner(replica.0, member, false)).await
    }

    /// Gives votes to learners and removes voters, in one change. Removed voters leave the group.
    /// Idempotent. On the leader only; a leader that removes itself steps down afterwards.
    ///
    /// # Errors
    /// [`Error::Busy`] while another change is under way, [`Error::Invalid`] for a replica that is no learner yet
    /// and when no voter would be left, [`Error::NotLeader`]; [`Error::Timeout`] and
    /// [`Error::Unavailable`] leave it open whether it happened.
    pub async fn change_membership(
        &self,
        add: BTreeSet<ReplicaId>,
        remove: BTreeSet<ReplicaId>,
    ) -> Result<()> {
        let membership = self.raft.metrics().borrow_watched().membership_config.clone();
        // The voters of both sets, as the status shows them: an interrupted change may have to be taken back.
        let mut target: BTreeSet<u64> = membership.membership().voter_ids().collect();
        target.extend(add.iter().map(|replica| replica.0));
        target.retain(|replica| !remove.contains(&ReplicaId(*replica)));
        if self.settled_voters().as_ref() == Some(&target) {
            return Ok(());
        }
        let change = ChangeMembers::ReplaceAllVoters(target);
        self.within_deadline(self.raft.change_membership(change, false)).await
    }

    /// Removes a learner. Idempotent. On the leader only.
    ///
    /// # Errors
    /// As [`RaftShard::change_membership`]; [`Error::Invalid`] for a voter.
    pub async fn remove_learner(&self, replica: ReplicaId) -> Result<()> {
        if self.member(replica).is_none() {
            return Ok(());
        }
        let change = ChangeMembers::RemoveNodes(BTreeSet::from([replica.0]));
        self.within_deadline(self.raft.change_membership(change, false)).await
    }

    /// Whether this replica leads the group, and the removal of another one is committed: no later leader counts on that
    /// one again.
    pub fn is_without(&self, replica: ReplicaId) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = &metrics.membership_config;
        let is_agreed = membership.log_id().as_ref() <= metrics.last_applied.as_ref();
        is_agreed && membership.get_node(&replica.0).is_none() && self.serves()
    }

    /// The voters of the group; `None` unless this replica leads it.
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

    /// Stands for election now (with pre-vote), without waiting for the election timeout: for when the leader's node is
    /// known to be gone. The others refuse while their leader's lease lasts. Shortly after its start this replica does
    /// nothing, since it may have granted a lease before.
    ///
    /// # Errors
    /// [`Error::Unavailable`] when the replica is stopped.
    pub async fn campaign(&self) -> Result<()> {
        let holds_lease = self.votes_from.is_some_and(|start| R::Instant::now() < start);
        // A replica that hibernates wakes by itself: a node that is gone may have led thousands of groups.
        if holds_lease || self.recovery.part() < Part::Campaigns || self.hibernates() {
            return Ok(());
        }
        let asked = self.raft.trigger().elect(true).await;
        asked.map_err(|fatal| Error::Unavailable(fatal.to_string()))
    }

    /// Sends to a replica again without waiting: for when its node is known to be back.
    ///
    /// # Errors
    /// [`Error::Unavailable`] when the replica is stopped.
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
        // A leader that was removed leads until the others know of it. openraft takes no change from it then.
        if self.member(self.replica).is_none() {
            return Err(Error::NotLeader { serving: None });
        }
        self.hibernation.note_use();
        let (deadline, began) = (self.options.deadline, R::Instant::now());
        wait_for_lease(&self.hibernation, &self.options).await;
        match R::timeout(deadline.saturating_sub(began.elapsed()), change).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
            )))) => Err(Error::Busy("another change of membership is under way")),
            Ok(Err(RaftError::APIError(error))) => Err(refusal(error)),
            Ok(Err(RaftError::Fatal(fatal))) => Err(Error::Unavailable(fatal.to_string())),
            Err(_) => Err(Error::Timeout(deadline)),
        }
    }
}
