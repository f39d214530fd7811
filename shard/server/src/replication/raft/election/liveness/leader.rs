//! The leader's side of [`Liveness`]: which followers get a heartbeat of the group.

use std::sync::Arc;

use odgm_transport::link::{Class, PeerId};

use super::{HeartbeatRoute, Heartbeating, Liveness, Need, RaftRole, State};
use crate::replication::raft::heartbeats::lease::Stamp;
use crate::replication::raft::wire::message::{Header, Kind};
use crate::replication::raft::wire::node_message::Leadership;
use crate::runtime::Runtime;

/// Number of heartbeat intervals without work after which followers on older nodes are asked to hibernate.
const IDLE_INTERVALS: u32 = 5;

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
        self.lock().needs.insert(follower, Need::Heartbeat);
        self.heartbeat_due.notify_one();
    }

    /// Resets what the followers need, because a leadership has begun or ended.
    pub(super) fn request_heartbeats(&self, state: &mut State) {
        state.needs.clear();
        if let RaftRole::Leader { members, .. } = &state.role {
            let followers = members.nodes().filter(|(replica, _)| **replica != self.replica);
            state.needs.extend(followers.map(|(replica, _)| (*replica, Need::Heartbeat)));
            self.heartbeat_due.notify_one();
        }
    }

    /// Returns whether openraft should send heartbeats now.
    pub(crate) fn needs_heartbeat(&self) -> bool {
        let state = self.lock();
        state.heartbeating > 0 || state.needs.values().any(|need| *need == Need::Heartbeat)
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
        let is_covered = match state.needs.get(&follower) {
            None => self.acknowledgements.has_promised(follower, term),
            Some(need) => matches!(need, Need::Hibernates(_)),
        };
        if is_covered && state.heartbeating == 0 {
            return HeartbeatRoute::Answer;
        }
        state.needs.remove(&follower);
        HeartbeatRoute::Send
    }

    /// Records an append to a follower, which wakes it if it hibernates.
    pub(crate) fn note_append(&self, follower: u64) {
        let mut state = self.lock();
        state.active = self.now();
        state.needs.retain(|replica, need| *replica != follower || *need == Need::Heartbeat);
    }

    /// Records that a follower's node does not accept node heartbeats.
    pub(crate) fn hear_refusal(&self, Leadership { term, replica, .. }: Leadership) {
        let mut state = self.lock();
        if let Some(Need::Hibernates(_)) = state.needs.get(&replica) {
            return self.acknowledgements.excuse(replica, term);
        }
        let idle = self.now().saturating_sub(state.active);
        let is_idle = state.heartbeating == 0 && idle >= self.options.heartbeat * IDLE_INTERVALS;
        state.needs.insert(replica, if is_idle { Need::Hibernation } else { Need::Heartbeat });
        self.heartbeat_due.notify_one();
    }

    /// Returns the followers that should be asked to hibernate.
    pub(crate) fn drowsy_followers(&self) -> Vec<u64> {
        let state = self.lock();
        state.needs.iter().filter(|(_, need)| **need == Need::Hibernation).map(|(id, _)| *id).collect()
    }

    /// Records a follower's answer to the request to hibernate: its node if it agreed.
    pub(crate) fn note_hibernation(&self, follower: u64, agreed: Option<PeerId>) {
        let mut state = self.lock();
        match agreed.filter(|_| state.needs.get(&follower) == Some(&Need::Hibernation)) {
            Some(node) => state.needs.insert(follower, Need::Hibernates(node)),
            None => {
                state.active = self.now();
                state.needs.insert(follower, Need::Heartbeat)
            }
        };
    }

    /// Records that another replica of the group is awake and has not heard from a leader.
    pub(crate) fn end_hibernation(&self, other: u64) {
        let mut state = self.lock();
        state.hibernating_leader = None;
        if let Some(need @ Need::Hibernates(_)) = state.needs.get_mut(&other) {
            *need = Need::Heartbeat;
            state.active = self.now();
            self.heartbeat_due.notify_one();
        }
    }

    /// Wakes the followers that hibernate, so that they notice that this replica no longer leads.
    pub(super) fn wake_hibernating(&self, state: &mut State) {
        state.needs.retain(|_, need| {
            let Need::Hibernates(node) = need else { return true };
            self.send_wake(*node);
            false
        });
    }

    pub(crate) fn send_wake(&self, node: PeerId) {
        let wake = Header { kind: Kind::Wake, group: self.group, target: 0, sender: self.replica };
        // An unreachable node wakes its replica on its own.
        let _ = self.links.send(node, Class::Control, wake.alone());
    }
}
