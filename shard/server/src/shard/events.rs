//! The event manager publishes the committed changes of a shard, in order, while its replica is serving.
//!
//! Changes arrive from the apply path ([`EventManager::sink`]), which never waits, through a queue bounded in
//! bytes. Changes that do not fit, or that may not have been published before this replica started serving,
//! are read from the history and published in order, so no retained change is skipped. Publishing runs
//! independently and drops events that a slow subscriber's link cannot accept; the subscriber sees the gap in
//! revisions and replays. An event that nobody subscribes to is not sent, and counts as published.

mod publisher;

use std::fmt::{self, Debug};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::{Notify, mpsc, watch};

pub(crate) use self::publisher::PublisherParts;
use super::deadline::EarliestDeadline;
use super::files::FileUse;
use super::recent_objects::RecentObjects;
use super::waiters::Waiters;
use crate::replication::ChangeSink;
use crate::state::{Change, ChangeKind};

/// Queue space used by a change in addition to its payload and names.
const CHANGE_OVERHEAD_BYTES: usize = 128;
/// Maximum bytes of queued changes per shard.
const QUEUE_BYTES: usize = 16 << 20;
/// The changes of whole commands, as far as they fit in the queue.
struct Commit {
    changes: Vec<Change>,
    /// The revision of the last change.
    end: u64,
}

/// Publishes the changes of one shard.
pub struct EventManager {
    enabled: AtomicBool,
    /// Whether this replica is serving. Changes applied before that are not queued.
    serving: AtomicBool,
    /// The number of times this replica has started serving.
    epoch: AtomicU64,
    /// Whether a change did not fit in the queue, so that the history must be read.
    behind: AtomicBool,
    /// The number of changes applied since startup.
    changes: AtomicU64,
    wake: Notify,
    /// A copy of `serving` that the upkeep can wait on.
    watched: watch::Sender<bool>,
    /// The revision up to which all retained changes have been published.
    published: AtomicU64,
    queue_bytes: usize,
    queued_bytes: AtomicUsize,
    sender: mpsc::UnboundedSender<Commit>,
    receiver: Mutex<Option<mpsc::UnboundedReceiver<Commit>>>,
    earliest_deadline: Arc<EarliestDeadline>,
    waiters: Arc<Waiters>,
    files: Arc<FileUse>,
    recent: Arc<RecentObjects>,
}

impl Debug for EventManager {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventManager").field("serving", &self.serving).finish_non_exhaustive()
    }
}

impl EventManager {
    /// Creates an event manager. `enabled` says whether the collection has events. Nothing is published until
    /// the object shard that owns the manager is serving.
    pub fn new(enabled: bool) -> Arc<Self> {
        Self::with_queue(enabled, QUEUE_BYTES)
    }

    /// Like [`EventManager::new`], with a queue of `queue_bytes`. Changes that do not fit are read from the
    /// history.
    pub fn with_queue(enabled: bool, queue_bytes: usize) -> Arc<Self> {
        // The channel is bounded by `queued_bytes`, because every change has a nonzero weight.
        let (sender, receiver) = mpsc::unbounded_channel();
        Arc::new(EventManager {
            enabled: AtomicBool::new(enabled),
            serving: AtomicBool::new(false),
            epoch: AtomicU64::new(0),
            behind: AtomicBool::new(false),
            changes: AtomicU64::new(0),
            wake: Notify::new(),
            watched: watch::Sender::new(false),
            published: AtomicU64::new(0),
            queue_bytes,
            queued_bytes: AtomicUsize::new(0),
            sender,
            receiver: Mutex::new(Some(receiver)),
            earliest_deadline: Arc::default(),
            waiters: Arc::default(),
            files: Arc::default(),
            recent: Arc::default(),
        })
    }

    /// Returns the sink to which replication passes the changes of each applied batch. The sink never waits.
    pub fn sink(self: &Arc<Self>) -> ChangeSink {
        let events = self.clone();
        Arc::new(move |changes| events.enqueue(changes))
    }

    /// Starts or stops publishing applied changes. Called before this replica accepts commands, so that every
    /// acknowledged change has an event.
    pub(crate) fn set_serving(&self, serving: bool) {
        self.watched.send_replace(serving);
        self.waiters.set_serving(serving);
        self.files.set_serving(serving);
        let before = self.serving.swap(serving, Ordering::SeqCst);
        if serving && !before {
            self.epoch.fetch_add(1, Ordering::SeqCst);
            self.wake.notify_one();
        }
    }

    /// Returns a receiver that tracks whether this replica is serving.
    pub(super) fn watch_serving(&self) -> watch::Receiver<bool> {
        self.watched.subscribe()
    }

    /// Enables or disables events for the collection.
    pub(super) fn set_enabled(&self, enabled: bool) {
        self.enabled.store(enabled, Ordering::SeqCst);
    }

    /// Returns the revision up to which this replica has published all retained changes.
    pub(super) fn published(&self) -> u64 {
        self.published.load(Ordering::SeqCst)
    }

    /// Returns the number of changes applied since startup. Any view taken later includes them.
    pub(super) fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    fn publishes(&self) -> bool {
        self.serving.load(Ordering::SeqCst) && self.enabled.load(Ordering::SeqCst)
    }

    /// Returns the tracker of the earliest deadline that an applied change may have set.
    pub(super) fn earliest_deadline(&self) -> Arc<EarliestDeadline> {
        self.earliest_deadline.clone()
    }

    /// Returns the requests that wait for applied changes.
    pub(super) fn waiters(&self) -> Arc<Waiters> {
        self.waiters.clone()
    }

    /// Returns the tracker of the files that applied changes concern.
    pub(super) fn files(&self) -> Arc<FileUse> {
        self.files.clone()
    }

    pub(super) fn recent_objects(&self) -> Arc<RecentObjects> {
        self.recent.clone()
    }

    fn enqueue(&self, mut changes: Vec<Change>) {
        changes.retain(|change| change.revision > 0);
        self.changes.fetch_add(changes.len() as u64, Ordering::SeqCst);
        self.earliest_deadline.note(&changes);
        self.waiters.notify(&changes);
        self.files.note_changes(&changes);
        self.recent.note(&changes);
        let Some(end) = changes.last().filter(|_| self.publishes()).map(|last| last.revision) else { return };
        let mut queued = self.queued_bytes.load(Ordering::Relaxed);
        let mut taken = 0;
        let fitting = changes.iter().take_while(|change| {
            let bytes = weight(change);
            let fits = queued == 0 || queued + bytes <= self.queue_bytes;
            if fits {
                queued += bytes;
                taken += bytes;
            }
            fits
        });
        let fitting = fitting.count();
        if fitting < changes.len() {
            changes.truncate(fitting);
            self.behind.store(true, Ordering::SeqCst);
            self.wake.notify_one();
        }
        if fitting > 0 {
            self.queued_bytes.fetch_add(taken, Ordering::Relaxed);
            // Fails only if the publisher has finished, in which case this replica is no longer serving.
            let _ = self.sender.send(Commit { changes, end });
        }
    }
}

fn weight(change: &Change) -> usize {
    let names = change.key.object.as_str().len() + change.key.entry.as_ref().map_or(0, |e| e.as_str().len());
    let value = match &change.kind {
        ChangeKind::Put(value) => value.size(),
        ChangeKind::Delete => 0,
    };
    CHANGE_OVERHEAD_BYTES + names + value
}
