//! The follower's side of [`Liveness`]: contact with the leader, and the promise made to it.

use odgm_transport::link::PeerId;

use super::super::promise::{Ballots, Leader};
use super::super::standing::Standing;
use super::{Liveness, RaftRole, State};
use crate::runtime::Runtime;

impl<R: Runtime> Liveness<R> {
    /// Records an append or a heartbeat of the group. Call it before the message is passed to openraft.
    pub(crate) fn hear_leader(&self) -> Ballots {
        let mut state = self.lock();
        state.active = self.now();
        self.note_contact(&mut state);
        state.promise.ballots()
    }

    /// Records that openraft accepted a heartbeat, for which [`Liveness::hear_leader`] returned `seen`.
    pub(crate) fn accept_leader(&self, leader: Leader, seen: Ballots) {
        let promise = &mut self.lock().promise;
        promise.accept(leader, seen);
        promise.renew(leader, self.now() + self.options.election_max);
    }

    /// Answers a node heartbeat. Returns `false` if the replica needs a heartbeat of the group instead.
    pub(crate) fn renew_promise(&self, node: PeerId, term: u64) -> bool {
        let (mut state, now) = (self.lock(), self.now());
        let RaftRole::Follower { term: own, has_caught_up: true, is_settled, .. } = state.role else {
            return false;
        };
        // The append with the last commit index may have been lost.
        let awaits_commit = !is_settled && now.saturating_sub(state.active) >= self.options.heartbeat;
        let is_renewed = own == term
            && !awaits_commit
            && self.recovery.get().is_some_and(|recovery| recovery.follows(term))
            && state.promise.renew(Leader { node, term }, now + self.options.election_max);
        if is_renewed {
            self.note_contact(&mut state);
        }
        is_renewed
    }

    /// Returns whether this replica may handle a vote request.
    pub(crate) fn may_vote(&self, is_transfer: bool) -> bool {
        let mut state = self.lock();
        // A leader that a majority follows is not replaced against its will.
        (is_transfer || state.standing != Standing::Leading)
            && state.promise.admit_ballot(self.now(), is_transfer)
    }

    /// Returns whether this replica may send a vote request.
    pub(crate) fn may_request_vote(&self, is_transfer: bool) -> bool {
        self.lock().promise.admit_ballot(self.now(), is_transfer)
    }

    /// Records that the leader of `term` is transferring its leadership.
    pub(crate) fn release_promise(&self, term: u64) {
        self.lock().promise.release(term);
    }

    /// Records that the leader's node is gone. Returns whether the replica may campaign now.
    pub(crate) fn suspect_leader(&self) -> bool {
        self.lock().suspects_leader = true;
        self.evaluate(&mut 0);
        let state = self.lock();
        state.elects && state.standing.campaigns()
    }

    fn note_contact(&self, state: &mut State) {
        (state.heard, state.suspects_leader) = (self.now(), false);
        if state.standing != Standing::Following && self.update(state, &mut 0) {
            self.changed.notify_one();
        }
    }
}
