//! Runs the steps of the [policy](super::policy) on one store, within the space that the node allows.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::buffer::Published;
use super::database::Database;
use super::policy::{Goal, Layout, Step, Sweep, Sweeps, TableFacts};
use super::values::Collect;
use super::workarounds::samples::{Samples, describe};
use super::workarounds::versions::Run;
use super::write_behind::WriteBehind;
use crate::data::Keyspace;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// A smaller store is not searched for dead data.
const MIN_BYTES: u64 = 256 << 10;
/// How long a compaction waits for the space of a step, and how often it checks.
const SPACE_TIMEOUT: Duration = Duration::from_secs(30);
const SPACE_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Maintenance {
    db: Arc<Database>,
    published: Arc<Published>,
    writes: Arc<WriteBehind>,
    /// Locked during a step.
    trees: Mutex<[Tree; 4]>,
    is_stopped: AtomicBool,
    /// Whether little was written lately.
    pub(super) is_quiet: AtomicBool,
    /// The last estimate for the tables.
    pub(super) dead_bytes: AtomicU64,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Tree {
    sweeps: Sweeps,
    samples: Samples,
    /// Whether a search for dead rows has met damage. The store stays writable without such steps.
    is_damaged: bool,
}

/// The outcome of an attempt at a step.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    #[default]
    Idle,
    Postponed,
    Working,
}

impl Maintenance {
    pub(super) fn new(db: Arc<Database>, published: Arc<Published>, writes: Arc<WriteBehind>) -> Self {
        Maintenance {
            db,
            published,
            writes,
            trees: Mutex::default(),
            is_stopped: AtomicBool::new(false),
            is_quiet: AtomicBool::new(false),
            dead_bytes: AtomicU64::new(0),
            progress: Mutex::default(),
        }
    }

    pub(super) fn progress(&self) -> Progress {
        *self.progress.lock().unpoisoned()
    }

    /// Abandons the running step, and starts no other.
    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    /// Runs the steps that are due and fit. A failure poisons the store.
    pub(super) fn run(&self) -> Result<()> {
        loop {
            let outcome = match self.check().and_then(|()| self.step()) {
                Err(Error::Full { .. }) => Ok(Progress::Postponed),
                Err(Error::Closed) => Ok(Progress::Idle),
                outcome => outcome.map_err(|error| self.writes.poison(error)),
            };
            *self.progress.lock().unpoisoned() = outcome.clone().unwrap_or_default();
            if outcome? != Progress::Working {
                return Ok(());
            }
        }
    }

    /// Rewrites the value files that have unused space, and all tables.
    ///
    /// # Errors
    /// [`Error::Full`] if a step does not fit for a while. The earlier steps remain.
    pub(super) fn compact(&self) -> Result<()> {
        let all = Collect::Below(self.published.get().values.next);
        self.repeat(|| self.rewrite_values(all))?;
        for keyspace in Keyspace::ALL {
            let mut sweep = Sweep::total();
            self.repeat(|| {
                let tree = &mut self.trees.lock().unpoisoned()[keyspace.slot()];
                let runs = self.db.trees().runs(keyspace);
                let tables = tree.samples.estimate(&runs);
                let Some(step) = sweep.step(layout(&runs, &tables), self.budget()) else {
                    return Ok(Progress::Idle);
                };
                self.execute(keyspace, runs, &tables, &step).inspect(|_| sweep.advance(&step))
            })?;
        }
        Ok(())
    }

    fn repeat(&self, mut step: impl FnMut() -> Result<Progress>) -> Result<()> {
        let mut last_step = Instant::now();
        loop {
            match self.check().and_then(|()| step()) {
                Ok(Progress::Idle) => return Ok(()),
                Ok(Progress::Working) => last_step = Instant::now(),
                Ok(Progress::Postponed) | Err(Error::Full { .. }) => {
                    if !self.db.space().is_watched() || last_step.elapsed() > SPACE_TIMEOUT {
                        return Err(self.full());
                    }
                    self.db.space().note_postponed();
                    std::thread::park_timeout(SPACE_INTERVAL);
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn step(&self) -> Result<Progress> {
        let trees = &mut *self.trees.lock().unpoisoned();
        let merged = self.reduce_runs(trees)?;
        if merged == Progress::Working || !self.db.space().is_watched() {
            return Ok(merged);
        }
        Ok(merged.max(self.reclaim(trees)?))
    }

    /// Runs a step in each tree that has too many runs.
    fn reduce_runs(&self, trees: &mut [Tree; 4]) -> Result<Progress> {
        let mut progress = Progress::Idle;
        for (keyspace, tree) in Keyspace::ALL.into_iter().zip(trees) {
            let runs = self.db.trees().runs(keyspace);
            let tables = describe(&runs);
            if let Some(step) = tree.sweeps.step(layout(&runs, &tables), self.budget()) {
                progress = progress.max(self.execute(keyspace, runs, &tables, &step)?);
                tree.sweeps.advance(&step);
            }
        }
        Ok(progress)
    }

    /// Runs a step in each tree that misses the goal, and one for the value files.
    fn reclaim(&self, trees: &mut [Tree; 4]) -> Result<Progress> {
        let stored = self.db.size_bytes() + self.published.get().values.bytes;
        if stored < MIN_BYTES {
            self.dead_bytes.store(0, Ordering::Relaxed);
            return Ok(Progress::Idle);
        }
        let (space, is_quiet) =
            (self.db.space().measure(self.db.path()), self.is_quiet.load(Ordering::Relaxed));
        let goal = Goal::new(space, is_quiet);
        let mut progress = Progress::Idle;
        // A busy store does both with its next flush.
        if is_quiet || space.spare == 0 {
            // Deletes are small, and would stay in the buffer for long.
            let replaced = self.published.get().replaced_bytes(self.db.trees(), goal.tombstone_bytes);
            if replaced >= goal.bytes && (goal.is_pressed || replaced >= (stored / 4).min(Goal::BUSY.bytes)) {
                self.writes.flush_then(|| Ok(()))?;
            }
            progress = self.rewrite_values(Collect::For(goal))?;
        }
        let mut dead_bytes = 0;
        for (keyspace, tree) in Keyspace::ALL.into_iter().zip(trees).filter(|(_, tree)| !tree.is_damaged) {
            let runs = self.db.trees().runs(keyspace);
            let tables = tree.samples.estimate(&runs);
            let layout = layout(&runs, &tables);
            dead_bytes += layout.dead_bytes();
            let goal = match keyspace {
                Keyspace::Data => goal,
                // Its tables are dropped whole as the history moves on.
                Keyspace::History if !is_quiet && space.spare > 0 => continue,
                // Each write leaves tombstones in these, which no list has to skip.
                _ => Goal { tombstone_bytes: 0, ..goal },
            };
            let Some(step) = layout.reclaim(goal, self.budget()) else { continue };
            self.dead_bytes.fetch_max(dead_bytes, Ordering::Relaxed);
            match self.execute(keyspace, runs, &tables, &step) {
                Err(error @ Error::Corrupt { .. }) => {
                    tracing::error!(%error, "failed to reclaim the space of deleted data; run `odgm cluster check`");
                    tree.is_damaged = true;
                }
                outcome => progress = progress.max(outcome?),
            }
        }
        self.dead_bytes.store(dead_bytes, Ordering::Relaxed);
        Ok(progress)
    }

    fn rewrite_values(&self, collect: Collect) -> Result<Progress> {
        let due = self.published.get().values.next_rewrite_bytes(collect);
        match due {
            None => Ok(Progress::Idle),
            Some(bytes) if bytes <= self.budget() && self.writes.rewrite_values(collect)? => {
                Ok(Progress::Working)
            }
            Some(_) => Ok(Progress::Postponed),
        }
    }

    fn execute(
        &self,
        keyspace: Keyspace,
        runs: Vec<Run>,
        tables: &[TableFacts],
        step: &Step,
    ) -> Result<Progress> {
        let bytes = match step {
            Step::Merge { bytes, .. } => *bytes,
            Step::Split(position) => tables[*position].bytes,
            Step::Postpone => return Ok(Progress::Postponed),
        };
        let claim = self.db.space().claim(self.db.path(), bytes).ok_or_else(|| self.full())?;
        let rewritten = self.db.trees().rewrite(keyspace, runs, step, &|| self.check())?;
        let input = rewritten.oldest_input();
        self.writes.between_flushes(|| self.db.trees().commit(rewritten))?;
        claim.keep_until_removed(input.as_deref());
        self.published.forget_versions(self.db.trees());
        Ok(Progress::Working)
    }

    fn budget(&self) -> u64 {
        self.db.space().step_budget(self.db.path())
    }

    fn check(&self) -> Result<()> {
        if self.is_stopped.load(Ordering::Relaxed) || self.db.space().is_stopped() {
            return Err(Error::Closed);
        }
        if self.db.space().fits_step(self.db.path()) { Ok(()) } else { Err(self.full()) }
    }

    fn full(&self) -> Error {
        Error::Full { path: self.db.path().to_owned() }
    }
}

fn layout<'a>(runs: &[Run], tables: &'a [TableFacts]) -> Layout<'a> {
    Layout { tables, flushes: runs.partition_point(|run| run.level == 0) }
}
