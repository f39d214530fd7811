//! The queue of one replica's capture task: samples, gets and applied changes, in the order of their arrival.
//! Called by zenoh's receiving threads and by the apply path, so it never waits.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, RwLock};

use odgm_shard_protocol::object::{CollectionName, ObjectKey, Value};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::KeyExpr;
use odgm_transport::session::Query;
use tokio::sync::{Notify, watch};

use super::sample::{AppliedChange, Arrival, DropReason, HOLD, HeldSample, fingerprint};
use crate::cluster::capture::Capture;
use crate::replication::{ChangeSink, Role, ShardStatus};

use crate::shard::budget::{Budget, Limits, Reservation};
use crate::state::{Change, ChangeKind, Mode};

/// Budget used by a sample in addition to its value.
const SAMPLE_OVERHEAD_BYTES: usize = 512;
/// Length of the queue beyond which changes are not added. Everything else is bounded by its reservation.
const MAX_CHANGES: usize = 1 << 18;

/// The memory for a node's captured samples. Replicas that only hold samples cannot exhaust the budget of
/// those that serve.
#[derive(Debug, Clone)]
pub(super) struct Budgets {
    pub(super) serving: Arc<Budget>,
    pub(super) holding: Arc<Budget>,
}

/// A get on captured keys.
#[derive(Debug)]
pub(super) struct Get {
    pub(super) capture: Arc<Capture>,
    pub(super) query: Query,
    /// The stored key, if the query has no wildcard.
    pub(super) key: Option<ObjectKey>,
    pub(super) _reservation: Reservation,
}

/// A put or delete on a key with wildcards, which applies to all matching keys that have a value.
#[derive(Debug)]
pub(super) struct WildcardSample {
    pub(super) capture: Arc<Capture>,
    pub(super) keys: KeyExpr<'static>,
    pub(super) value: Option<Value>,
    pub(super) arrival: Arrival,
    _reservation: Reservation,
}

#[derive(Debug)]
pub(super) enum Item {
    Sample(HeldSample),
    Wildcard(Box<WildcardSample>),
    Change(AppliedChange),
    Get(Box<Get>),
}

/// Receives the captured samples of one replica. It exists before the replica starts, so that no sample is
/// missed.
#[derive(Debug)]
pub struct CaptureInbox {
    pub(super) collection: CollectionName,
    pub(super) captures: watch::Sender<Vec<Arc<Capture>>>,
    /// Notified when the queue is no longer empty.
    pub(super) filled: Notify,
    budgets: Budgets,
    now: fn() -> Arrival,
    items: Mutex<VecDeque<Item>>,
    /// The status and the mode of the replica, while its task runs.
    status: RwLock<Option<(watch::Receiver<ShardStatus>, watch::Receiver<Limits>)>>,
    /// When capturing began, NTP64; `u64::MAX` without captures. Earlier changes, such as those of a replayed
    /// log, belong to no sample that this replica receives.
    since: AtomicU64,
    /// Samples that did not fit since the serving replica last committed a change.
    overflowed: AtomicUsize,
}

impl CaptureInbox {
    pub(super) fn new(collection: CollectionName, budgets: Budgets, now: fn() -> Arrival) -> Arc<Self> {
        Arc::new(CaptureInbox {
            collection,
            captures: watch::Sender::default(),
            filled: Notify::new(),
            budgets,
            now,
            items: Mutex::default(),
            status: RwLock::default(),
            since: AtomicU64::new(u64::MAX),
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

    /// Connects the inbox to a running replica, or disconnects it.
    pub(super) fn attach(&self, status: Option<(watch::Receiver<ShardStatus>, watch::Receiver<Limits>)>) {
        *self.status.write().unpoisoned() = status;
    }

    pub(super) fn set_captures(&self, captures: &[Arc<Capture>]) {
        if *self.captures.borrow() == captures {
            return;
        }
        if captures.is_empty() {
            self.since.store(u64::MAX, Ordering::Relaxed);
        } else {
            self.since.fetch_min((self.now)().wall, Ordering::Relaxed);
        }
        self.captures.send_replace(captures.to_vec());
    }

    pub(super) fn role(&self) -> Role {
        let attached = self.status.read().unpoisoned();
        let Some((status, limits)) = &*attached else { return Role::Leaderless };
        let role = status.borrow().role;
        writing_role(role, limits.borrow().mode)
    }

    /// Reserves memory for a sample. One that does not fit is lost only if no other replica stores it.
    fn reserve(&self, value: Option<&Value>) -> Option<Reservation> {
        let role = self.role();
        let budget = if role == Role::Serving { &self.budgets.serving } else { &self.budgets.holding };
        let reservation = budget.reserve(value.map_or(0, Value::size) + SAMPLE_OVERHEAD_BYTES);
        match (&reservation, role) {
            (Some(_), _) => {}
            (None, Role::Following) => drop(self.overflowed.fetch_add(1, Ordering::Relaxed)),
            (None, _) => DropReason::Overload.count(&self.collection, 1),
        }
        reservation
    }

    /// Counts the samples that did not fit while this replica followed one that has since failed.
    pub(super) fn count_overflowed(&self) {
        DropReason::Overload.count(&self.collection, self.overflowed.swap(0, Ordering::Relaxed));
    }

    /// Returns a sample with its part of the budget, or `None` if it does not fit.
    pub(super) fn hold(
        &self,
        capture: &Capture,
        key: ObjectKey,
        value: Option<Value>,
        arrival: Arrival,
    ) -> Option<HeldSample> {
        let _reservation = self.reserve(value.as_ref())?;
        Some(HeldSample { key, value, ttl: capture.ttl, every: capture.every, arrival, _reservation })
    }

    pub(super) fn offer_sample(&self, capture: &Capture, key: ObjectKey, value: Option<Value>) {
        let arrival = (self.now)();
        // Without a task, nothing else releases the budget.
        if self.status.read().unpoisoned().is_none() {
            let is_old = |item: &Item| match item {
                Item::Sample(sample) => sample.due_by() + HOLD < arrival.uptime,
                Item::Wildcard(sample) => sample.arrival.uptime + HOLD < arrival.uptime,
                Item::Change(_) | Item::Get(_) => true,
            };
            let mut items = self.items.lock().unpoisoned();
            while items.front().is_some_and(is_old) {
                let is_sample = matches!(items.pop_front(), Some(Item::Sample(_) | Item::Wildcard(_)));
                DropReason::Unavailable.count(&self.collection, usize::from(is_sample));
            }
        }
        self.push(self.hold(capture, key, value, arrival).map(Item::Sample));
    }

    pub(super) fn offer_wildcard(&self, capture: Arc<Capture>, keys: KeyExpr<'static>, value: Option<Value>) {
        let Some(_reservation) = self.reserve(value.as_ref()) else { return };
        let sample = WildcardSample { capture, keys, value, arrival: (self.now)(), _reservation };
        self.push([Item::Wildcard(Box::new(sample))]);
    }

    pub(super) fn offer_get(&self, get: Get) {
        self.push([Item::Get(Box::new(get))]);
    }

    /// A serving replica learns the fate of its samples from their outcomes, and ignores changes.
    fn offer_changes(&self, changes: &[Change]) {
        let since = self.since.load(Ordering::Relaxed);
        if since == u64::MAX || self.role() == Role::Serving {
            return;
        }
        self.overflowed.store(0, Ordering::Relaxed);
        let room = MAX_CHANGES.saturating_sub(self.items.lock().unpoisoned().len());
        let applied = changes.iter().filter(|change| change.time >= since).take(room).map(|change| {
            let value = match &change.kind {
                ChangeKind::Put(value) => Some(value),
                ChangeKind::Delete => None,
            };
            let (key, revision, time) = (change.key.clone(), change.revision, change.time);
            Item::Change(AppliedChange { key, fingerprint: fingerprint(value), revision, time })
        });
        self.push(applied.collect::<Vec<_>>());
    }

    fn push(&self, added: impl IntoIterator<Item = Item>) {
        let mut items = self.items.lock().unpoisoned();
        let was_empty = items.is_empty();
        items.extend(added);
        if was_empty && !items.is_empty() {
            drop(items);
            self.filled.notify_one();
        }
    }

    pub(super) fn take(&self) -> VecDeque<Item> {
        std::mem::take(&mut *self.items.lock().unpoisoned())
    }
}

/// During a repartition, the replicas that may not write hold their samples as followers do. Those of the layout
/// that opens next write the samples that the other layout has not stored.
pub(super) fn writing_role(role: Role, mode: Mode) -> Role {
    if mode == Mode::Open { role } else { Role::Following }
}
