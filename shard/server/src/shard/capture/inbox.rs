//! What one replica's capture task works on: the backlog, the gets, and the commands that wait for samples. Called by
//! zenoh's receiving threads and by the apply path, so it never waits for I/O.

pub(super) mod advanced;
mod applied;

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock, Weak};
use std::time::Duration;

use odgm_shard_protocol::object::{CollectionName, ObjectKey, Value};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::KeyExpr;
use odgm_transport::session::Query;
use tokio::sync::{Notify, oneshot, watch};

use super::backlog::{Backlog, Number};
use super::delete_marks::DeleteMarks;
use super::deletes::{DeletedKeys, RecentDeletes};
use super::earlier_names::Earlier;
use super::overtaken;
use super::probes::Probes;
use super::publishers::{Published, Publishers};
use super::sample::{Arrival, DropReason, HOLD, HeldSample, fingerprint, remaining};
use super::unordered::Unordered;
use super::wildcard::Wildcard;
use super::withdrawn::Withdrawn;
use crate::cluster::capture::Capture;
use crate::cluster::program::MARKED_LOCKS;
use crate::liveness::Liveness;
use crate::planted::{Bug, planted};
use crate::replication::{ChangeSink, Replay, Role, ShardState, ShardStatus};
use crate::shard::budget::{Budget, Limits, Reservation};
use crate::shard::write_counts::CollectionCounts;
use crate::state::Mode;

/// Budget used by a sample in addition to its value.
const SAMPLE_OVERHEAD_BYTES: usize = 512;
/// About a millisecond, in NTP64.
const CLOCK_TICK: u64 = 1 << 22;
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The memory for a node's captured samples. Replicas that only hold samples cannot exhaust the budgets of those that
/// serve. The second of each takes only a key's sole waiting sample, so that busy keys cannot exhaust it. The third
/// takes the keys of dropped samples.
#[derive(Debug, Clone)]
pub(super) struct Budgets {
    pub(super) serving: [Arc<Budget>; 3],
    pub(super) holding: [Arc<Budget>; 3],
}

/// A get on captured keys.
#[derive(Debug)]
pub(super) struct Get {
    pub(super) capture: Arc<Capture>,
    pub(super) query: Query,
    /// The requested keys.
    pub(super) keys: KeyExpr<'static>,
    /// The stored key, if the query has no wildcard.
    pub(super) key: Option<ObjectKey>,
    /// Whether an advanced subscriber asks for history.
    pub(super) is_for_subscriber: bool,
    /// The wall clock at its arrival, NTP64.
    pub(super) arrived: u64,
    pub(super) _reservation: Reservation,
}

/// A running replica.
#[derive(Debug)]
pub(super) struct Attached {
    pub(super) state: Weak<dyn ShardState>,
    pub(super) status: watch::Receiver<ShardStatus>,
    pub(super) limits: watch::Receiver<Limits>,
    /// The formats that all nodes read, if all replicas apply the same commands.
    pub(super) formats: Option<Arc<AtomicU32>>,
}

#[derive(Debug, Default)]
pub(super) struct Received {
    pub(super) backlog: Backlog,
    /// The gets and the waiting commands, each with the last sample that arrived before it.
    pub(super) gets: Vec<(Number, Get)>,
    commands: Vec<(Number, Vec<ObjectKey>, oneshot::Sender<()>)>,
    /// Whether a task answers gets.
    pub(super) takes_gets: bool,
    /// The latest commit time of a change.
    committed: u64,
    /// The time of arrival of the last sample of a series.
    stamped: u64,
    swept: Duration,
    /// The uptime at which capturing began.
    began: Duration,
    /// Whether another replica has been seen serving.
    pub(super) has_followed: bool,
    /// The values that were stored since the last sweep, while this replica did not serve.
    pub(super) followed_puts: u64,
}

/// Receives the captured samples of one replica. It exists before the replica starts, so that no sample is
/// missed.
#[derive(Debug)]
pub struct CaptureInbox {
    pub(super) collection: CollectionName,
    pub(super) counts: CollectionCounts,
    pub(super) captures: watch::Sender<Vec<Arc<Capture>>>,
    /// Notified when there is new work.
    pub(super) filled: Notify,
    /// Notified when a sample may have to be recovered, or a delete marked.
    pub(super) missed: Notify,
    pub(super) withdrawn: Withdrawn,
    pub(super) unordered: Unordered,
    pub(super) probes: Probes,
    pub(super) deletes: RecentDeletes,
    pub(super) delete_marks: DeleteMarks,
    deleted: DeletedKeys,
    publishers: Mutex<Publishers>,
    budgets: Budgets,
    now: fn() -> Arrival,
    liveness: Option<Arc<Liveness>>,
    received: Mutex<Received>,
    attached: RwLock<Option<Attached>>,
    is_capturing: AtomicBool,
    is_repartitioning: AtomicBool,
    /// Samples that did not fit since the serving replica last committed a change.
    overflowed: AtomicUsize,
}

impl CaptureInbox {
    pub(super) fn new(
        counts: CollectionCounts,
        budgets: Budgets,
        now: fn() -> Arrival,
        liveness: Option<Arc<Liveness>>,
    ) -> Arc<Self> {
        Arc::new(CaptureInbox {
            collection: counts.collection.clone(),
            counts,
            captures: watch::Sender::default(),
            filled: Notify::new(),
            missed: Notify::new(),
            withdrawn: Withdrawn::default(),
            unordered: Unordered::default(),
            probes: Probes::default(),
            deletes: RecentDeletes::default(),
            delete_marks: DeleteMarks::default(),
            deleted: DeletedKeys::default(),
            publishers: Mutex::default(),
            budgets,
            now,
            liveness,
            received: Mutex::default(),
            attached: RwLock::default(),
            is_capturing: AtomicBool::new(false),
            is_repartitioning: AtomicBool::new(false),
            overflowed: AtomicUsize::new(0),
        })
    }

    /// Returns a sink that shows the replica's changes to this inbox, and passes them on to `next`.
    pub fn sink(self: &Arc<Self>, next: ChangeSink) -> ChangeSink {
        let inbox = self.clone();
        Arc::new(move |changes| {
            inbox.offer_changes(&changes);
            next(changes);
        })
    }

    /// Returns the keys that were deleted so recently that another replica may still hold an earlier sample.
    pub fn recently_deleted(&self) -> Vec<ObjectKey> {
        self.deleted.all()
    }

    /// Connects the inbox to a running replica, or disconnects it.
    pub(super) fn attach(&self, attached: Option<Attached>) {
        *self.attached.write().unpoisoned() = attached;
        self.release_commands();
    }

    pub(super) fn set_captures(&self, captures: &[Arc<Capture>]) {
        if *self.captures.borrow() == captures {
            return;
        }
        if !self.is_capturing() {
            self.lock().began = (self.now)().uptime;
        }
        self.is_capturing.store(!captures.is_empty(), Ordering::Relaxed);
        self.captures.send_replace(captures.to_vec());
        let is_captured = |key: &ObjectKey| captures.iter().any(|it| it.original_key(key).is_some());
        self.publishers().retain(is_captured);
        self.withdrawn.retain(is_captured);
    }

    /// Sets whether the collection is being repartitioned. `every` then delays no last value, because a sealed partition
    /// cannot store it, and a new one would take the copy of the older value for its replacement.
    pub fn set_repartitioning(&self, is_repartitioning: bool) {
        if !self.is_repartitioning.swap(is_repartitioning, Ordering::SeqCst) && is_repartitioning {
            self.expedite_all();
        }
    }

    pub(super) fn expedite_all(&self) {
        self.lock().backlog.expedite_all();
        self.filled.notify_one();
    }

    pub(in crate::shard) fn is_capturing(&self) -> bool {
        self.is_capturing.load(Ordering::Relaxed)
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Received> {
        self.received.lock().unpoisoned()
    }

    pub(super) fn role(&self) -> Role {
        let attached = self.attached.read().unpoisoned();
        let Some(Attached { status, limits, .. }) = &*attached else { return Role::Leaderless };
        let role = status.borrow().role;
        writing_role(role, limits.borrow().mode)
    }

    /// Returns whether the changes of samples are marked, so that all others are those of commands.
    pub(super) fn marks_samples(&self) -> bool {
        let attached = self.attached.read().unpoisoned();
        let Some(Attached { limits, formats: Some(formats), .. }) = &*attached else { return false };
        formats.load(Ordering::Relaxed) >= MARKED_LOCKS && limits.borrow().mode != Mode::Filling
    }

    /// Returns whether the changes are copies from the old partitions of a repartition.
    fn is_filling(&self) -> bool {
        let attached = self.attached.read().unpoisoned();
        attached.as_ref().is_some_and(|it| it.limits.borrow().mode == Mode::Filling)
    }

    fn state(&self) -> Option<Arc<dyn ShardState>> {
        self.attached.read().unpoisoned().as_ref().and_then(|attached| attached.state.upgrade())
    }

    pub(super) fn replay(&self) -> Replay {
        self.state()
            .filter(|_| !planted(Bug::SamplesByWallClock))
            .and_then(|state| state.replay())
            .unwrap_or_default()
    }

    fn budgets(&self, role: Role) -> &[Arc<Budget>; 3] {
        if role == Role::Serving { &self.budgets.serving } else { &self.budgets.holding }
    }

    /// Counts a sample that did not fit. It is lost only if no other replica stores it.
    fn count_overload(&self, role: Role) {
        match role {
            Role::Following => drop(self.overflowed.fetch_add(1, Ordering::Relaxed)),
            _ => DropReason::Overload.count(&self.counts, 1),
        }
    }

    /// Counts the samples that did not fit while this replica followed one that has since failed.
    pub(super) fn count_overflowed(&self) {
        DropReason::Overload.count(&self.counts, self.overflowed.swap(0, Ordering::Relaxed));
    }

    /// Locks the backlog for a sample, and returns its time of arrival.
    fn arrive(&self) -> (MutexGuard<'_, Received>, Arrival) {
        let has_task = self.attached.read().unpoisoned().is_some();
        let (replay, mut received) = (self.replay(), self.lock());
        let Arrival { uptime, wall } = (self.now)();
        if !has_task && uptime >= received.swept + SWEEP_INTERVAL {
            received.swept = uptime;
            DropReason::Unavailable.count(&self.counts, received.backlog.sweep(uptime, HOLD));
        }
        // Log time is ahead of a wall clock that is slow or was set back.
        let log_time = received.committed.max(replay.log_time);
        (received, Arrival { uptime, wall: wall.max(log_time) })
    }

    /// See [`overtaken::sent`], for a sample that arrives now.
    pub(super) fn sent(&self, timestamp: Option<u64>) -> Option<Duration> {
        overtaken::sent(timestamp.map(|_| (self.now)())?, timestamp)
    }

    /// See [`Unordered::judge_suspects`].
    pub(super) fn judge_suspects(&self, now: Duration) {
        let liveness = self.liveness.as_ref().filter(|_| !planted(Bug::IgnoreStalls));
        self.unordered.judge_suspects(
            now,
            self.last_cut_off(),
            |command, sample| liveness.is_some_and(|all| all.may_reorder(command, sample)),
            |sample| liveness.is_some_and(|all| all.may_have_delayed(sample)),
        );
    }

    /// Reports keys of unknown order in place of a replica that has ended.
    pub fn adopt_unordered(&self, keys: Vec<ObjectKey>) {
        self.unordered.adopt(keys, (self.now)().uptime);
    }

    /// See [`ShardState::last_cut_off`].
    pub(super) fn last_cut_off(&self) -> Option<Duration> {
        self.state()?.last_cut_off()
    }

    pub(super) fn note_delete(&self, names: &KeyExpr<'static>) {
        self.deletes.add(names.clone(), (self.now)());
    }

    /// Returns the wall clock, NTP64, at which this replica has dropped a sample that would have replaced an earlier key.
    pub(in crate::shard) fn dropped_at(&self, key: &ObjectKey) -> Option<u64> {
        self.withdrawn.dropped_at(key)
    }

    /// See [`Capture::earlier_key`].
    pub(super) fn earlier_key(&self, name: &str) -> Option<ObjectKey> {
        Capture::earlier_key(&self.collection, self.captures.borrow().iter().map(Arc::as_ref), name)
    }

    pub(super) fn offer_sample(&self, capture: &Capture, key: ObjectKey, sample: Published) {
        let Published { value, time, is_unordered, sent, .. } = sample;
        if capture.series.is_some() && value.is_none() {
            return;
        }
        let (role, bytes) = (self.role(), weight(value.as_ref()));
        let ([shared, spare, _], (mut received, arrival)) = (self.budgets(role), self.arrive());
        let (mut sample, mut place) = (
            HeldSample { is_unordered, sent, ..HeldSample::new(capture, key.clone(), value, arrival) },
            None,
        );
        sample.every.take_if(|_| capture.series.is_none() && self.is_repartitioning.load(Ordering::SeqCst));
        if let Some(retention) = capture.series {
            let now = (self.now)().wall;
            // Samples that arrive within one tick of the clock need different names.
            let is_same_tick = (now..now.saturating_add(CLOCK_TICK)).contains(&received.stamped);
            received.stamped = if is_same_tick { received.stamped + 1 } else { now };
            // A sample with a timestamp is recognized by it, and never by an equal value.
            sample.fingerprint ^= time.unwrap_or(0);
            let time = time.unwrap_or(received.stamped);
            (sample.time, sample.ttl) = (Some(time), remaining(retention, time, now));
            if sample.ttl.is_none() {
                return DropReason::InvalidTime.count(&self.counts, usize::from(role != Role::Following));
            }
        }
        sample.reservation = loop {
            if let Some(reservation) = shared.reserve(bytes) {
                break Some(reservation);
            }
            let Some(due) = received.backlog.drop_oldest(&key) else { break spare.reserve(bytes) };
            place.get_or_insert(due);
            self.count_overload(role);
        };
        if sample.reservation.is_none() {
            if role == Role::Following || !self.hold_dropped(received, role, sample, DropReason::Overload) {
                self.count_overload(role);
            }
            return;
        }
        received.backlog.add(sample);
        place.into_iter().for_each(|due| received.backlog.keep_place(&key, due));
        drop(received);
        self.filled.notify_one();
    }

    /// Holds a sample without its value, so that the older value is withdrawn. Returns `false` if it does not fit.
    fn hold_dropped(
        &self,
        mut received: MutexGuard<'_, Received>,
        role: Role,
        sample: HeldSample,
        reason: DropReason,
    ) -> bool {
        let [.., keys] = self.budgets(role);
        let reservation @ Some(_) = keys.reserve(weight(None)) else { return false };
        received.backlog.add(HeldSample { value: None, dropped: Some(reason), reservation, ..sample });
        self.filled.notify_one();
        true
    }

    pub(super) fn offer_wildcard(
        &self,
        capture: Arc<Capture>,
        keys: KeyExpr<'static>,
        Published { value, time, .. }: Published,
        earlier: Option<Earlier>,
    ) {
        let sent = self.sent(time);
        let (role, bytes, fingerprint) =
            (self.role(), weight(value.as_ref()) + keys.len(), fingerprint(value.as_ref()));
        let mut publishers = self.publishers();
        let (is_marked, (mut received, arrival)) = (self.marks_samples(), self.arrive());
        let reserved = self.budgets(role)[..2].iter().find_map(|budget| budget.reserve(bytes));
        let Some(_reservation) = reserved.map(Arc::new) else { return self.count_overload(role) };
        let until = (role != Role::Serving).then_some(arrival.wall);
        let wildcard = Wildcard {
            capture,
            keys,
            earlier,
            value,
            fingerprint,
            arrival,
            sent,
            until,
            after: None,
            _reservation,
        };
        publishers
            .keys()
            .iter()
            .filter(|key| wildcard.matches(key))
            .for_each(|key| publishers.supersede(key));
        received.backlog.add_wildcard(wildcard, is_marked);
        self.filled.notify_one();
    }

    pub(super) fn offer_get(&self, get: Get) {
        let received = &mut *self.lock();
        if received.takes_gets {
            received.gets.push((received.backlog.last_number(), get));
            self.filled.notify_one();
        }
    }

    /// Records a command, and has the held samples of its keys written at once. Returns `None` if there are none. The
    /// receiver fails if the replica stops serving first.
    pub(in crate::shard) fn flush(&self, keys: Vec<ObjectKey>) -> Option<oneshot::Receiver<()>> {
        let (is_series, now) = (self.is_series(), (self.now)().uptime);
        let mut received = self.lock();
        if !is_series {
            keys.iter().for_each(|key| received.backlog.commands.add(key, now));
        }
        let last = received.backlog.last_number();
        if !received.backlog.delays(&keys, last) {
            return None;
        }
        received.backlog.expedite(&keys);
        let (stored, receiver) = oneshot::channel();
        received.commands.push((last, keys, stored));
        drop(received);
        if self.role() == Role::Serving {
            self.filled.notify_one()
        } else {
            self.release_commands()
        }
        Some(receiver)
    }

    /// Ends the wait of the commands whose samples are stored, and of all if the replica is not serving.
    pub(super) fn release_commands(&self) {
        let is_serving = self.role() == Role::Serving;
        let Received { backlog, commands, .. } = &mut *self.lock();
        commands.retain(|(.., stored)| is_serving && !stored.is_closed());
        for (.., stored) in commands.extract_if(.., |(last, keys, _)| !backlog.delays(keys, *last)) {
            // The command may just have timed out.
            let _ = stored.send(());
        }
    }
}

fn weight(value: Option<&Value>) -> usize {
    value.map_or(0, Value::size) + SAMPLE_OVERHEAD_BYTES
}

/// During a repartition, the replicas that may not write hold their samples as followers do. Those of the layout
/// that opens next write the samples that the other layout has not stored.
pub(super) fn writing_role(role: Role, mode: Mode) -> Role {
    if mode == Mode::Open { role } else { Role::Following }
}
