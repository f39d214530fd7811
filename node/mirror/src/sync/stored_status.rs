//! Stores the lag of a sync command in the local cluster, whose console and metrics show it.

use std::time::{Duration, Instant};

use odgm_shard_client::Put;

use super::state::State;
use crate::driver::Driver;
use crate::problem::Problem;
use crate::status::now_unix_ms;
use crate::stored::{STATUS_SUFFIX, Source, StoredStatus};

/// Interval at which the status is checked, which is also the timeout of the last write.
const CHECK: Duration = Duration::from_secs(1);
/// Interval at which it is stored while the state stays the same, for a node that has no [board](crate::board).
const REPEAT: Duration = Duration::from_secs(60);

/// Runs an attempt, and stores the status during and after it. A failure to store it does not affect the sync.
pub(super) async fn during(
    attempt: impl Future<Output = Result<(), Problem>>,
    state: &State,
    Driver { status, presence, .. }: &Driver,
    site: &str,
) -> Result<(), Problem> {
    let store = async || {
        let summary = status.summary();
        let stored = StoredStatus {
            updated_unix_ms: now_unix_ms(),
            lag_ms: summary.lag_ms,
            changes_behind: summary.changes_behind,
            source: Source { address: site.to_owned() },
        };
        let put =
            Put { encoding: "application/json".into(), ..Put::value(serde_json::json!(stored).to_string()) };
        let _ = state.put(STATUS_SUFFIX, put).await;
    };
    let repeat = async {
        let mut last = (None, Instant::now());
        loop {
            tokio::time::sleep(CHECK).await;
            let now = Some(status.summary().state);
            if now != last.0 || (last.1.elapsed() >= REPEAT && !presence.is_heard()) {
                store().await;
                last = (now, Instant::now());
            }
        }
    };
    let ended = tokio::select! {
        ended = attempt => ended,
        never = repeat => never,
    };
    if ended.is_ok() {
        let _ = tokio::time::timeout(CHECK, store()).await;
    }
    ended
}
