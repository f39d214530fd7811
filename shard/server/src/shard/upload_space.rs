//! Decides whether an upload fits on the disks, and how long it waits while space is reclaimed. Reads no clock.

use std::collections::BTreeMap;
use std::time::Duration;

use odgm_shard_protocol::object::NodeId;

/// How long uploads wait without any progress. All stages of reclaiming take less.
const MAX_WAIT: Duration = Duration::from_secs(15);
/// A request after this pause belongs to a new attempt.
const PAUSE: Duration = Duration::from_secs(5);

/// The disk space for uploads, in bytes.
#[derive(Debug, Default)]
pub struct UploadSpace {
    /// What this node's disk can take now, and if it were empty. `None` until it is measured.
    own: Option<(u64, u64)>,
    peers: BTreeMap<NodeId, u64>,
    /// The largest upload that has lacked space here.
    pub(super) refused: u64,
    /// The uptimes of the first and the last request that has lacked space.
    waiting: Option<(Duration, Duration)>,
}

impl UploadSpace {
    /// Sets what this node's disk can take now, and if it were empty.
    pub fn set_own(&mut self, spare: u64, most: u64) {
        self.own = Some((spare, most));
    }

    /// Sets what the other nodes can take. A node that is not listed has enough.
    pub fn set_peers(&mut self, peers: BTreeMap<NodeId, u64>) {
        self.peers = peers;
    }

    /// Fails with the bytes that this node and a majority of the voters can take, and whether reclaiming may help.
    pub(super) fn admit(&mut self, bytes: u64, voters: &[NodeId]) -> Result<(), (u64, bool)> {
        let (own, most) = self.own.unwrap_or((u64::MAX, u64::MAX));
        let mut spare: Vec<u64> =
            voters.iter().map(|node| self.peers.get(node).copied().unwrap_or(u64::MAX)).collect();
        spare.sort_unstable();
        let spare = spare.iter().rev().nth(voters.len() / 2).map_or(own, |spare| own.min(*spare));
        if own < bytes && bytes <= most {
            self.refused = self.refused.max(bytes);
        }
        if bytes <= spare { Ok(()) } else { Err((spare, bytes <= most)) }
    }

    /// Notes that a request has lacked space, and returns whether its client should try again.
    pub(super) fn waits(&mut self, uptime: Duration) -> bool {
        let first =
            self.waiting.filter(|(_, last)| uptime < *last + PAUSE).map_or(uptime, |(first, _)| first);
        self.waiting = Some((first, uptime));
        uptime < first + MAX_WAIT
    }

    pub(super) fn note_progress(&mut self) {
        self.waiting = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upload_needs_this_disk_and_a_majority() {
        let (mut space, voters) = (UploadSpace::default(), [1, 2, 3].map(NodeId));
        space.set_own(200, 300);
        space.set_peers([(voters[1], 10), (voters[2], 70)].into());
        assert_eq!(
            [70, 71, 301].map(|bytes| space.admit(bytes, &voters)),
            [Ok(()), Err((70, true)), Err((70, false))]
        );
        assert_eq!((space.refused, space.admit(201, &[]), space.refused), (0, Err((200, true)), 201));
        assert_eq!(
            [0, 4, 8, 12, 16, 30].map(|at| space.waits(Duration::from_secs(at))),
            [true, true, true, true, false, true]
        );
    }
}
