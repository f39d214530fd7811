//! The work of an attempt: collects the changed keys, settles them, and stores the positions.
//!
//! Events only make the sync prompt. The positions advance by polls, which also find what the events have missed.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::{select_all, try_join_all};
use odgm_node_daemon::config::SyncSide;
use odgm_shard_client::{ClientError, Event, Watch};
use odgm_shard_protocol::object::{ObjectKey, Partition};

use super::changes::{Changed, UNKNOWN};
use super::pair::{Pair, concerns_key};
use super::reconcile::{Clusters, Reconciler};
use super::state::Record;
use crate::commands::mirror::driver::Driver;
use crate::commands::mirror::problem::{At, Problem, Retry, Side};
use crate::commands::mirror::status::{Position, now_unix_ms};
use crate::output::Failure;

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

pub(super) struct Rounds<'a> {
    reconciler: Reconciler<'a, Pair<'a>>,
    driver: &'a Driver,
    record: Record,
    stored: (Record, Instant),
    changed: Changed,
    /// The keys that a side has refused. They are tried again when they change, and once per interval.
    refused: BTreeMap<ObjectKey, (Instant, String)>,
    wave: usize,
}

impl<'a> Rounds<'a> {
    /// `record` must be stored.
    pub(super) fn new(pair: &'a Pair<'a>, prefer: SyncSide, driver: &'a Driver, record: Record) -> Self {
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
            refused: BTreeMap::new(),
            wave: 1,
        }
    }

    /// Returns when both sides have all changes from before the call.
    pub(super) async fn once(&mut self) -> Result<(), Problem> {
        let polled = self.poll().await?;
        for _ in 0..ROUNDS {
            self.settle().await?;
        }
        self.checkpoint(polled, Duration::ZERO).await?;
        let problem = self.problem();
        // Pass the changes of this run. The next one then notices a side that lacks them, and need not read them.
        let polled = self.poll().await?;
        self.settle().await?;
        self.checkpoint(polled, Duration::ZERO).await?;
        let Some(problem) = problem else { return Ok(()) };
        Err(Problem { side: Side::Local, retry: Retry::Never, failure: Box::new(Failure::Refused(problem)) })
    }

    /// Returns only with a problem.
    pub(super) async fn follow(&mut self) -> Result<(), Problem> {
        let [local, site] = self.reconciler.clusters.ends.each_ref().map(|end| {
            end.client.clone().with_buffer(EVENT_BYTES).watch(&end.name, &end.subset.pattern()).at(end.side)
        });
        let (mut watches, mut was_busy) = ([local?, site?], true);
        loop {
            let polled = self.poll().await?;
            let is_busy = !self.changed.0.is_empty();
            let due = self.refused.iter().filter(|(_, (at, _))| at.elapsed() >= self.driver.interval);
            due.for_each(|(key, _)| self.changed.note(SyncSide::Local, key.clone(), UNKNOWN));
            self.settle().await?;
            self.checkpoint(polled, if is_busy || was_busy { Duration::ZERO } else { IDLE_CHECKPOINT })
                .await?;
            let (began, mut interval) = (Instant::now(), self.driver.interval.max(PAUSE));
            was_busy = false;
            while let Some(left) = interval.checked_sub(began.elapsed()) {
                self.receive(&mut watches, left).await?;
                if !self.changed.0.is_empty() {
                    (was_busy, interval) = (true, interval.min(BUSY_POLL));
                    self.settle().await?;
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    /// Notes the events that have arrived. If no key has changed, first waits for one.
    async fn receive(&mut self, watches: &mut [Watch; 2], timeout: Duration) -> Result<(), Problem> {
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
            Ok(Some(event)) => self.changed.note(side, event.key, event.found.revision),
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
            for (key, outcome) in settled.into_iter().flatten() {
                self.refused.remove(key);
                match outcome {
                    Ok(true) => {}
                    Ok(false) => self.changed.note(SyncSide::Local, key.clone(), UNKNOWN),
                    Err(refusal) => drop(self.refused.insert(key.clone(), (Instant::now(), refusal))),
                }
            }
        }
        status.with(ALL, |it| {
            (it.copied, it.to_copy, it.behind) = (0, 0, (self.changed.0.len() + self.refused.len()) as u64)
        });
        Ok(())
    }

    /// Returns for each key whether it is equal, or why it was refused.
    async fn settle_object<'k>(
        &self,
        keys: &'k [(ObjectKey, [u64; 2])],
    ) -> Result<Vec<(&'k ObjectKey, Result<bool, String>)>, Problem> {
        let mut outcomes = Vec::new();
        for (key, revisions) in keys {
            let changes =
                SyncSide::BOTH.map(|side| self.reconciler.clusters.mark(side, revisions[side as usize]));
            let outcome = match Box::pin(self.reconciler.changed(key, changes)).await {
                Err(problem) if matches!(&*problem.failure, Failure::Client(error) if concerns_key(error)) => {
                    Err(problem.failure.to_string())
                }
                settled => Ok(settled?),
            };
            outcomes.push((key, outcome));
            self.driver.status.count_compared(ALL);
            self.driver.status.with(ALL, |it| it.behind -= 1);
        }
        Ok(outcomes)
    }

    fn problem(&self) -> Option<String> {
        let refused =
            self.refused.iter().next().map(|(key, (_, refusal))| format!("{key} is not synced: {refusal}"));
        refused.or_else(|| {
            self.changed.0.keys().next().map(|key| format!("{key} is not synced: it changes too often"))
        })
    }

    /// Follows the round after a poll. Stores the record if it has changed and is older than `age`.
    async fn checkpoint(&mut self, polled_unix_ms: u64, age: Duration) -> Result<(), Problem> {
        let (pair, problem) = (self.reconciler.clusters, self.problem());
        self.driver.status.finish_copy(ALL, Position::default());
        self.driver.status.with(ALL, |it| {
            it.synced_unix_ms = problem.is_none().then_some(polled_unix_ms).or(it.synced_unix_ms);
            it.problem = problem;
        });
        self.record.unsettled =
            self.changed.0.keys().chain(self.refused.keys()).map(ToString::to_string).collect();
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
