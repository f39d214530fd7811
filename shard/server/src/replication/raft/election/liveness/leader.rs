//! The leader's side of [`Liveness`]: which followers get a heartbeat of the group.

use std::sync::Arc;

use odgm_transport::link::PeerId;

use super::{HeartbeatRoute, Heartbeating, Liveness, RaftRole, State};
use crate::replication::raft::heartbeats::lease::Stamp;
use crate::replication::raft::wire::node_message::Leadership;
use crate::runtime::Runtime;

impl<R: Runtime> Liveness<R> {
    /// If this replica leads, calls `ask` for each follower that the next node heartbeats should include.
    pub(crate) fn ask_followers(&self, mut ask: impl FnMut(PeerId, Leadership, Stamp)) {
        let state = self.lock();
        let RaftRole::Leader { term, members } = &state.role else { return };
        let sends = state.standing.sends_heartbeats() && !self.acknowledgements.is_revoked(*term);
        for (replica, member) in members.nodes().filter(|(replica, _)| **replica != self.replica) {
            self.acknowledgements.expect(*replica, *term);
            if sends {
                let leadership = Leadership { group: self.group.0, term: *term, replica: *replica };
                ask(PeerId(member.node), leadership, self.acknowledgements.stamp());
            }
        }
        if sends && state.heartbeating > 0 {
            self.heartbeat_due.notify_one();
        }
    }

    /// Makes the leader send a heartbeat of the group to a follower.
    pub(crate) fn request_heartbeat(&self, follower: u64) {
        self.lock().needs.insert(follower);
        self.heartbeat_due.notify_one();
    }

    /// Resets what the followers need, because a leadership has begun or ended.
    pub(super) fn request_heartbeats(&self, state: &mut State) {
        state.needs.clear();
        if let RaftRole::Leader { members, .. } = &state.role {
            let followers = members.nodes().filter(|(replica, _)| **replica != self.replica);
            state.needs.extend(followers.map(|(replica, _)| *replica));
            self.heartbeat_due.notify_one();
        }
    }

    /// Returns whether openraft should send heartbeats now.
    pub(crate) fn needs_heartbeat(&self) -> bool {
        let state = self.lock();
        state.heartbeating > 0 || !state.needs.is_empty()
    }

    /// For a caller that waits for new replies from the followers.
    pub(crate) fn heartbeating(self: &Arc<Self>) -> Heartbeating<R> {
        let mut state = self.lock();
        (state.heartbeating, state.active) = (state.heartbeating + 1, self.now());
        Heartbeating(self.clone())
    }

    pub(crate) fn route_heartbeat(&self, follower: u64, term: u64) -> HeartbeatRoute {
        let mut state = self.lock();
        if state.role.led_term() == Some(term) && !state.standing.sends_heartbeats() {
            return HeartbeatRoute::Drop;
        }
        let is_covered = !state.needs.remove(&follower) && self.acknowledgements.has_promised(follower, term);
        if is_covered && state.heartbeating == 0 {
            return HeartbeatRoute::Answer;
        }
        HeartbeatRoute::Send
    }

    /// Records that the group has work.
    pub(crate) fn note_append(&self) {
        self.lock().active = self.now();
    }
}
