//! The work of an attempt: collects the changed keys, settles them, and stores the positions.
//!
//! Events only make the sync prompt. The positions advance by polls, which also find what the events have missed.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::{select_all, try_join_all};
use odgm_shard_client::{ClientError, Event, Watch};
use odgm_shard_protocol::object::{ObjectKey, Partition};

use super::changes::{Changed, UNKNOWN};
use super::deferred::{Cause, Deferred};
use super::pair::{Pair, concerns_key};
use super::reconcile::{Clusters, Reconciler};
use super::side::SyncSide;
use super::state::Record;
use crate::driver::Driver;
use crate::problem::{At, Error, Problem, Retry, Side};
use crate::status::{Position, now_unix_ms};

/// The status has one entry for the whole sync.
const ALL: Partition = Partition(0);
/// The pause after a round, in which successive changes of a key are combined.
const PAUSE: Duration = Duration::from_millis(100);
/// The interval of the polls while keys change.
const BUSY_POLL: Duration = Duration::from_secs(2);
/// The interval at which positions are stored that only other objects have advanced.
const IDLE_CHECKPOINT: Duration = Duration::from_secs(300);
/// The number of objects that are settled together grows while they take less than `WAVE`.
const MAX_WAVE: usize = 64;
const WAVE: Duration = Duration::from_secs(1);
/// Maximum number of unsettled keys in the record. With more, the stored positions do not advance.
const MAX_UNSETTLED: usize = 1000;
/// Number of rounds after which `--once` gives up a key that keeps changing.
const ROUNDS: usize = 20;
/// The events that wait on each side. A poll finds those that do not fit.
const EVENT_BYTES: usize = 4 << 20;

/// The size of the site's events between two polls at which polling is cheaper, and the interval of those polls.
const FLOOD_BYTES: usize = 16 << 10;
const FLOOD_POLL: Duration = Duration::from_secs(1);

/// What earlier attempts have learned about the link.
#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) deferred: RefCell<Deferred>,
    /// Whether to do without the events of the site until it is quiet. They carry every value, and replies wait
    /// behind them.
    is_flooded: Cell<bool>,
}

pub(super) struct Rounds<'a> {
    reconciler: Reconciler<'a, Pair<'a>>,
    driver: &'a Driver,
    record: Record,
    stored: (Record, Instant),
    changed: Changed,
    link: &'a Link,
    /// The size of the site's events since the last poll.
    event_bytes: usize,
    wave: usize,
}

impl<'a> Rounds<'a> {
    /// `record` must be stored.
    pub(super) fn new(
        pair: &'a Pair<'a>,
        prefer: SyncSide,
        driver: &'a Driver,
        link: &'a Link,
        record: Record,
    ) -> Self {
        let synced =
            driver.status.has_started().then(|| driver.status.with(ALL, |it| it.synced_unix_ms)).flatten();
        let is_new = record.sides.iter().any(|side| side.positions.contains(&0));
        driver.status.start(&[(!is_new).then(Position::default)], synced);
        let changed = Changed(
            record.unsettled.iter().flat_map(|key| key.parse()).map(|key| (key, [UNKNOWN; 2])).collect(),
        );
        Rounds {
            reconciler: Reconciler { clusters: pair, prefer },
            driver,
            stored: (record.clone(), Instant::now()),
            record,
            changed,
            link,
            event_bytes: 0,
            wave: 1,
        }
    }

    /// Returns when both sides have all changes from before the call.
    pub(super) async fn once(&mut self) -> Result<(), Problem> {
        let polled = self.poll().await?;
        for _ in 0..ROUNDS {
            self.settle().await?;
        }
        let slow = Vec::from_iter(
            self.link
                .deferred
                .borrow()
                .keys()
                .filter(|key| self.link.deferred.borrow().has_timed_out(key))
                .cloned(),
        );
        self.retry(slow).await?;
        self.checkpoint(polled, Duration::ZERO).await?;
        let problem = self.problem();
        // Pass the changes of this run. The next one then notices a side that lacks them, and need not read them.
        let polled = self.poll().await?;
        self.settle().await?;
        self.checkpoint(polled, Duration::ZERO).await?;
        let Some(problem) = problem else { return Ok(()) };
        Err(Problem { side: Side::Local, retry: Retry::Never, error: Box::new(Error::Stopped(problem)) })
    }

    /// Returns only with a problem.
    pub(super) async fn follow(&mut self) -> Result<(), Problem> {
        let mut watches = Vec::new();
        loop {
            // The local side comes first.
            watches.truncate(self.watched());
            for end in &self.reconciler.clusters.ends[watches.len()..self.watched()] {
                let client = end.client.clone().with_buffer(EVENT_BYTES);
                watches.push(client.watch(&end.name, &end.subset.pattern()).at(end.side)?);
            }
            // A flood may be what ends the attempt.
            self.cycle(&mut watches).await.inspect_err(|_| self.link.is_flooded.set(true))?;
        }
    }

    fn watched(&self) -> usize {
        if self.link.is_flooded.get() { 1 } else { 2 }
    }

    /// Polls once, and then follows the events until the next poll is due.
    async fn cycle(&mut self, watches: &mut Vec<Watch>) -> Result<(), Problem> {
        let polled = self.poll().await?;
        if self.changed.0.values().all(|revisions| revisions[SyncSide::Site as usize] == 0) {
            self.link.is_flooded.set(false);
        }
        let age = if self.changed.0.is_empty() { IDLE_CHECKPOINT } else { Duration::ZERO };
        self.settle().await?;
        self.checkpoint(polled, age).await?;
        let due = self.link.deferred.borrow().due(Instant::now());
        let mut is_busy = age.is_zero() || !due.is_empty();
        self.retry(due).await?;
        let (began, idle) = (Instant::now(), self.driver.interval.max(PAUSE));
        self.event_bytes = 0;
        loop {
            let interval = match (watches.len(), is_busy) {
                (1, _) => FLOOD_POLL,
                (_, true) => BUSY_POLL,
                (_, false) => idle,
            };
            let Some(left) = interval.min(idle).checked_sub(began.elapsed()) else { return Ok(()) };
            self.receive(watches, left).await?;
            watches.truncate(self.watched());
            if !self.changed.0.is_empty() {
                is_busy = true;
                self.settle().await?;
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// Notes the events that have arrived. If no key has changed, first waits for one.
    async fn receive(&mut self, watches: &mut [Watch], timeout: Duration) -> Result<(), Problem> {
        if self.changed.0.is_empty() {
            let next = select_all(watches.iter_mut().map(|watch| Box::pin(watch.next())));
            if let Ok((event, side, _)) = tokio::time::timeout(timeout, next).await {
                self.note(SyncSide::BOTH[side], event)?;
            }
        }
        for (side, watch) in SyncSide::BOTH.into_iter().zip(watches) {
            while let Some(event) = tokio::task::unconstrained(watch.next()).now_or_never() {
                self.note(side, event)?;
            }
        }
        Ok(())
    }

    fn note(&mut self, side: SyncSide, event: Result<Option<Event>, ClientError>) -> Result<(), Problem> {
        let at = self.reconciler.clusters.ends[side as usize].side;
        match event {
            Ok(Some(event)) => {
                self.event_bytes +=
                    if side == SyncSide::Site { event.found.value.len() + size_of::<Event>() } else { 0 };
                self.link.is_flooded.update(|is_flooded| is_flooded || self.event_bytes > FLOOD_BYTES);
                self.changed.note(side, event.key, event.found.revision);
            }
            Err(ClientError::Lagged) => {}
            Ok(None) => return Err(at.problem(Retry::Always, "the session is closed")),
            Err(error) => return Err(at.failed(error)),
        }
        Ok(())
    }

    /// Notes all changes from before the returned time.
    async fn poll(&mut self) -> Result<u64, Problem> {
        let (pair, began) = (self.reconciler.clusters, now_unix_ms());
        for (side, followed) in SyncSide::BOTH.into_iter().zip(&mut self.record.sides) {
            self.changed.poll(pair, side, &mut followed.positions).await?;
            pair.confirm(side).await?;
        }
        Ok(began)
    }

    /// Gives each changed key one turn.
    async fn settle(&mut self) -> Result<(), Problem> {
        self.changed.0.retain(|key, _| !self.link.deferred.borrow().has_timed_out(key));
        let (keys, status) = (Vec::from_iter(std::mem::take(&mut self.changed.0)), &self.driver.status);
        status.with(ALL, |it| (it.copied, it.to_copy, it.behind) = (0, keys.len() as u64, keys.len() as u64));
        let mut objects = keys.chunk_by(|one, other| one.0.object == other.0.object).peekable();
        while objects.peek().is_some() {
            let (began, wave) = (Instant::now(), objects.by_ref().take(self.wave));
            let settled = try_join_all(wave.map(|keys| self.settle_object(keys))).await?;
            if began.elapsed() < WAVE {
                self.wave = self.wave.max(settled.len() * 2).min(MAX_WAVE);
            } else if began.elapsed() > WAVE * 2 {
                self.wave = self.wave.div_ceil(2);
            }
            self.changed.0.extend(settled.into_iter().flatten());
        }
        let behind = self.changed.0.len() + self.link.deferred.borrow().keys().len();
        status.with(ALL, |it| (it.copied, it.to_copy, it.behind) = (0, 0, behind as u64));
        Ok(())
    }

    /// Gives deferred keys the link, one at a time.
    async fn retry(&mut self, keys: Vec<ObjectKey>) -> Result<(), Problem> {
        for key in keys {
            let busy = self.settle_object(&[(key, [UNKNOWN; 2])]).await?;
            self.changed.0.extend(busy);
        }
        Ok(())
    }

    /// Returns the keys that kept changing.
    async fn settle_object(
        &self,
        keys: &[(ObjectKey, [u64; 2])],
    ) -> Result<Vec<(ObjectKey, [u64; 2])>, Problem> {
        let mut busy = Vec::new();
        for (key, revisions) in keys {
            let changes =
                SyncSide::BOTH.map(|side| self.reconciler.clusters.mark(side, revisions[side as usize]));
            let defer = |cause| self.link.deferred.borrow_mut().add(key, cause, Instant::now());
            match Box::pin(self.reconciler.changed(key, changes)).await {
                Ok(is_equal) => {
                    self.link.deferred.borrow_mut().remove(key);
                    busy.extend((!is_equal).then(|| (key.clone(), [UNKNOWN; 2])));
                }
                Err(problem) => match &*problem.error {
                    Error::Refused(error) if concerns_key(error.code) => {
                        defer(Cause::Refused(error.to_string()))
                    }
                    // Only a new session gets rid of what is still queued for the link.
                    Error::Unreachable(_) if problem.side == Side::Site => {
                        defer(Cause::TimedOut);
                        return Err(problem);
                    }
                    _ => return Err(problem),
                },
            }
            self.driver.status.count_compared(ALL);
            self.driver.status.with(ALL, |it| it.behind = it.behind.saturating_sub(1));
        }
        Ok(busy)
    }

    fn problem(&self) -> Option<String> {
        let busy =
            || self.changed.0.keys().next().map(|key| format!("{key} is not synced: it changes too often"));
        self.link.deferred.borrow().problem().or_else(busy)
    }

    /// Follows the round after a poll. Stores the record if it has changed and is older than `age`.
    async fn checkpoint(&mut self, polled_unix_ms: u64, age: Duration) -> Result<(), Problem> {
        let (pair, problem) = (self.reconciler.clusters, self.problem());
        self.driver.status.finish_copy(ALL, Position::default());
        self.driver.status.with(ALL, |it| {
            it.synced_unix_ms = problem.is_none().then_some(polled_unix_ms).or(it.synced_unix_ms);
            it.problem = problem;
        });
        self.record.unsettled = self
            .changed
            .0
            .keys()
            .chain(self.link.deferred.borrow().keys())
            .map(ToString::to_string)
            .collect();
        if self.record == self.stored.0 || self.stored.1.elapsed() < age {
            return Ok(());
        }
        let mut record =
            if self.record.unsettled.len() > MAX_UNSETTLED { &self.stored.0 } else { &self.record }.clone();
        for (side, followed) in SyncSide::BOTH.into_iter().zip(&mut record.sides) {
            // The lineage must follow the writes, so that a copy of the disk from before them is recognized.
            pair.confirm(side).await?;
            followed.lineage = pair.ends[side as usize].lineage();
            self.record.sides[side as usize].lineage.clone_from(&followed.lineage);
        }
        pair.state.store(&record).await?;
        self.stored = (record, Instant::now());
        Ok(())
    }
}
