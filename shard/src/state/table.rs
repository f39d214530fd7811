//! The object table: applies commands to the data layer.
//!
//! Deterministic: the same inputs at the same positions give the same rows, outcomes and changes,
//! however they are split over calls. One data-layer batch a call holds the rows, the remembered
//! answers, the counters and the applied position, so a crash keeps all of a call or nothing.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use odgm_storage::data::{ApplicationDataStorage, DataView, Durability, Keyspace, WriteBatch};

use super::executor::Executor;
use super::history::{self, History};
use super::index::StoredSettings;
use super::layout::{self, Counters};
use super::overlay::Overlay;
use super::recent::RecentHeads;
use super::requests::Requests;
use super::usage;
use super::view::{ObjectView, ViewSource, read_counters, read_settings};
use crate::runtime::unix_ms;
use crate::state::{Batch, Change, Operation, Outcome, Upkeep};
use crate::{Error, Result};

/// The number of changes after which [`ObjectTable::apply_some`] takes no further input.
const BATCH_CHANGES: usize = 10_000;

/// Where a batch stands: the log's position for `raft`, a counter for kinds without a log.
pub type Position = odgm_storage::log::LogPosition;

/// What the log hands to the state machine.
#[derive(Debug, Clone)]
pub enum Input {
    /// Commands to apply.
    Batch(Batch),
    /// A membership, opaque here, to be kept with the position.
    Membership(Bytes),
    /// Nothing but the position.
    Blank,
}

/// What one call of [`ObjectTable::apply`] did.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Applied {
    /// For each input, what became of each of its commands; empty for what is no batch.
    pub outcomes: Vec<Vec<Outcome>>,
    /// The changes of all inputs, by revision.
    pub changes: Vec<Change>,
}

/// The objects of one partition: the one writer of its data layer.
#[derive(Debug)]
pub struct ObjectTable {
    storage: Arc<dyn ApplicationDataStorage>,
    counters: Counters,
    membership: Option<Bytes>,
    settings: StoredSettings,
    /// `None` after a call that failed half-way: read anew by the next one.
    derived: Option<Derived>,
}

/// What is kept in memory of the rows.
#[derive(Debug)]
pub(crate) struct Derived {
    pub(crate) requests: Requests,
    pub(crate) history: History,
    pub(crate) recent: RecentHeads,
}

impl Derived {
    pub(crate) fn load(view: &dyn DataView, counters: &Counters) -> Result<Self> {
        Ok(Derived {
            requests: Requests::load(view, counters)?,
            history: History::load(view)?,
            recent: RecentHeads::default(),
        })
    }
}

/// Reads the counters for the writer of a partition. When an earlier version made the last change, this reads all objects
/// to count them, and stores the result.
pub(crate) fn load_counters(storage: &dyn ApplicationDataStorage) -> Result<Counters> {
    let view = storage.view();
    let counters = read_counters(view.as_ref())?;
    if let Some(usage) = usage::read(view.as_ref(), counters.revision)? {
        return Ok(Counters { usage, ..counters });
    }
    let usage = usage::count(view.as_ref())?;
    let mut batch = WriteBatch::default();
    usage::write(&mut batch, counters.revision, usage);
    storage.write(batch, Durability::Later)?;
    tracing::info!(
        objects = usage.objects,
        bytes = usage.bytes,
        "counted a partition written by an earlier version"
    );
    Ok(Counters { usage, ..counters })
}

/// Adds the counters to the batch that changes them from `before` to `after`.
pub(crate) fn store_counters(batch: &mut WriteBatch, before: &Counters, after: &Counters) {
    batch.put(Keyspace::Meta, layout::COUNTERS, layout::encode_counters(after));
    if after.revision != before.revision {
        usage::write(batch, after.revision, after.usage);
    }
}

impl ObjectTable {
    /// Opens what the data layer holds. The first open after an earlier version reads all objects.
    ///
    /// # Errors
    /// When the data layer fails, or holds records of a format that this build does not read.
    pub fn open(storage: Arc<dyn ApplicationDataStorage>) -> Result<Self> {
        let counters = load_counters(storage.as_ref())?;
        let view = storage.view();
        let membership = view.get(Keyspace::Meta, layout::MEMBERSHIP)?;
        let settings = read_settings(view.as_ref())?;
        let derived = Some(Derived::load(view.as_ref(), &counters)?);
        drop(view);
        Ok(ObjectTable { storage, counters, membership, settings, derived })
    }

    /// The last position applied.
    pub fn applied(&self) -> Option<Position> {
        self.counters.applied
    }

    /// The last membership applied.
    pub fn membership(&self) -> Option<Bytes> {
        self.membership.clone()
    }

    /// The greatest time that a command brought, NTP64.
    pub fn log_time(&self) -> u64 {
        self.counters.log_time
    }

    /// The last revision taken.
    pub fn revision(&self) -> u64 {
        self.counters.revision
    }

    /// The present state.
    pub fn view(&self) -> ObjectView {
        self.views().view()
    }

    /// A source of views that needs no access to the table.
    pub fn views(&self) -> ViewSource {
        ViewSource::new(self.storage.clone())
    }

    /// Applies inputs in order, each above the last position applied, in one batch of the data layer
    /// that is visible when this returns and durable later, in order.
    ///
    /// # Errors
    /// Nothing was applied. After a failure of the data layer the shard must stop; an input at or
    /// below the applied position is a broken invariant of the caller.
    pub fn apply(&mut self, inputs: Vec<(Position, Input)>) -> Result<Applied> {
        self.apply_as(inputs, Durability::Later)
    }

    /// [`ObjectTable::apply`], durable as the caller says: before it is visible, when that is now.
    ///
    /// # Errors
    /// As there.
    pub fn apply_as(&mut self, inputs: Vec<(Position, Input)>, durability: Durability) -> Result<Applied> {
        self.apply_until(&mut inputs.into(), usize::MAX, durability)
    }

    /// [`ObjectTable::apply`] for the first inputs, at least one, which it takes from the queue. It stops when they have made
    /// many changes: a small input may remove thousands of entries, and a replica that catches up has many such inputs.
    ///
    /// # Errors
    /// As there.
    pub fn apply_some(&mut self, inputs: &mut VecDeque<(Position, Input)>) -> Result<Applied> {
        self.apply_until(inputs, BATCH_CHANGES, Durability::Later)
    }

    fn apply_until(
        &mut self,
        inputs: &mut VecDeque<(Position, Input)>,
        most_changes: usize,
        durability: Durability,
    ) -> Result<Applied> {
        let view = self.storage.view();
        let mut counters = self.counters;
        let mut settings = self.settings.clone();
        let derived = match self.derived.take() {
            Some(derived) => derived,
            None => Derived::load(view.as_ref(), &counters)?,
        };
        let Derived { mut requests, mut history, recent } = derived;
        let mut overlay = Overlay::new(view.as_ref(), recent).with_counters(&counters);
        let (membership, applied) = run(
            &mut overlay,
            &mut counters,
            &mut settings,
            &mut requests,
            &mut history,
            inputs,
            most_changes,
        )?;
        let (mut batch, recent) = overlay.into_batch()?;
        requests.end_call();
        store_counters(&mut batch, &self.counters, &counters);
        if let Some(membership) = &membership {
            batch.put(Keyspace::Meta, layout::MEMBERSHIP, membership.clone());
        }
        drop(view);
        self.storage.write(batch, durability)?;
        self.counters = counters;
        self.settings = settings;
        self.derived = Some(Derived { requests, history, recent });
        self.membership = membership.or_else(|| self.membership.take());
        Ok(applied)
    }
}

/// Runs inputs; gives the last membership among them, and what became of them.
fn run(
    overlay: &mut Overlay<'_>,
    counters: &mut Counters,
    settings: &mut StoredSettings,
    requests: &mut Requests,
    history: &mut History,
    inputs: &mut VecDeque<(Position, Input)>,
    most_changes: usize,
) -> Result<(Option<Bytes>, Applied)> {
    let mut membership = None;
    let mut applied = Applied::default();
    while applied.changes.len() < most_changes
        && let Some((position, input)) = inputs.pop_front()
    {
        if counters.applied.is_some_and(|last| position.index <= last.index) {
            let last = counters.applied;
            return Err(Error::Internal(format!("input at {position:?} but applied up to {last:?}")));
        }
        counters.applied = Some(position);
        let outcomes = match input {
            Input::Blank => Vec::new(),
            Input::Membership(new) => {
                membership = Some(new);
                Vec::new()
            }
            Input::Batch(batch) => {
                counters.log_time = counters.log_time.max(batch.time);
                let mut outcomes = Vec::with_capacity(batch.commands.len());
                overlay.removal_budget = None;
                for command in batch.commands {
                    overlay.limit_removals(counters);
                    let sweep = match command.operation {
                        Operation::Upkeep(Upkeep::Sweep) => history::REMOVE_PER_SWEEP,
                        _ => 0,
                    };
                    let before = applied.changes.len();
                    let changes = &mut applied.changes;
                    let now_ms = unix_ms(counters.log_time);
                    let mut executor = Executor { overlay, counters, settings, changes, now_ms };
                    outcomes.push(requests.run(&mut executor, command, batch.rid_window_ms)?);
                    let (batch, retain) = (overlay.derived(), settings.history.as_ref());
                    history.update(batch, counters, &applied.changes[before..], retain, sweep);
                }
                // Entry by entry, so that all replicas have the same rows.
                requests.end_row(overlay.derived());
                history.end_row(overlay.derived());
                outcomes
            }
        };
        applied.outcomes.push(outcomes);
    }
    Ok((membership, applied))
}
