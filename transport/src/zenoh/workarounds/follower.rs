//! Relates the sessions of one process by their zenoh ids, so that [`links`](super::links) and
//! [`dialing`](super::dialing) can tell which transports lead to the same node.
//!
//! Upstream cause: zenoh describes the other end of a transport (`TransportPeer`) by its id, mode and links, but
//! not by its process.

use std::collections::VecDeque;

use crate::splicing;

/// The sessions of a process that follow its leading session. Each id differs from the leader's id in one
/// bit, which identifies the session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Follower {
    /// The session that clients connect to.
    Clients,
    /// The session that connects to the client sessions of other processes, if the client sessions do not
    /// dial each other.
    Dialer,
    /// The first of these for a [splicing](crate::splicing) process, and otherwise the second.
    Either,
}

impl Follower {
    /// Maps a leader's id to the id of this follower, and vice versa.
    pub(crate) fn of(self, leader: u128) -> u128 {
        match self {
            Follower::Clients => leader ^ 1,
            Follower::Either if splicing::is_marked(leader) => leader ^ 1,
            Follower::Dialer | Follower::Either => leader ^ 2,
        }
    }
}

/// Returns the id of the other follower in the same process.
pub(crate) fn sibling(follower: u128) -> u128 {
    Follower::Dialer.of(Follower::Clients.of(follower))
}

/// The bits in which the ids of a follower and of its replacements differ.
const GENERATION: u128 = 0xffff_ffff << 8;

/// Returns an id for a session that replaces a follower.
pub(crate) fn replacement(follower: u128, random: u128) -> u128 {
    follower ^ (random & GENERATION)
}

/// Returns whether two ids belong to one session, or to its replacements.
pub(crate) fn is_same(one: u128, other: u128) -> bool {
    (one ^ other) & !GENERATION == 0
}

/// The processes whose leading sessions have connected most recently. Their followers may stay connected for longer.
#[derive(Debug, Clone, Default)]
pub(crate) struct Processes(VecDeque<u128>);

impl Processes {
    const REMEMBERED: usize = 256;

    pub(crate) fn add(&mut self, leader: u128) {
        self.0.retain(|known| *known != leader);
        self.0.truncate(Self::REMEMBERED - 1);
        self.0.push_front(leader);
    }

    pub(crate) fn has_follower(&self, id: u128) -> bool {
        let leaders = [Follower::Clients.of(id), Follower::Dialer.of(id)];
        self.0.iter().any(|known| leaders.iter().any(|leader| is_same(*known, *leader)))
    }
}
