//! Link statistics.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counters since the links were opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkStats {
    /// Frames sent.
    pub frames_sent: u64,
    /// Messages sent.
    pub messages_sent: u64,
    /// Bytes sent.
    pub bytes_sent: u64,
    /// Frames received and accepted.
    pub frames_received: u64,
    /// Frames that could not be decoded or were not addressed to this node.
    pub malformed: u64,
    /// Frames without a valid MAC.
    pub unauthentic: u64,
    /// Frames from another cluster.
    pub foreign: u64,
    /// Frames that zenoh rejected.
    pub send_failures: u64,
    /// Replies dropped because the queue was full or the peer was gone.
    pub replies_lost: u64,
    /// Messages that arrived before a handler was set.
    pub unserved: u64,
    /// Large messages dropped because a part was missing or the sender abandoned them.
    pub broken: u64,
}

#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) frames_sent: AtomicU64,
    pub(super) messages_sent: AtomicU64,
    pub(super) bytes_sent: AtomicU64,
    pub(super) frames_received: AtomicU64,
    pub(super) malformed: AtomicU64,
    pub(super) unauthentic: AtomicU64,
    pub(super) foreign: AtomicU64,
    pub(super) send_failures: AtomicU64,
    pub(super) replies_lost: AtomicU64,
    pub(super) unserved: AtomicU64,
    pub(super) broken: AtomicU64,
}

impl Counters {
    pub(super) fn snapshot(&self) -> LinkStats {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        LinkStats {
            frames_sent: read(&self.frames_sent),
            messages_sent: read(&self.messages_sent),
            bytes_sent: read(&self.bytes_sent),
            frames_received: read(&self.frames_received),
            malformed: read(&self.malformed),
            unauthentic: read(&self.unauthentic),
            foreign: read(&self.foreign),
            send_failures: read(&self.send_failures),
            replies_lost: read(&self.replies_lost),
            unserved: read(&self.unserved),
            broken: read(&self.broken),
        }
    }
}
