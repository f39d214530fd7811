//! The event manager: publishes the committed changes of a shard, in order, while its replica serves.
//!
//! Changes come from where commands are applied ([`EventManager::sink`]), which never waits: they go
//! through a queue bounded in bytes. What does not fit, and what may not have been published before this
//! replica began to serve, is read from the history and published in its place: nothing is skipped that is
//! retained. Publishing runs on its own and loses what a slow subscriber's link does not take; the
//! subscriber sees the jump of the revision, and replays. Without subscribers nothing is sent, and all changes count as
//! published.

use std::fmt::{self, Debug};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use odgm_storage::data::Direction;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::Session;
use odgm_transport::session::{self, Congestion, Priority};
use openraft_rt::Select2;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::deadline::EarliestDeadline;
use super::metrics::ShardMetrics;
use crate::planted::{Bug, planted};
use crate::protocol::{Plane, ReplyEncoder};
use crate::replication::{ChangeSink, ShardState};
use crate::runtime::Runtime;
use crate::state::{Change, ChangeKind};

/// What a change takes in the queue beside its payload and names.
const CHANGE_OVERHEAD_BYTES: usize = 128;
/// What a shard's changes take at most until they are published.
const QUEUE_BYTES: usize = 16 << 20;
/// How many applied batches are published in one go.
const BATCHES: usize = 64;
/// How many changes are published from one view of the history.
const HISTORY_PAGE: u64 = 1000;

/// Publishes the changes of one shard.
pub struct EventManager {
    enabled: AtomicBool,
    /// Whether this replica serves. The changes that are applied before it does are not queued.
    serving: AtomicBool,
    /// Counts how often this replica began to serve.
    epoch: AtomicU64,
    /// A change did not fit the queue: the history has to be read.
    behind: AtomicBool,
    /// How many changes were applied since the start.
    changes: AtomicU64,
    wake: Notify,
    /// The same as `serving`, for the upkeep to wait for.
    watched: watch::Sender<bool>,
    /// The last revision that was published, and all below it that are retained.
    published: AtomicU64,
    queue_bytes: usize,
    queued_bytes: AtomicUsize,
    sender: mpsc::UnboundedSender<Vec<Change>>,
    receiver: Mutex<Option<mpsc::UnboundedReceiver<Vec<Change>>>>,
    earliest_deadline: Arc<EarliestDeadline>,
}

impl Debug for EventManager {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventManager").field("serving", &self.serving).finish_non_exhaustive()
    }
}

impl EventManager {
    /// An event manager for a collection that has its events `enabled`, or not. It publishes nothing
    /// until the object shard that it is given to serves.
    pub fn new(enabled: bool) -> Arc<Self> {
        Self::with_queue(enabled, QUEUE_BYTES)
    }

    /// [`EventManager::new`] with room for so many bytes of changes that wait; what has none is read
    /// from the history.
    pub fn with_queue(enabled: bool, queue_bytes: usize) -> Arc<Self> {
        // The channel is bounded by `queued_bytes`: every change weighs something.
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
        })
    }

    /// Where the replication hands the changes of each applied batch. Never waits.
    pub fn sink(self: &Arc<Self>) -> ChangeSink {
        let events = self.clone();
        Arc::new(move |changes| events.enqueue(changes))
    }

    /// Publishes the applied changes from now on, or no longer. Called before this replica takes commands, so that every
    /// change that it acknowledges has its event.
    pub(crate) fn set_serving(&self, serving: bool) {
        self.watched.send_replace(serving);
        let before = self.serving.swap(serving, Ordering::SeqCst);
        if serving && !before {
            self.epoch.fetch_add(1, Ordering::SeqCst);
            self.wake.notify_one();
        }
    }

    /// Whether this replica serves, as it changes.
    pub(super) fn watch_serving(&self) -> watch::Receiver<bool> {
        self.watched.subscribe()
    }

    /// Whether the collection has events, from now on.
    pub(super) fn set_enabled(&self, enabled: bool) {
        self.enabled.store(enabled, Ordering::SeqCst);
    }

    /// The last revision up to which everything retained was published by this replica.
    pub(super) fn published(&self) -> u64 {
        self.published.load(Ordering::SeqCst)
    }

    /// How many changes this replica has applied since its start. A view that is taken later has them.
    pub(super) fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    fn publishes(&self) -> bool {
        self.serving.load(Ordering::SeqCst) && self.enabled.load(Ordering::SeqCst)
    }

    /// The earliest deadline that an applied change may have set.
    pub(super) fn earliest_deadline(&self) -> Arc<EarliestDeadline> {
        self.earliest_deadline.clone()
    }

    fn enqueue(&self, mut changes: Vec<Change>) {
        self.changes.fetch_add(changes.len() as u64, Ordering::SeqCst);
        self.earliest_deadline.note(&changes);
        if !self.publishes() || changes.is_empty() {
            return;
        }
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
            // Fails only when the publisher has ended: then this replica no longer serves.
            let _ = self.sender.send(changes);
        }
    }

    /// Publishes until `stop`. Runs once per manager; changes that are still queued then are published by the replica that
    /// serves next.
    pub(crate) async fn run<R: Runtime>(self: Arc<Self>, parts: PublisherParts, stop: CancellationToken) {
        let receiver = self.receiver.lock().unpoisoned().take();
        let Some(mut receiver) = receiver else { return };
        let blocks = parts.session.blocks();
        let mut publisher = Publisher {
            events: self.clone(),
            parts,
            stop: stop.clone(),
            epoch: 0,
            next: 0,
            declared: None,
            has_subscribers: true,
        };
        let mut batches = Vec::new();
        loop {
            let arrived = R::select2(receiver.recv_many(&mut batches, BATCHES), self.wake.notified());
            match stop.run_until_cancelled(arrived).await {
                None | Some(Select2::First(0)) => break,
                Some(_) => {}
            }
            let changes: Vec<Change> = batches.drain(..).flatten().collect();
            let bytes: usize = changes.iter().map(weight).sum();
            let waits = publisher.may_wait() && blocks;
            let work = move || {
                publisher.publish_all(changes);
                publisher
            };
            publisher = if waits { R::blocking(work).await } else { work() };
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        // Undeclaring may wait for the network.
        if blocks {
            R::blocking(move || drop(publisher)).await;
        }
    }
}

/// What publishing needs: the session to publish on, and the replica whose history is read.
#[derive(Debug)]
pub(crate) struct PublisherParts {
    pub(crate) encoder: Arc<ReplyEncoder>,
    pub(crate) session: Arc<dyn Session>,
    pub(crate) state: Arc<dyn ShardState>,
    pub(crate) metrics: Arc<ShardMetrics>,
}

struct Publisher {
    events: Arc<EventManager>,
    parts: PublisherParts,
    stop: CancellationToken,
    /// The epoch that `next` belongs to.
    epoch: u64,
    /// The next revision to publish.
    next: u64,
    /// The declaration, which knows whether there are subscribers.
    declared: Option<Box<dyn session::Publisher>>,
    /// Whether there were any when the present changes came.
    has_subscribers: bool,
}

impl Publisher {
    /// Checks whether anybody subscribes to the events of this shard: a later subscriber finds the earlier changes in the
    /// history. Says whether [`Publisher::publish_all`] may wait for disk and network.
    fn may_wait(&mut self) -> bool {
        self.has_subscribers = self.declared.as_ref().is_none_or(|declared| declared.has_subscribers());
        self.has_subscribers
            || self.epoch != self.events.epoch.load(Ordering::SeqCst)
            || self.events.behind.load(Ordering::SeqCst)
    }

    /// Publishes changes, and first those that are missing before them. May wait for disk and network.
    fn publish_all(&mut self, changes: Vec<Change>) {
        // Not before the first change: a declaration costs every node more, the more partitions there are.
        if self.declared.is_none() && !changes.is_empty() {
            let PublisherParts { encoder, session, .. } = &self.parts;
            let shard = encoder.shard();
            let key = encoder.keys().shard(Plane::Event, &shard.collection, shard.partition);
            // Where it fails, publishing says why.
            self.declared = session.publisher(&key, Priority::Events, Congestion::Drop).ok();
        }
        let epoch = self.events.epoch.load(Ordering::SeqCst);
        let mut behind = self.events.behind.swap(false, Ordering::SeqCst);
        if epoch != self.epoch {
            // What another serving replica recorded as published is not published again; the rest is.
            match self.parts.state.view().history() {
                Ok(history) => {
                    let published =
                        if planted(Bug::SkipUnpublishedTail) { history.last } else { history.published };
                    (self.epoch, self.next) = (epoch, history.oldest.max(published + 1));
                }
                Err(error) => return tracing::error!(%error, "the history can't be read"),
            }
            behind = true;
        }
        for change in changes {
            if change.revision > self.next {
                self.publish_history(change.revision);
            }
            if change.revision == self.next {
                self.publish(change);
            }
        }
        if behind {
            match self.parts.state.view().history() {
                Ok(history) => self.publish_history(history.last + 1),
                Err(error) => tracing::error!(%error, "the history can't be read"),
            }
        }
        self.events.published.store(self.next.saturating_sub(1), Ordering::SeqCst);
    }

    /// Publishes the changes before revision `end` from the history.
    fn publish_history(&mut self, end: u64) {
        // Older changes are not retained any more.
        if let Ok(history) = self.parts.state.view().history() {
            let oldest = history.oldest.clamp(self.next, end.max(self.next));
            self.count_dropped(oldest - self.next);
            self.next = oldest;
        }
        if !self.has_subscribers && self.events.publishes() {
            self.parts.metrics.events.increment(end.saturating_sub(self.next));
            self.next = self.next.max(end);
        }
        while self.next < end && self.events.publishes() && !self.stop.is_cancelled() {
            let view = self.parts.state.view();
            let upto = end.min(self.next.saturating_add(HISTORY_PAGE)) - 1;
            for change in view.changes(self.next, upto, Direction::Forward) {
                match change {
                    Ok(change) => {
                        self.count_dropped(change.revision - self.next);
                        self.publish(change);
                    }
                    Err(error) => {
                        tracing::error!(%error, "a change of the history can't be read");
                        break;
                    }
                }
            }
            self.count_dropped(upto + 1 - self.next);
            self.next = upto + 1;
        }
    }

    fn count_dropped(&self, changes: u64) {
        self.parts.metrics.events_dropped.increment(changes);
    }

    fn publish(&mut self, change: Change) {
        self.next = change.revision + 1;
        let PublisherParts { encoder, session, metrics, .. } = &self.parts;
        if !self.has_subscribers {
            return metrics.events.increment(1);
        }
        match session.publish(encoder.event(change), Priority::Events, Congestion::Drop) {
            Ok(()) => metrics.events.increment(1),
            Err(error) => {
                metrics.events_dropped.increment(1);
                tracing::debug!(%error, "an event was not published");
            }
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
