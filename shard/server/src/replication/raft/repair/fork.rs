//! Checks each message from a leader against this replica's committed entries before openraft sees it.
//!
//! Raft assumes that a leader has every committed entry, and openraft does not compare the logs below its commit index. A
//! majority with a restored data directory breaks that assumption. Without this check, a replica that holds the lost
//! entries would apply the new ones on top of them.

use std::sync::{Arc, Mutex};

use odgm_shard_protocol::object::ReplicaId;
use odgm_storage::log::RaftLogStorage;
use odgm_storage::unpoisoned::Unpoisoned;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::Notify;

use super::incomplete::Recovery;
use crate::replication::raft::store::state_machine::{Raft, ReplicaState};
use crate::replication::raft::types::{LogId, Types, Vote, position};
use crate::replication::raft::wire::encode::decode_vote;
use crate::runtime::Runtime;
use crate::state::Position;

/// Proof that the history of a group has forked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fork {
    /// A leader that this replica would have to follow has a different history.
    Abandoned,
    /// A leader of an earlier term, or a second leader of the same term, has a different history.
    Disputed { leader: ReplicaId, term: u64 },
}

/// Admits the messages of leaders to one replica.
pub(crate) struct ForkCheck<R: Runtime> {
    raft: Raft<R>,
    log: Arc<dyn RaftLogStorage>,
    state: Arc<ReplicaState>,
    recovery: Arc<Recovery>,
    /// The last entry of the log when the replica started.
    pub(crate) last_at_start: Option<Position>,
    found: Mutex<Option<Fork>>,
    notify: Notify,
}

impl<R: Runtime> ForkCheck<R> {
    pub(crate) fn new(
        raft: Raft<R>,
        log: Arc<dyn RaftLogStorage>,
        state: Arc<ReplicaState>,
        recovery: Arc<Recovery>,
    ) -> Arc<Self> {
        let last_at_start = log.state().last;
        Arc::new(ForkCheck {
            raft,
            log,
            state,
            recovery,
            last_at_start,
            found: Mutex::default(),
            notify: Notify::new(),
        })
    }

    /// Admits an append or a heartbeat.
    ///
    /// # Errors
    /// Returns the reason for the rejection.
    pub(crate) async fn admit_append(&self, request: &AppendEntriesRequest<Types<R>>) -> Result<(), String> {
        let entries = request.entries.iter().map(|entry| position(&entry.log_id));
        let held = request.prev_log_id.iter().map(position).chain(entries);
        self.admit(&request.vote, request.leader_commit.as_ref(), held).await
    }

    /// Admits the offer of a snapshot that ends at `last`.
    ///
    /// # Errors
    /// Returns the reason for the rejection.
    pub(crate) async fn admit_snapshot(&self, vote: &Vote, last: Option<&LogId>) -> Result<(), String> {
        self.admit(vote, last, std::iter::empty()).await
    }

    /// `committed` is committed at the sender, and `held` are positions in its log, in order.
    async fn admit(
        &self,
        vote: &Vote,
        committed: Option<&LogId>,
        held: impl Iterator<Item = Position> + Send,
    ) -> Result<(), String> {
        let (leader, term) = (vote.leader_id.voted_for, vote.leader_id.term);
        if !self.recovery.follows(term) {
            return Err("this replica was restored or has forked, and does not follow this leader".to_owned());
        }
        // The vote is read last: an entry is applied only after the vote of its leader was saved.
        let Some(own) = self.state.applied().max(self.log.committed()) else { return Ok(()) };
        let own_vote = self.log.vote().and_then(|bytes| decode_vote(bytes).ok());
        let own_term = own_vote.map_or(0, |vote| vote.leader_id.term).max(own.term);
        let is_rival = own_vote.is_some_and(|own| {
            own.committed && own.leader_id.term == term && own.leader_id.voted_for != leader
        });
        // A deposed leader may hold entries that were never committed.
        let is_current = term >= own_term && !is_rival;
        let claimed = committed.map(position).into_iter().chain(held.filter(|_| is_current));
        if !is_rival && !self.contradicts(own, claimed).await {
            return Ok(());
        }
        let fork =
            if is_current { Fork::Abandoned } else { Fork::Disputed { leader: ReplicaId(leader), term } };
        if is_current {
            self.recovery.set_forked();
        }
        let mut found = self.found.lock().unpoisoned();
        if *found != Some(Fork::Abandoned) {
            *found = Some(fork);
        }
        self.notify.notify_one();
        Err("this replica has committed a different history".to_owned())
    }

    async fn contradicts(&self, own: Position, claimed: impl Iterator<Item = Position> + Send) -> bool {
        let mut earlier = Vec::new();
        for other in claimed {
            if cannot_share_a_log(own, other) {
                return true;
            }
            if other.term < own.term {
                earlier.push(other);
            }
        }
        if earlier.is_empty() {
            return false;
        }
        // Reached only after a leader change: look up the terms of the earlier entries.
        let differs = move |state: &openraft::RaftState<Types<R>>| {
            earlier
                .iter()
                .any(|other| state.log_ids.get(other.index).is_some_and(|id| position(&id) != *other))
        };
        self.raft.with_raft_state(differs).await.unwrap_or(false)
    }

    /// Waits for the next proof of a fork. Supports only one caller.
    pub(crate) async fn next(&self) -> Fork {
        loop {
            if let Some(fork) = self.found.lock().unpoisoned().take() {
                return fork;
            }
            self.notify.notified().await;
        }
    }
}

/// Returns whether two positions cannot be in the same log, given that terms never decrease.
fn cannot_share_a_log(one: Position, other: Position) -> bool {
    (one.term < other.term && one.index >= other.index) || (one.term > other.term && one.index <= other.index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_share_a_log_unless_a_term_would_decrease() {
        let own = Position { term: 3, index: 40 };
        let shares = |(term, index)| !cannot_share_a_log(own, Position { term, index });
        assert!([(2, 39), (3, 1), (3, 40), (3, 90), (4, 41)].into_iter().all(shares));
        assert!(![(2, 40), (2, 90), (4, 40), (4, 20)].into_iter().any(shares));
    }
}
