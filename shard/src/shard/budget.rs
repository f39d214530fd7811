//! What requests may take: each alone ([`Limits`]), and all of a node's shards together ([`Budget`]).
//!
//! A request whose bytes do not fit the budget is refused as `BUSY`; a list waits until fewer are streamed. When the
//! disk is full, commands that may add to it are refused as `READ_ONLY`.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::quota::Quota;

/// How many lists a node streams at a time, without those that take long.
pub const STREAMS: usize = 16;
/// How many it streams with those that take long: each has a thread, and holds what it has read ahead.
pub const OPEN_STREAMS: usize = 96;

/// How many replicas that have just started may begin to refuse requests in a second.
const REFUSERS_PER_SECOND: u32 = 16;

/// What one request may take.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// The largest payload of a value, `limits.value_bytes`.
    pub value_bytes: u64,
    /// What the collection takes in all.
    pub quota: Quota,
    /// How long a request is worked on when it does not say `timeout=`.
    pub timeout: Duration,
    /// The same for the replies of a list, which take as long as their caller reads.
    pub list_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            value_bytes: 8 << 20,
            quota: Quota::default(),
            timeout: Duration::from_secs(5),
            list_timeout: Duration::from_secs(60),
        }
    }
}

/// The shared budget of a node's shards.
#[derive(Debug)]
pub struct Budget {
    bytes: usize,
    free_bytes: AtomicUsize,
    working: Arc<Semaphore>,
    open: Arc<Semaphore>,
    /// Bytes of values that the disk has room for.
    room: AtomicU64,
    /// A command was refused for want of room.
    lacked: AtomicBool,
    /// The reason that a refused command is given.
    full: Mutex<Arc<str>>,
    /// A second of the machine, and how many replicas began to refuse in it.
    refusers: Mutex<(u64, u32)>,
}

impl Budget {
    /// A budget of `bytes` of requests (`limits.inflight_bytes`).
    pub fn new(bytes: u64) -> Arc<Self> {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        Arc::new(Budget {
            bytes,
            free_bytes: AtomicUsize::new(bytes),
            working: Arc::new(Semaphore::new(STREAMS)),
            open: Arc::new(Semaphore::new(OPEN_STREAMS)),
            room: AtomicU64::new(u64::MAX),
            lacked: AtomicBool::new(false),
            full: Mutex::new("".into()),
            refusers: Mutex::default(),
        })
    }

    /// From now on the node's disk is nearly full, or no longer: commands that may add to it are refused.
    pub fn set_disk_full(&self, full: bool) {
        let room = if full { 0 } else { u64::MAX };
        self.set_room(room, "the disk of the serving node is nearly full");
    }

    /// From now on commands that add may bring so many bytes of values, all together, until this is called again. What
    /// goes beyond is refused, with `full` as the reason.
    pub fn set_room(&self, bytes: u64, full: &str) {
        let mut reason = self.full.lock().unpoisoned();
        if **reason != *full {
            *reason = full.into();
        }
        self.room.store(bytes, Ordering::Relaxed);
    }

    /// Whether a command was refused for want of room since this was asked last.
    pub fn lacked_room(&self) -> bool {
        self.lacked.swap(false, Ordering::Relaxed)
    }

    /// Bytes of requests that are under way.
    pub fn taken_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.free_bytes.load(Ordering::Relaxed)) as u64
    }

    /// Takes room on the disk for so many bytes of values; the reason when there is none.
    pub(crate) fn take_room(&self, bytes: u64) -> Result<(), Arc<str>> {
        let taken = self.room.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |room| match room {
            0 => None,
            u64::MAX => Some(u64::MAX),
            room => room.checked_sub(bytes),
        });
        taken.map(drop).map_err(|_| {
            self.lacked.store(true, Ordering::Relaxed);
            self.full.lock().unpoisoned().clone()
        })
    }

    /// Takes room for a request, until the reservation is dropped. A request that is larger than the
    /// whole budget fits when nothing else is under way.
    pub(crate) fn reserve(self: &Arc<Self>, bytes: usize) -> Option<Reservation> {
        let bytes = bytes.min(self.bytes);
        take(&self.free_bytes, bytes).then(|| Reservation { budget: self.clone(), bytes })
    }

    /// Whether one more replica that has had no leader since its start may declare its keys to say so. When thousands start,
    /// those declarations would take longer than the elections.
    pub(crate) fn admits_refuser(&self, uptime: Duration) -> bool {
        let (second, count) = &mut *self.refusers.lock().unpoisoned();
        if std::mem::replace(second, uptime.as_secs()) != uptime.as_secs() {
            *count = 0;
        }
        *count = count.saturating_add(1);
        *count <= REFUSERS_PER_SECOND
    }

    /// Waits until one more list may be streamed.
    pub(crate) async fn stream_permit(&self) -> StreamPermit {
        let open = self.open.clone().acquire_owned().await;
        let working = self.working.clone().acquire_owned().await;
        StreamPermit {
            _open: open.expect("nobody closes the semaphore"),
            working: Some(working.expect("nobody closes the semaphore")),
        }
    }
}

/// The right to stream a list; given back when dropped.
#[derive(Debug)]
pub(crate) struct StreamPermit {
    _open: OwnedSemaphorePermit,
    working: Option<OwnedSemaphorePermit>,
}

impl StreamPermit {
    /// The list takes long: another one may begin meanwhile.
    pub(crate) fn let_another_begin(&mut self) {
        self.working = None;
    }
}

fn take(free: &AtomicUsize, wanted: usize) -> bool {
    free.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |free| free.checked_sub(wanted)).is_ok()
}

/// A part of the budget; given back when dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.free_bytes.fetch_add(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::{Budget, OPEN_STREAMS, REFUSERS_PER_SECOND, STREAMS};

    #[test]
    fn each_second_some_more_replicas_may_begin_to_refuse() {
        let budget = Budget::new(100);
        let admitted =
            |ms| (0..100).filter(|_| budget.admits_refuser(Duration::from_millis(ms))).count() as u32;
        assert_eq!([5_000, 5_999, 6_000].map(admitted), [REFUSERS_PER_SECOND, 0, REFUSERS_PER_SECOND]);
    }

    #[test]
    fn what_does_not_fit_is_refused_until_something_is_given_back() {
        let budget = Budget::new(100);
        let first = budget.reserve(60).unwrap();
        assert!(budget.reserve(60).is_none());
        let second = budget.reserve(40).unwrap();
        drop(first);
        assert!(budget.reserve(60).is_some());
        drop(second);
    }

    #[test]
    fn lists_that_take_long_make_room_for_others_until_there_are_too_many() {
        let budget = Budget::new(100);
        let mut permits: Vec<_> =
            (0..STREAMS).map(|_| budget.stream_permit().now_or_never().unwrap()).collect();
        assert!(budget.stream_permit().now_or_never().is_none());
        permits[0].let_another_begin();
        while let Some(mut permit) = budget.stream_permit().now_or_never() {
            permit.let_another_begin();
            permits.push(permit);
        }
        assert_eq!(permits.len(), OPEN_STREAMS);
        permits.pop();
        assert!(budget.stream_permit().now_or_never().is_some());
    }

    #[test]
    fn what_adds_takes_the_room_that_the_disk_has() {
        let budget = Budget::new(100);
        budget.take_room(u64::MAX).unwrap();
        budget.set_room(10, "only 10");
        budget.take_room(7).unwrap();
        assert!(!budget.lacked_room());
        assert_eq!(&*budget.take_room(7).unwrap_err(), "only 10");
        assert!(budget.lacked_room() && !budget.lacked_room());
        budget.take_room(3).unwrap();
        budget.take_room(0).unwrap_err();
        budget.set_disk_full(false);
        budget.take_room(7).unwrap();
    }

    #[test]
    fn a_request_larger_than_the_budget_fits_alone() {
        let budget = Budget::new(100);
        let other = budget.reserve(1).unwrap();
        assert!(budget.reserve(1000).is_none());
        drop(other);
        let large = budget.reserve(1000).unwrap();
        assert!(budget.reserve(1).is_none());
        drop(large);
        assert!(budget.reserve(100).is_some());
    }
}
