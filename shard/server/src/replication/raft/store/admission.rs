//! Admission of appends on a follower that is low on disk space.
//!
//! The follower rejects values that the group can commit without it. This preserves the space that it needs
//! to catch up later: from the log once its disk has grown, or from a snapshot once objects have been
//! deleted. It accepts entries that the group cannot commit without it; otherwise subsequent deletes could
//! not be committed.

use std::sync::Arc;

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_transport::link::PeerId;
use openraft::raft::AppendEntriesRequest;
use openraft_rt::WatchReceiver;

use super::state_machine::{Raft, ReplicaState};
use crate::replication::raft::types::{Entry, EntryPayload, Types, position};
use crate::replication::raft::wire::encode::decode_batch;
use crate::replication::raft::wire::router::RaftRouter;
use crate::runtime::Runtime;

/// Decides which appends one replica accepts.
pub(crate) struct Admission<R: Runtime> {
    router: Arc<RaftRouter<R>>,
    raft: Raft<R>,
    state: Arc<ReplicaState>,
    group: GroupId,
    /// The sender and number of the last rejected stream. Its later appends would leave a gap in the log.
    refused: Option<(u64, u64)>,
    /// The highest commit index that a leader has sent after committing an entry itself. Until then, openraft's leader
    /// sends an old one, or none.
    committed: Option<u64>,
}

impl<R: Runtime> Admission<R> {
    pub(crate) fn new(
        router: Arc<RaftRouter<R>>,
        raft: Raft<R>,
        state: Arc<ReplicaState>,
        group: GroupId,
    ) -> Self {
        Admission { router, raft, state, group, refused: None, committed: None }
    }

    /// Returns whether to accept an append from the stream with this sender and number.
    pub(crate) fn admits(&mut self, stream: (u64, u64), append: &AppendEntriesRequest<Types<R>>) -> bool {
        let commit =
            append.leader_commit.filter(|commit| position(commit).term == append.vote.leader_id.term);
        self.committed = self.committed.max(commit.map(|commit| commit.index));
        if self.refused == Some(stream) {
            return false;
        }
        let admitted = !self.router.is_disk_full() && !self.rejects(append);
        self.refused = (!admitted).then_some(stream);
        let (Some(first), Some(last)) = (append.entries.first(), append.entries.last()) else {
            return admitted;
        };
        let (room, unapplied) = (self.router.room(), &self.state.unapplied);
        unapplied.release_from(position(&first.log_id));
        if admitted {
            room.catches_up(self.group);
            unapplied
                .push(position(&last.log_id), room.reserve_values(append.entries.iter().map(bytes).sum()));
            // The entries may be repeats of applied ones.
            unapplied.release_through(self.state.applied());
        } else {
            room.falls_behind(self.group);
        }
        admitted
    }

    fn rejects(&self, append: &AppendEntriesRequest<Types<R>>) -> bool {
        // The cluster's records are small, and a node needs them in order to be replaced.
        if self.group == GroupId::SYSTEM || self.router.room().take(append.entries.iter().map(bytes).sum()) {
            return false;
        }
        let Some(first) = append.entries.iter().find(|entry| may_add(entry)) else { return false };
        let is_backlog = match self.committed {
            Some(committed) => committed >= first.log_id.index,
            // After a restart, an absent voter may have committed all entries of earlier terms. They are taken only if
            // they are few.
            None => {
                append.entries.iter().all(|it| position(&it.log_id).term < append.vote.leader_id.term)
                    && self.has_absent_voter()
            }
        };
        is_backlog || self.is_spare()
    }

    fn has_absent_voter(&self) -> bool {
        let members = self.raft.metrics().borrow_watched().membership_config.clone();
        let mut voters = members.voter_ids().filter_map(|voter| members.membership().get_node(&voter));
        voters.any(|voter| self.router.links().epoch_of(PeerId(voter.node)).is_none())
    }

    /// Returns whether the group can commit without this replica and without others that are low on disk
    /// space.
    fn is_spare(&self) -> bool {
        let members = self.raft.metrics().borrow_watched().membership_config.clone();
        let node = |voter: &u64| Some(NodeId(members.membership().get_node(voter)?.node));
        let mut configurations = members.get_joint_config().iter();
        configurations.all(|voters| self.router.room().has_majority_elsewhere(voters.iter().filter_map(node)))
    }
}

fn bytes(entry: &Entry) -> u64 {
    match &entry.payload {
        EntryPayload::Normal(payload) => payload.0.len() as u64,
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

fn may_add(entry: &Entry) -> bool {
    let EntryPayload::Normal(payload) = &entry.payload else { return false };
    decode_batch(payload).is_ok_and(|batch| batch.commands.iter().any(|command| command.operation.may_add()))
}
