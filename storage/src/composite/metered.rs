//! Wrappers around the layers that count every call and update the health of the layer on errors. A panic
//! in a layer is fatal, also while it serves a read.

mod data;
mod log;
mod snapshot;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub(super) use data::MeteredData;
pub(super) use log::MeteredLog;
pub(super) use snapshot::MeteredSnapshots;

use super::health::{Call, FaultKind, Faults, Layer};
use super::metrics::{LayerCounters, StorageCounters};
use crate::log::{Durable, GroupId};
use crate::unwind::fatal;
use crate::{Error, Result};

/// A monotonic clock: returns the time since an arbitrary origin.
pub type Clock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// Counts the calls to one layer, for one group or for all.
#[derive(Clone)]
pub(super) struct LayerMeter {
    pub(super) layer: Layer,
    pub(super) group: Option<GroupId>,
    pub(super) storage: Arc<StorageCounters>,
    pub(super) faults: Arc<Faults>,
    pub(super) clock: Clock,
    /// Whether the writes count as activity of the disk.
    pub(super) is_on_disk: bool,
}

impl fmt::Debug for LayerMeter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LayerMeter")
            .field("layer", &self.layer)
            .field("group", &self.group)
            .finish_non_exhaustive()
    }
}

impl LayerMeter {
    pub(super) fn of(&self, group: GroupId) -> LayerMeter {
        LayerMeter { group: Some(group), ..self.clone() }
    }

    fn counters(&self) -> &LayerCounters {
        match self.layer {
            Layer::Log => &self.storage.log,
            Layer::Snapshot => &self.storage.snapshot,
            Layer::Data => &self.storage.data,
        }
    }

    /// Counts a write as in progress until the result is dropped.
    fn begin_write(&self, now: Duration) -> Option<Arc<()>> {
        self.is_on_disk.then(|| {
            self.storage.last_write_seconds.store(now.as_secs(), Ordering::Relaxed);
            self.storage.writing.clone()
        })
    }

    fn wrote(&self, bytes: u64) {
        self.counters().wrote(bytes);
        if self.is_on_disk {
            self.storage.disk_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Runs an operation that may write.
    fn run<T>(&self, operation: impl FnOnce() -> Result<T>) -> Result<T> {
        let start = (self.clock)();
        let _writing = self.begin_write(start);
        let outcome = fatal(operation);
        self.ended(start, Call::Write, outcome.as_ref().err());
        outcome
    }

    /// Runs an operation that only reads.
    fn run_read<T>(&self, operation: impl FnOnce() -> Result<T>) -> Result<T> {
        let start = (self.clock)();
        let outcome = fatal(operation);
        self.ended(start, Call::Read, outcome.as_ref().err());
        outcome
    }

    /// Runs an operation on a stream that belongs to another layer or node. An error may originate there, so
    /// it is counted but does not affect the health of this layer.
    fn run_foreign<T>(&self, operation: impl FnOnce() -> Result<T>) -> Result<T> {
        let start = (self.clock)();
        let outcome = fatal(operation);
        self.counters().operation((self.clock)().saturating_sub(start), outcome.is_err());
        outcome
    }

    fn ended(&self, start: Duration, call: Call, error: Option<&Error>) {
        self.counters().operation((self.clock)().saturating_sub(start), error.is_some());
        if let Some(error) = error {
            self.note(call, error);
        }
    }

    /// Records an error. A log error applies to all groups, unless it reports corruption.
    fn note(&self, call: Call, error: &Error) {
        let of_all =
            self.layer == Layer::Log && !matches!(error, Error::Corrupt { .. } | Error::Format { .. });
        self.faults.note(self.layer, if of_all { None } else { self.group }, call, error);
    }

    fn clear(&self, matter: FaultKind) {
        self.faults.clear(self.layer, matter, self.group);
    }

    /// Wraps a callback so that it records the end of the operation. If the callback is dropped without being
    /// called, the call itself failed.
    fn durable(&self, bytes: u64, then: Durable) -> Durable {
        let (meter, start) = (self.clone(), (self.clock)());
        let writing = self.begin_write(start);
        Box::new(move |outcome| {
            drop(writing);
            if outcome.is_ok() {
                meter.wrote(bytes);
            }
            meter.ended(start, Call::Write, outcome.as_ref().err());
            then(outcome);
        })
    }

    /// Counts a call that was rejected before its callback could fire.
    fn refused<T>(&self, outcome: Result<T>) -> Result<T> {
        if let Err(error) = &outcome {
            self.counters().operation(Duration::ZERO, true);
            self.note(Call::Write, error);
        }
        outcome
    }
}
