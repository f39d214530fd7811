//! Applies the current [`Retention`] of a collection to the writes, reads and replies of one shard.

use std::sync::{Arc, Mutex};

use odgm_shard_protocol::model::series::{MAX_AHEAD_MS, Mark, SampleExpiry};
use odgm_shard_protocol::object::ObjectKey;
use odgm_storage::unpoisoned::Unpoisoned;
use tokio::sync::watch;

use super::budget::Limits;
use super::metrics::ShardMetrics;
use super::retention::{Retention, with_wall_clock};
use crate::ntp::ntp64_ms;
use crate::replication::ShardState;
use crate::runtime::Runtime;
use crate::state::{Horizon, ObjectView, Operation, Outcome};

/// Has no effect on a collection without a series.
#[derive(Debug)]
pub(super) struct Series {
    pub(super) limits: watch::Receiver<Limits>,
    pub(super) metrics: Arc<ShardMetrics>,
    /// The time of the last sample that this replica has named, NTP64.
    pub(super) named: Mutex<u64>,
}

/// The samples of a command that is being proposed.
#[derive(Debug, Clone, Copy)]
pub(super) struct AdmittedSamples {
    dropped: usize,
    /// Whether the command is the put of one sample.
    is_put: bool,
}

impl Series {
    pub(super) fn rule(&self) -> Option<Arc<Retention>> {
        self.limits.borrow().series.clone()
    }

    /// Returns the time for a new sample. The times increase, unless the clock is set far back.
    pub(super) fn next_time(&self, wall: u64) -> u64 {
        let mut last = self.named.lock().unpoisoned();
        *last = if (wall..wall.saturating_add(ntp64_ms(MAX_AHEAD_MS))).contains(&*last) {
            *last + 1
        } else {
            wall
        };
        *last
    }

    /// Like [`ObjectView::hiding_expired`], but leaves samples to the retention.
    pub(super) fn hiding_expired(&self, view: ObjectView, horizon: Option<Horizon>) -> ObjectView {
        let view = if horizon.is_some() && self.rule().is_some() { view.sparing_samples() } else { view };
        view.hiding_expired(horizon)
    }

    /// Marks the samples of a command. Pass the result to [`Series::complete`].
    pub(super) fn admit<R: Runtime>(
        &self,
        state: &dyn ShardState,
        operation: &mut Operation,
    ) -> Option<AdmittedSamples> {
        let rule = self.rule()?;
        let wall = R::wall_clock();
        let time = with_wall_clock(state.log_time(), wall);
        let is_restoring = self.limits.borrow().is_restoring;
        if is_restoring {
            rule.admit_restored(operation, &time);
            return None;
        }
        let is_put = matches!(&*operation, Operation::Put { key, .. } if rule.expires_unix_ms(key).is_some());
        Some(AdmittedSamples { dropped: rule.admit(operation, &time, wall), is_put })
    }

    /// Counts the dropped samples of a command, and has the reply to a stored one report its expiry time.
    pub(super) fn complete(&self, samples: AdmittedSamples, outcome: &mut Outcome) {
        match outcome {
            Outcome::Refused(_) => {}
            Outcome::Done(done) if samples.is_put && done.revision > 0 => {
                done.expires_unix_ms = Mark::Kept { ahead_ms: 0 }.encode();
            }
            _ => self.metrics.invalid_times(samples.dropped),
        }
    }
}

impl SampleExpiry for Series {
    fn expires_unix_ms(&self, key: &ObjectKey) -> Option<u64> {
        self.rule()?.expires_unix_ms(key)
    }

    fn keeps_deadline(&self, key: &ObjectKey, stored_unix_ms: u64) -> bool {
        self.rule().is_some_and(|rule| rule.keeps_deadline(key, stored_unix_ms))
    }
}
