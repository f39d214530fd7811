//! Decides whether an upload fits on the disks, and how long it waits while space is reclaimed. Reads no clock.

use std::time::Duration;

/// How long uploads wait without any progress. All stages of reclaiming take less.
const MAX_WAIT: Duration = Duration::from_secs(15);
/// A request after this pause belongs to a new attempt.
const PAUSE: Duration = Duration::from_secs(5);

/// The disk space for uploads, in bytes.
#[derive(Debug, Default)]
pub struct UploadSpace {
    /// What this node's disk can take now, and if it were empty. `None` until it is measured.
    own: Option<(u64, u64)>,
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

    /// Fails with the bytes that both this node and its followers can take, and whether reclaiming may help.
    pub(super) fn admit(&mut self, bytes: u64, of_followers: u64) -> Result<(), (u64, bool)> {
        let (own, most) = self.own.unwrap_or((u64::MAX, u64::MAX));
        let spare = own.min(of_followers);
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
        let mut space = UploadSpace::default();
        space.set_own(200, 300);
        assert_eq!(
            [70, 71, 301].map(|bytes| space.admit(bytes, 70)),
            [Ok(()), Err((70, true)), Err((70, false))]
        );
        assert_eq!((space.refused, space.admit(201, u64::MAX), space.refused), (0, Err((200, true)), 201));
        assert_eq!(
            [0, 4, 8, 12, 16, 30].map(|at| space.waits(Duration::from_secs(at))),
            [true, true, true, true, false, true]
        );
    }
}
