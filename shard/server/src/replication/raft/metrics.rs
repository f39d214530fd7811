//! Waits for openraft to reach a state, as reported by its metrics.

use std::time::Duration;

use openraft::RaftMetrics;
use openraft_rt::WatchReceiver;

use super::store::state_machine::Raft;
use super::types::Types;
use crate::runtime::Runtime;
use crate::{Error, Result};

/// Waits until the metrics meet a condition.
///
/// # Errors
/// [`Error::Timeout`], or [`Error::Unavailable`] if the replica stops.
pub(super) async fn wait_until<R: Runtime>(
    raft: &Raft<R>,
    timeout: Duration,
    holds: impl Fn(&RaftMetrics<Types<R>>) -> bool + Send + Sync,
) -> Result<()> {
    let mut metrics = raft.metrics();
    let waiting = async move {
        loop {
            {
                let present = metrics.borrow_and_update();
                if holds(&*present) {
                    return Ok(());
                }
                if let Err(fatal) = &present.running_state {
                    return Err(Error::Unavailable(fatal.to_string()));
                }
            }
            if metrics.changed().await.is_err() {
                return Err(Error::Unavailable("replica is stopping".to_owned()));
            }
        }
    };
    R::timeout(timeout, waiting).await.unwrap_or(Err(Error::Timeout(timeout)))
}
