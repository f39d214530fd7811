//! Hides expired keys from reads while the cleanup lags behind.
//!
//! A linearizable read may hide a key only when no command can still find it, or an in-flight `touch` would
//! bring it back. So the read first sends an empty command through the log. All commands admitted earlier are
//! applied before it, and all later ones [delete the expired keys that they name](super::write). The time at
//! which it was sent is then the horizon of all reads until it becomes too old. While the cleanup keeps up,
//! nothing is sent and nothing is hidden.

use std::sync::{Arc, Mutex};

use odgm_storage::unpoisoned::Unpoisoned;

use super::deadline::EarliestDeadline;
use crate::replication::ShardState;
use crate::runtime::Runtime;
use crate::state::{Command, Horizon, Operation, Upkeep};
use crate::{Error, Result};

/// Maximum time for which reads return a key after its deadline. The guarantee is one second.
const MAX_LAG_MS: u64 = 750;
/// Distance of a new horizon behind log time. It allows for in-flight puts and for the clock of the next
/// leader.
const MIN_LAG_MS: u64 = 250;

/// The expiry horizon of a shard's linearizable reads.
#[derive(Debug, Default)]
pub(super) struct ReadHorizon(Mutex<Checked>);

#[derive(Debug, Default)]
struct Checked {
    /// The term in which the horizon has caught up with those of earlier leaders.
    term: Option<u64>,
    /// Keys with a deadline up to this time (Unix milliseconds) are deleted or behind `horizon`.
    until_ms: u64,
    horizon: Option<Horizon>,
}

/// Returns the horizon of a read without a barrier.
pub(super) fn local(state: &dyn ShardState, deadlines: &EarliestDeadline) -> Option<Horizon> {
    let earliest = deadlines.earliest()?;
    Some(state.log_time().horizon(MAX_LAG_MS)).filter(|horizon| horizon.unix_ms() >= earliest)
}

impl ReadHorizon {
    /// Returns the horizon for reads that have passed their barrier, and advances it if it is too old.
    pub(super) async fn linearizable<R: Runtime>(
        &self,
        state: &Arc<dyn ShardState>,
        deadlines: &EarliestDeadline,
    ) -> Result<Option<Horizon>> {
        let Some(earliest) = deadlines.earliest() else { return Ok(None) };
        let (now, term) = (state.log_time(), Some(state.status().borrow().term));
        {
            let mut checked = self.0.lock().unpoisoned();
            // The wall clock of a divergent replica was set back.
            if checked.until_ms > now.unix_ms {
                *checked = Checked::default();
            }
            // Keys hidden by the previous leader must not reappear.
            let needed =
                now.unix_ms.saturating_sub(if checked.term == term { MAX_LAG_MS } else { MIN_LAG_MS });
            if earliest > needed || checked.until_ms >= needed {
                checked.term = term;
                return Ok(checked.horizon.clone().filter(|horizon| horizon.unix_ms() >= earliest));
            }
        }
        let next = now.horizon(MIN_LAG_MS);
        let (viewed, until_ms) = (state.clone(), next.unix_ms());
        let lags = !R::blocking(move || viewed.view().due(earliest, until_ms, 1)).await?.is_empty();
        if lags {
            let fence = Command { rid: None, operation: Operation::Upkeep(Upkeep::Expire(Vec::new())) };
            match state.write(fence).await {
                // A replica that rejects writes, for example on a full disk, still serves reads.
                Ok(_) | Err(Error::Busy(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let mut checked = self.0.lock().unpoisoned();
        (checked.term, checked.until_ms) = (term, checked.until_ms.max(until_ms));
        if lags && checked.horizon.as_ref().is_none_or(|horizon| horizon.unix_ms() < until_ms) {
            checked.horizon = Some(next);
        }
        Ok(checked.horizon.clone())
    }
}
