//! Resource limits of requests: per request ([`Limits`]) and across all shards of a node ([`Budget`]).
//!
//! A request whose bytes exceed the budget is rejected as `BUSY`; a list waits until fewer lists are
//! streaming. Commands that may add data are paced by the free disk space, and rejected as `READ_ONLY` if it is too small.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use odgm_shard_protocol::model::CollectionRole;
use odgm_storage::unpoisoned::Unpoisoned;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};

use super::disk_allowance::{DiskAllowance, Verdict};
use super::held_deltas::HeldDeltas;
use super::near::NearQueryables;
use super::peer_space::PeerSpace;
use super::quota::Quota;
use super::retention::Retention;
use super::serving::ServingPartitions;
use super::traffic::{Stopwatch, Traffic};
use super::upload_space::UploadSpace;
use crate::cluster::capture::CapturedNames;
use crate::state::{Mode, Share};

/// Maximum number of lists that a node streams concurrently, excluding slow lists.
pub const STREAMS: usize = 16;
/// Maximum number of concurrent lists, including slow ones. Each has a thread and a read-ahead buffer.
pub const OPEN_STREAMS: usize = 96;

/// Maximum number of newly started replicas per second that may begin rejecting requests.
const REFUSERS_PER_SECOND: u32 = 16;

/// How far a partition may exceed its share while its oldest samples are being dropped.
const OVERDRAFT_BYTES: u64 = 64 << 20;

/// Per-request limits.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limits {
    /// Maximum payload size of a value, `limits.value_bytes`.
    pub value_bytes: u64,
    /// The quota of the collection.
    pub quota: Quota,
    /// Timeout of a request that does not specify `timeout=`.
    pub timeout: Duration,
    /// Default timeout for the replies of a list, which are sent only as fast as the caller reads them.
    pub list_timeout: Duration,
    /// How long the unused chunks of a file are kept, `files.grace`.
    pub file_grace: Duration,
    /// Whether the collection is being restored, in which case only the requests of the restore are served.
    pub is_restoring: bool,
    /// Whether revisions have ever gone back or were those of another cluster, so that they cannot serve as fencing tokens.
    pub is_rewound: bool,
    /// See [`CollectionRecord::era`](crate::cluster::CollectionRecord::era).
    pub era: Option<u64>,
    /// See [`CollectionRecord::lineage`](crate::cluster::CollectionRecord::lineage).
    pub lineage: u64,
    /// Whether the shard writes nothing to disk, and so needs no free space.
    pub is_volatile: bool,
    /// Who may write.
    pub role: CollectionRole,
    /// The mode that the collection's record prescribes. It decides whether the shard declares its keys and
    /// stores captured samples; the [`Gate`](crate::state::Gate) decides on each request.
    pub mode: Mode,
    /// The incarnations before a repartition. Objects kept their revisions, so commands may name these.
    pub inherited: Arc<[[u8; 16]]>,
    /// The retention of a series, once all nodes read [`RETAINED_SERIES`](crate::cluster::program::RETAINED_SERIES).
    pub series: Option<Arc<Retention>>,
    /// The captures, if any has a ROS type with which filters decode its messages.
    pub typed: Option<Arc<CapturedNames>>,
}

impl Limits {
    pub(super) fn drops_oldest(&self) -> bool {
        self.series.as_ref().is_some_and(|series| series.max_bytes.is_some())
    }

    /// Returns the usage beyond which one of `partitions` partitions rejects writes.
    pub(super) fn share(&self, partitions: u32) -> Share {
        let share = self.quota.share(partitions);
        let overdraft = if self.drops_oldest() { OVERDRAFT_BYTES } else { 0 };
        Share { bytes: share.bytes.map(|bytes| bytes.saturating_add(overdraft)), ..share }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            value_bytes: 8 << 20,
            quota: Quota::default(),
            timeout: Duration::from_secs(5),
            list_timeout: Duration::from_secs(60),
            file_grace: Duration::from_secs(3600),
            is_restoring: false,
            is_rewound: false,
            era: None,
            lineage: 0,
            is_volatile: false,
            role: CollectionRole::Open,
            mode: Mode::Open,
            inherited: Arc::default(),
            series: None,
            typed: None,
        }
    }
}

/// Completes when the mode in `limits` is no longer `mode`.
pub(super) async fn mode_changed(limits: &mut watch::Receiver<Limits>, mode: Mode) {
    if limits.wait_for(|limits| limits.mode != mode).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// The shared budget of a node's shards.
#[derive(Debug)]
pub struct Budget {
    bytes: usize,
    free_bytes: AtomicUsize,
    working: Arc<Semaphore>,
    open: Arc<Semaphore>,
    disk: Mutex<DiskAllowance>,
    /// Notified when a command waits for the next measurement of the disk.
    postponed: Notify,
    measured: Notify,
    uploads: Mutex<UploadSpace>,
    peer_space: Mutex<PeerSpace>,
    /// Whether the history is being trimmed to free disk space.
    pub(super) trims_history: AtomicBool,
    /// A second of uptime, and the number of replicas that began rejecting requests in that second.
    refusers: Mutex<(u64, u32)>,
    traffic: Traffic,
    pub(super) near: Arc<NearQueryables>,
    pub(super) serving: Arc<ServingPartitions>,
    pub(super) deltas: Mutex<HeldDeltas>,
}

impl Budget {
    /// Creates a budget of `bytes` for in-flight requests (`limits.inflight_bytes`).
    pub fn new(bytes: u64) -> Arc<Self> {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        Arc::new(Budget {
            bytes,
            free_bytes: AtomicUsize::new(bytes),
            working: Arc::new(Semaphore::new(STREAMS)),
            open: Arc::new(Semaphore::new(OPEN_STREAMS)),
            disk: Mutex::default(),
            postponed: Notify::new(),
            measured: Notify::new(),
            uploads: Mutex::default(),
            peer_space: Mutex::default(),
            trims_history: AtomicBool::new(false),
            refusers: Mutex::default(),
            traffic: Traffic::default(),
            near: Arc::default(),
            serving: Arc::default(),
            deltas: Mutex::default(),
        })
    }

    /// Frees the memory of the transfers that syncs have completed or abandoned.
    pub fn expire_transfers(&self, uptime: Duration) {
        self.deltas.lock().unpoisoned().expire(uptime);
    }

    /// Returns the record of the requests that used this budget.
    pub fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    /// Sets whether the node's disk is nearly full. While it is, commands that may add data are rejected.
    pub fn set_disk_full(&self, full: bool) {
        let disk_bytes = if full { 0 } else { u64::MAX };
        self.set_room(disk_bytes, "the disk of the serving node is nearly full");
    }

    /// Sets whether the history is being trimmed to free disk space. While it is, no replaced value is copied to it.
    pub fn set_trims_history(&self, trims: bool) {
        self.trims_history.store(trims, Ordering::Relaxed);
    }

    /// Completes when a command waits for the next measurement of the disk.
    pub async fn measurement_wanted(&self) {
        self.postponed.notified().await;
    }

    /// Call this before the measurement that leads to [`Budget::set_room`]. Returns the bytes of the values that were
    /// accepted and may not be written yet.
    pub fn begin_measurement(&self) -> u64 {
        self.disk.lock().unpoisoned().begin_measurement()
    }

    /// Sets the total bytes of values that commands may add until the next call. Further commands wait for that call.
    /// One that is larger by itself is rejected with `full` as the reason.
    pub fn set_room(&self, bytes: u64, full: &str) {
        self.disk.lock().unpoisoned().end_measurement(bytes, full);
        self.measured.notify_waiters();
    }

    /// Returns whether a command was rejected for lack of disk space since the last call.
    pub fn lacked_room(&self) -> bool {
        std::mem::take(&mut self.disk.lock().unpoisoned().has_refused)
    }

    /// Returns the disk space for uploads.
    pub fn uploads(&self) -> std::sync::MutexGuard<'_, UploadSpace> {
        self.uploads.lock().unpoisoned()
    }

    /// Returns the disk space of the other nodes.
    pub fn peer_space(&self) -> std::sync::MutexGuard<'_, PeerSpace> {
        self.peer_space.lock().unpoisoned()
    }

    /// Returns the sizes of the largest value and of the largest upload that were rejected since the last call.
    pub fn take_refused_bytes(&self) -> [u64; 2] {
        let value = std::mem::take(&mut self.disk.lock().unpoisoned().refused);
        [value, std::mem::take(&mut self.uploads().refused)]
    }

    /// Returns the bytes of in-flight requests.
    pub fn taken_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.free_bytes.load(Ordering::Relaxed)) as u64
    }

    /// Fails with the reason if the disk is too full for `bytes` of values.
    pub(super) fn admit_to_disk(&self, bytes: u64) -> Result<(), Arc<str>> {
        self.disk.lock().unpoisoned().admit(bytes)
    }

    /// Claims disk space for `bytes` of values, and waits while other commands have used the allowance. Fails as
    /// [`Budget::admit_to_disk`].
    pub(super) async fn claim_disk_space(&self, bytes: u64) -> Result<DiskClaim<'_>, Arc<str>> {
        loop {
            let measured = self.measured.notified();
            let verdict = self.disk.lock().unpoisoned().claim(bytes);
            match verdict {
                Verdict::Granted => return Ok(DiskClaim { budget: self, bytes }),
                Verdict::Refused(reason) => return Err(reason),
                Verdict::Postponed => self.postponed.notify_one(),
            }
            measured.await;
        }
    }

    /// Reserves budget for a request until the reservation is dropped. A request larger than the entire
    /// budget fits if no other request is in flight.
    pub(crate) fn reserve(self: &Arc<Self>, bytes: usize) -> Option<Reservation> {
        let bytes = bytes.min(self.bytes);
        take(&self.free_bytes, bytes).then(|| Reservation { budget: self.clone(), bytes })
    }

    /// Returns whether another replica that has been leaderless since startup may declare its keys to report
    /// that. When thousands of replicas start, those declarations would take longer than the elections.
    pub(crate) fn admits_refuser(&self, uptime: Duration) -> bool {
        let (second, count) = &mut *self.refusers.lock().unpoisoned();
        if std::mem::replace(second, uptime.as_secs()) != uptime.as_secs() {
            *count = 0;
        }
        *count = count.saturating_add(1);
        *count <= REFUSERS_PER_SECOND
    }

    /// Waits until another list may be streamed.
    pub(crate) async fn stream_permit(&self) -> StreamPermit {
        let open = self.open.clone().acquire_owned().await;
        let working = self.working.clone().acquire_owned().await;
        StreamPermit {
            _open: open.expect("the semaphore is never closed"),
            working: Some(working.expect("the semaphore is never closed")),
        }
    }
}

/// Disk space for a command in flight.
#[derive(Debug)]
pub(super) struct DiskClaim<'a> {
    budget: &'a Budget,
    bytes: u64,
}

impl Drop for DiskClaim<'_> {
    fn drop(&mut self) {
        self.budget.disk.lock().unpoisoned().finish(self.bytes);
    }
}

/// A permit to stream a list, released on drop.
#[derive(Debug)]
pub(crate) struct StreamPermit {
    _open: OwnedSemaphorePermit,
    working: Option<OwnedSemaphorePermit>,
}

impl StreamPermit {
    /// Marks the list as slow, which allows another list to start.
    pub(crate) fn mark_slow(&mut self) {
        self.working = None;
    }
}

fn take(free: &AtomicUsize, wanted: usize) -> bool {
    free.try_update(Ordering::Relaxed, Ordering::Relaxed, |free| free.checked_sub(wanted)).is_ok()
}

/// A part of the budget, released on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: Arc<Budget>,
    bytes: usize,
}

/// The reservation of a request, and the time since its arrival.
#[derive(Debug)]
pub(crate) struct Ticket {
    _reservation: Reservation,
    pub(super) stopwatch: Stopwatch,
}

impl From<Reservation> for Ticket {
    fn from(reservation: Reservation) -> Self {
        Ticket { _reservation: reservation, stopwatch: Stopwatch::start() }
    }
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
    fn requests_over_budget_are_rejected_until_capacity_is_released() {
        let budget = Budget::new(100);
        let first = budget.reserve(60).unwrap();
        assert!(budget.reserve(60).is_none());
        let second = budget.reserve(40).unwrap();
        drop(first);
        assert!(budget.reserve(60).is_some());
        drop(second);
    }

    #[test]
    fn slow_listings_yield_to_others_up_to_a_limit() {
        let budget = Budget::new(100);
        let mut permits: Vec<_> =
            (0..STREAMS).map(|_| budget.stream_permit().now_or_never().unwrap()).collect();
        assert!(budget.stream_permit().now_or_never().is_none());
        permits[0].mark_slow();
        while let Some(mut permit) = budget.stream_permit().now_or_never() {
            permit.mark_slow();
            permits.push(permit);
        }
        assert_eq!(permits.len(), OPEN_STREAMS);
        permits.pop();
        assert!(budget.stream_permit().now_or_never().is_some());
    }

    #[test]
    fn growing_writes_are_limited_by_free_disk_space() {
        let budget = Budget::new(100);
        let claim = |bytes| budget.claim_disk_space(bytes).now_or_never().map(|it| it.map(drop));
        assert_eq!(claim(1 << 60), Some(Ok(())));
        budget.set_room(10, "only 10");
        assert_eq!(claim(7), Some(Ok(())));
        assert!(budget.measurement_wanted().now_or_never().is_none());
        let mut waiting = Box::pin(budget.claim_disk_space(7));
        assert!(waiting.as_mut().now_or_never().is_none() && !budget.lacked_room());
        assert!(budget.measurement_wanted().now_or_never().is_some());
        budget.set_room(8, "only 8");
        assert!(waiting.now_or_never().unwrap().is_ok());
        assert_eq!(claim(9), Some(Err("only 8".into())));
        assert!(budget.lacked_room() && !budget.lacked_room());
        budget.set_disk_full(true);
        assert!(claim(0).unwrap().is_err());
        budget.set_disk_full(false);
        assert_eq!(claim(7), Some(Ok(())));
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
