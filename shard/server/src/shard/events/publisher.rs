//! The task that takes changes from the queue or the history, and sends the events that have subscribers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_shard_protocol::protocol::transfer::KEY_ONLY;
use odgm_shard_protocol::protocol::{Plane, ReplyEncoder, commit};
use odgm_storage::data::Direction;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::{self, Congestion, Priority};
use odgm_transport::{KeyExpr, Session};
use openraft_rt::{Instant as _, Select2};
use tokio_util::sync::CancellationToken;

use super::{Commit, EventManager, weight};
use crate::planted::{Bug, planted};
use crate::replication::ShardState;
use crate::runtime::Runtime;
use crate::shard::event_packer::{self, EventPacker};
use crate::shard::metrics::ShardMetrics;
use crate::state::{Change, ChangeKind};

/// Maximum number of applied batches published at once.
const BATCHES: usize = 64;
/// Maximum number of changes published from one view of the history.
const HISTORY_PAGE: u64 = 1000;

/// The size up to which events fit into one of zenoh's batches, which a congested link drops almost without a wait.
const UNSPLIT_BYTES: usize = 32 << 10;

/// What publishing some changes involves.
#[derive(Debug, Clone, Copy)]
enum Effort {
    None,
    /// A few small messages.
    Sending,
    /// Reading the history, declaring keys, or sending large messages.
    Waiting,
}

impl EventManager {
    /// Publishes until `stop` is cancelled. Runs once per manager. Changes still queued at that point are
    /// published by the next serving replica.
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
            declared: [None, None, None],
            has_subscribers: [true; 3],
            packer: None,
        };
        let mut batches = Vec::new();
        let mut interval = Duration::ZERO;
        let mut packs_due = R::Instant::now();
        loop {
            let holds_changes = publisher.holds_changes();
            let arrived = R::select2(receiver.recv_many(&mut batches, BATCHES), self.wake.notified());
            let arrived = async {
                if holds_changes { R::timeout_at(packs_due, arrived).await.ok() } else { Some(arrived.await) }
            };
            if matches!(stop.run_until_cancelled(arrived).await, None | Some(Some(Select2::First(0)))) {
                break;
            }
            let commits = std::mem::take(&mut batches);
            if !commits.is_empty() {
                interval =
                    event_packer::interval(commits.iter().map(|it| it.changes.len()).sum(), commits.len());
            }
            let now = R::Instant::now();
            let are_packs_due = now >= packs_due;
            if are_packs_due {
                packs_due = now + event_packer::until_next(interval, R::wall_clock());
            }
            let bytes: usize = commits.iter().flat_map(|commit| &commit.changes).map(weight).sum();
            let effort = publisher.effort(&commits, bytes);
            let work = move || {
                publisher.publish_all(commits);
                if are_packs_due {
                    publisher.flush_packs();
                }
                publisher.note_published();
                publisher
            };
            publisher = match effort {
                Effort::Sending if blocks => R::seldom_blocking(work).await,
                Effort::Waiting if blocks => R::blocking(work).await,
                _ => work(),
            };
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        // Undeclaring may block on the network.
        if blocks {
            R::blocking(move || drop(publisher)).await;
        }
    }
}

/// The dependencies of the publisher: the session to publish on, and the replica whose history is read.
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
    /// The publisher declarations, which track whether there are subscribers: to whole events, to their keys, and to
    /// events with the ends of their commits.
    declared: [Option<Box<dyn session::Publisher>>; 3],
    /// Whether there were subscribers when the current changes arrived.
    has_subscribers: [bool; 3],
    /// Declared at the first event.
    packer: Option<EventPacker>,
}

impl Publisher {
    /// Checks whether this shard's events have subscribers; a later subscriber finds earlier changes in the
    /// history. Returns what [`Publisher::publish_all`] has to do for commits of this size.
    fn effort(&mut self, commits: &[Commit], bytes: usize) -> Effort {
        self.has_subscribers =
            self.declared.each_ref().map(|it| it.as_ref().is_none_or(|it| it.has_subscribers()));
        let Some(packer) = &mut self.packer else { return Effort::Waiting };
        packer.check_subscribers();
        if self.epoch != self.events.epoch.load(Ordering::SeqCst) || self.events.behind.load(Ordering::SeqCst)
        {
            return Effort::Waiting;
        }
        let sends_packs = packer.is_wanted();
        let changes = || commits.iter().flat_map(|commit| &commit.changes);
        let has_gap = changes().zip(self.next..).any(|(change, next)| change.revision != next);
        if has_gap && (sends_packs || self.has_subscribers.contains(&true)) {
            Effort::Waiting
        } else if !sends_packs && !changes().any(|change| self.wanted(&change.key).contains(&true)) {
            Effort::None
        } else if bytes <= UNSPLIT_BYTES {
            Effort::Sending
        } else {
            Effort::Waiting
        }
    }

    /// Returns the forms in which the event of a key may have subscribers.
    fn wanted(&self, key: &ObjectKey) -> [bool; 3] {
        if !self.has_subscribers.contains(&true) {
            return [false; 3];
        }
        let (encoder, shard) = (&self.parts.encoder, self.parts.encoder.shard());
        let key = encoder.keys().object(Plane::Event, &shard.collection, shard.partition, key);
        let key_of = |form| match form {
            0 => key.clone(),
            1 => key_only(&key),
            _ => commit::key(&key),
        };
        std::array::from_fn(|form| {
            self.has_subscribers[form]
                && self.declared[form].as_ref().is_none_or(|it| it.may_be_wanted(&key_of(form)))
        })
    }

    /// Publishes changes, preceded by any missing earlier ones. May block on disk or network I/O.
    fn publish_all(&mut self, commits: Vec<Commit>) {
        // Declare only at the first change: the cost of a declaration on every node grows with the number of
        // partitions.
        if self.declared[0].is_none() && !commits.is_empty() {
            let PublisherParts { encoder, session, .. } = &self.parts;
            let shard = encoder.shard();
            let key = encoder.keys().shard(Plane::Event, &shard.collection, shard.partition);
            // If this fails, publishing reports the error.
            self.declared = [&key, &key_only(&key), &commit::key(&key)]
                .map(|key| session.publisher(key, Priority::Events, Congestion::Drop).ok());
        }
        let epoch = self.events.epoch.load(Ordering::SeqCst);
        let mut behind = self.events.behind.swap(false, Ordering::SeqCst);
        if epoch != self.epoch {
            self.flush_packs();
            // Skip the changes that another serving replica recorded as published, and publish the rest.
            match self.parts.state.view().history() {
                Ok(history) => {
                    let published =
                        if planted(Bug::SkipUnpublishedTail) { history.last } else { history.published };
                    (self.epoch, self.next) = (epoch, history.oldest.max(published + 1));
                }
                Err(error) => return tracing::error!(%error, "failed to read the history"),
            }
            behind = true;
        }
        for (change, end) in
            commits.into_iter().flat_map(|it| it.changes.into_iter().zip(std::iter::repeat(it.end)))
        {
            if change.revision > self.next {
                self.publish_history(change.revision);
            }
            if change.revision == self.next {
                self.publish(change, end);
            }
        }
        if behind {
            match self.parts.state.view().history() {
                Ok(history) => self.publish_history(history.last + 1),
                Err(error) => tracing::error!(%error, "failed to read the history"),
            }
        }
    }

    fn holds_changes(&self) -> bool {
        self.packer.as_ref().is_some_and(EventPacker::holds_changes)
    }

    fn flush_packs(&mut self) {
        self.packer.iter_mut().for_each(|it| it.flush(&*self.parts.session, &self.parts.encoder));
    }

    /// The next serving replica starts after the noted revision, so that must exclude what waits in a pack.
    fn note_published(&self) {
        if !self.holds_changes() {
            self.events.published.store(self.next.saturating_sub(1), Ordering::SeqCst);
        }
    }

    /// Publishes the changes before revision `end` from the history.
    fn publish_history(&mut self, end: u64) {
        // Older changes are no longer retained.
        if let Ok(history) = self.parts.state.view().history() {
            let oldest = history.oldest.clamp(self.next, end.max(self.next));
            self.count_dropped(oldest - self.next);
            self.next = oldest;
        }
        let is_wanted =
            self.has_subscribers.contains(&true) || self.packer.as_ref().is_some_and(EventPacker::is_wanted);
        if !is_wanted && self.events.publishes() {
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
                        self.publish(change, view.revision());
                    }
                    Err(error) => {
                        tracing::error!(%error, "failed to read a change from the history");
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

    fn publish(&mut self, change: Change, end: u64) {
        self.next = change.revision + 1;
        let PublisherParts { encoder, session, metrics, .. } = &self.parts;
        let [is_whole_wanted, is_key_wanted, is_commit_wanted] = self.wanted(&change.key);
        let events =
            || encoder.keys().shard(Plane::Event, &encoder.shard().collection, encoder.shard().partition);
        self.packer
            .get_or_insert_with(|| EventPacker::declare(&**session, &events()))
            .add(&change, &**session, encoder);
        if is_key_wanted {
            let kind = if change.kind == ChangeKind::Delete {
                ChangeKind::Delete
            } else {
                ChangeKind::Put(Value::default())
            };
            let mut event = encoder.event(Change { key: change.key.clone(), kind, ..change });
            event.key = key_only(&event.key);
            // A sync finds a missed change by its next poll.
            let _ = session.publish(event, Priority::Events, Congestion::Drop);
        }
        if is_commit_wanted {
            // A cache replays what it has missed.
            let _ = session.publish(
                commit::mark(encoder.event(change.clone()), end),
                Priority::Events,
                Congestion::Drop,
            );
        }
        if !is_whole_wanted {
            return metrics.events.increment(1);
        }
        match session.publish(encoder.event(change), Priority::Events, Congestion::Drop) {
            Ok(()) => metrics.events.increment(1),
            Err(error) => {
                metrics.events_dropped.increment(1);
                tracing::debug!(%error, "failed to publish event");
            }
        }
    }
}

fn key_only(key: &KeyExpr<'static>) -> KeyExpr<'static> {
    KeyExpr::try_from(format!("{key}{KEY_ONLY}")).expect("a further chunk leaves a key valid")
}
