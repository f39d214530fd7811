//! The object table: applies commands to the data layer.
//!
//! Deterministic: the same inputs at the same positions produce the same rows, outcomes and changes, however
//! they are split across calls. Each call writes one data-layer batch with the rows, the remembered outcomes,
//! the counters and the applied position, so a crash preserves either all of a call or none of it.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use odgm_storage::data::{ApplicationDataStorage, DataView, Durability, Keyspace, WriteBatch};

use super::coordination::Coordination;
use super::counters::{self, Counters, read_counters};
use super::executor::{Executor, REWRITTEN_BYTES};
use super::expiry::{ClockStep, STEPS_ROW, decode_steps, read_steps};
use super::history::{self, History};
use super::index::{StoredSettings, read_settings};
use super::overlay::Overlay;
use super::recent::RecentHeads;
use super::requests::{Places, Requests};
use super::view::{ObjectView, ViewSource};
use super::{layout, usage};
use crate::ntp::unix_ms;
use crate::state::{Batch, Change, Operation, Outcome, Upkeep};
use crate::{Error, Result};

pub use super::counters::Position;

/// The number of changes after which [`ObjectTable::apply_some`] stops consuming inputs.
const BATCH_CHANGES: usize = 10_000;

/// When a call stops consuming inputs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stop {
    AtTheEnd,
    /// Once the changes are many or large.
    WhenLarge,
}

/// An input from the log to the state machine.
#[derive(Debug, Clone)]
pub enum Input {
    /// Commands to apply.
    Batch(Batch),
    /// A membership, opaque to the table, to be stored with the position.
    Membership(Bytes),
    /// Only advances the position.
    Blank,
}

/// The result of one call of [`ObjectTable::apply`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Applied {
    /// The outcomes of the commands of each input; empty for an input that is not a batch.
    pub outcomes: Vec<Vec<Outcome>>,
    /// The changes of all inputs, in revision order.
    pub changes: Vec<Change>,
}

/// The objects of one partition. The table is the only writer of its data layer.
#[derive(Debug)]
pub struct ObjectTable {
    storage: Arc<dyn ApplicationDataStorage>,
    counters: Counters,
    membership: Option<Bytes>,
    settings: StoredSettings,
    steps: Vec<ClockStep>,
    /// `None` after a call failed partway; the next call reloads it.
    derived: Option<Derived>,
    places: Places,
}

/// In-memory state derived from the rows.
#[derive(Debug)]
pub struct Derived {
    pub requests: Requests,
    pub history: History,
    pub recent: RecentHeads,
}

impl Derived {
    pub fn load(view: &dyn DataView, counters: &Counters) -> Result<Self> {
        Ok(Derived {
            requests: Requests::load(view, counters)?,
            history: History::load(view)?,
            recent: RecentHeads::default(),
        })
    }

    /// See [`Requests::share`].
    #[must_use]
    pub fn sharing(mut self, places: &Places) -> Self {
        self.requests.share(places);
        self
    }
}

/// Reads the counters for the writer of a partition. If an earlier version made the last change, scans all
/// objects to compute the usage and stores the result.
pub fn load_counters(storage: &dyn ApplicationDataStorage) -> Result<Counters> {
    let view = storage.view();
    let coordination = Coordination::read(view.as_ref())?;
    let counters = Counters { coordination, ..read_counters(view.as_ref())? };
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
        "computed usage of a partition written by an earlier version"
    );
    Ok(Counters { usage, ..counters })
}

/// Adds the counters to the batch that changes them from `before` to `after`.
pub fn store_counters(batch: &mut WriteBatch, before: &Counters, after: &Counters) {
    counters::write_counters(batch, before, after);
    if after.revision != before.revision {
        usage::write(batch, after.revision, after.usage);
    }
    if after.coordination != before.coordination {
        after.coordination.write(batch);
    }
}

impl ObjectTable {
    /// Opens the table on a data layer. The first open after an earlier version has written to it scans all
    /// objects.
    ///
    /// # Errors
    /// Fails if the data layer fails or holds records in a format that this build cannot read.
    pub fn open(storage: Arc<dyn ApplicationDataStorage>) -> Result<Self> {
        let counters = load_counters(storage.as_ref())?;
        let view = storage.view();
        let membership = view.get(Keyspace::Meta, layout::MEMBERSHIP)?;
        let settings = read_settings(view.as_ref())?;
        let places = Places::default();
        let derived = Some(Derived::load(view.as_ref(), &counters)?.sharing(&places));
        let steps = read_steps(view.as_ref())?;
        drop(view);
        Ok(ObjectTable { storage, counters, membership, settings, steps, derived, places })
    }

    /// Returns the last applied position.
    pub fn applied(&self) -> Option<Position> {
        self.counters.applied
    }

    /// Returns the last applied membership.
    pub fn membership(&self) -> Option<Bytes> {
        self.membership.clone()
    }

    /// Returns the greatest time carried by any applied command, NTP64.
    pub fn log_time(&self) -> u64 {
        self.counters.log_time
    }

    /// Returns the recorded steps of log time, oldest first.
    pub fn steps(&self) -> &[ClockStep] {
        &self.steps
    }

    /// Returns the last assigned revision.
    pub fn revision(&self) -> u64 {
        self.counters.revision
    }

    /// Returns whether the partition uses cluster format 6, so that no earlier version opens it again.
    pub fn is_upgraded(&self) -> bool {
        self.counters.upgraded.is_some()
    }

    /// Returns a view of the current state.
    pub fn view(&self) -> ObjectView {
        self.views().view()
    }

    /// Returns a source of views that needs no access to the table.
    pub fn views(&self) -> ViewSource {
        ViewSource::new(self.storage.clone()).with_places(self.places.clone())
    }

    /// Applies inputs in order; each must be above the last applied position. They are written in one batch
    /// of the data layer, which is visible when this returns and becomes durable later, in order.
    ///
    /// # Errors
    /// On error, nothing was applied. After a failure of the data layer the shard must stop. An input at or
    /// below the applied position is a bug in the caller.
    pub fn apply(&mut self, inputs: Vec<(Position, Input)>) -> Result<Applied> {
        self.apply_as(inputs, Durability::Later)
    }

    /// Like [`ObjectTable::apply`], with the given durability. With `Durability::Now` the batch is durable
    /// before it is visible.
    ///
    /// # Errors
    /// See [`ObjectTable::apply`].
    pub fn apply_as(&mut self, inputs: Vec<(Position, Input)>, durability: Durability) -> Result<Applied> {
        self.apply_until(&mut inputs.into(), Stop::AtTheEnd, durability)
    }

    /// Like [`ObjectTable::apply`], but takes only the first inputs from the queue, at least one. Stops once
    /// they have produced many changes, because a small input may remove thousands of entries or rewrite megabytes, and a replica
    /// that is catching up has many such inputs.
    ///
    /// # Errors
    /// See [`ObjectTable::apply`].
    pub fn apply_some(&mut self, inputs: &mut VecDeque<(Position, Input)>) -> Result<Applied> {
        self.apply_until(inputs, Stop::WhenLarge, Durability::Later)
    }

    fn apply_until(
        &mut self,
        inputs: &mut VecDeque<(Position, Input)>,
        stop: Stop,
        durability: Durability,
    ) -> Result<Applied> {
        let view = self.storage.view();
        let mut counters = self.counters;
        let mut settings = self.settings.clone();
        let derived = match self.derived.take() {
            Some(derived) => derived,
            None => Derived::load(view.as_ref(), &counters)?.sharing(&self.places),
        };
        let Derived { mut requests, mut history, recent } = derived;
        let mut overlay = Overlay::new(view.as_ref(), recent).with_counters(&counters);
        let (membership, applied) =
            run(&mut overlay, &mut counters, &mut settings, &mut requests, &mut history, inputs, stop)?;
        let steps = overlay.changed_index_row(&STEPS_ROW).map(decode_steps).transpose()?;
        let _copying = std::mem::take(&mut overlay.copying);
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
        self.steps = steps.unwrap_or_else(|| std::mem::take(&mut self.steps));
        self.derived = Some(Derived { requests, history, recent });
        self.membership = membership.or_else(|| self.membership.take());
        Ok(applied)
    }
}

/// Runs inputs and returns the last membership among them, along with their results.
fn run(
    overlay: &mut Overlay<'_>,
    counters: &mut Counters,
    settings: &mut StoredSettings,
    requests: &mut Requests,
    history: &mut History,
    inputs: &mut VecDeque<(Position, Input)>,
    stop: Stop,
) -> Result<(Option<Bytes>, Applied)> {
    let mut membership = None;
    let mut applied = Applied::default();
    let mut rewritten_bytes = 0;
    while !(stop == Stop::WhenLarge
        && (applied.changes.len() >= BATCH_CHANGES || rewritten_bytes >= REWRITTEN_BYTES))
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
                (overlay.removal_budget, overlay.rewritten_bytes) = (None, 0);
                (overlay.trail.copied_bytes, overlay.trail.parked_bytes) = (0, 0);
                for command in batch.commands {
                    overlay.limit_removals(counters);
                    let sweep = match command.operation {
                        Operation::Upkeep(Upkeep::Sweep) => history::REMOVE_PER_SWEEP,
                        _ => 0,
                    };
                    let (before, is_load) =
                        (applied.changes.len(), matches!(command.operation, Operation::Load(_)));
                    let changes = &mut applied.changes;
                    let now_ms = unix_ms(counters.log_time);
                    let mut executor = Executor { overlay, counters, settings, changes, now_ms };
                    outcomes.push(requests.run(&mut executor, command, batch.rid_window_ms)?);
                    let retain =
                        settings.history.as_ref().filter(|_| !is_load || applied.changes.len() == before);
                    history.update(overlay, counters, &applied.changes[before..], retain, sweep)?;
                }
                rewritten_bytes +=
                    overlay.rewritten_bytes + overlay.trail.copied_bytes + overlay.trail.parked_bytes;
                // End the rows after each log entry, so that all replicas have the same rows.
                requests.end_row(overlay.derived());
                history.end_row(overlay.derived());
                outcomes
            }
        };
        applied.outcomes.push(outcomes);
    }
    Ok((membership, applied))
}
