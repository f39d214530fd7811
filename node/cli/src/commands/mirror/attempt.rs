//! Mirrors all partitions while the lock is held, and stores their positions regularly.

use std::time::Duration;

use futures_util::TryStreamExt;
use futures_util::stream::FuturesUnordered;
use odgm_shard_client::Lock;
use odgm_shard_protocol::object::Partition;

use super::partition::{Pools, Track};
use super::prepare::{Plan, Prepared, release};
use super::problem::{Problem, Retry, Side};

/// Interval at which the incarnations are checked and the positions are stored.
const CHECKPOINT: Duration = Duration::from_secs(2);
/// Timeout for storing the positions when an attempt is cut short.
const LAST_CHECKPOINT: Duration = Duration::from_secs(1);

/// Returns when the command is stopped or, with `--once`, when the target has caught up.
pub(super) async fn run(prepared: &Prepared, lock: Lock, plan: &Plan<'_>) -> Result<(), Problem> {
    let (pools, Prepared { source, store, .. }) = (Pools::new(), prepared);
    let track = |partition| Track::new(Partition(partition), prepared, plan, &pools).run();
    let tracks: FuturesUnordered<_> = (0..source.partitions()).map(track).collect();
    let (caught_up, finished) = tokio::sync::oneshot::channel();
    let mirror = async {
        tracks.try_collect::<()>().await?;
        // The receiver lives as long as this future.
        let _ = caught_up.send(());
        Ok::<_, Problem>(())
    };
    let checkpoints = async {
        let mut finished = finished;
        while tokio::time::timeout(CHECKPOINT, &mut finished).await.is_err() {
            check_incarnations(prepared).await?;
            store.update(plan.status).await?;
        }
        check_incarnations(prepared).await?;
        store.store(plan.status).await
    };
    let ended = tokio::select! {
        // After a pause of this process, nothing may be written before the lock is checked.
        biased;
        () = lock.lost() => return Err(Side::Target.problem(Retry::Always, "the lock was lost")),
        () = plan.stop.cancelled() => Ok(()),
        ended = futures_util::future::try_join(mirror, checkpoints) => ended.map(drop),
    };
    if ended.is_err() || plan.stop.is_cancelled() {
        // If this fails, the next attempt repeats the changes since the last checkpoint.
        let _ = tokio::time::timeout(LAST_CHECKPOINT, store.store(plan.status)).await;
    }
    release(lock).await;
    ended
}

async fn check_incarnations(Prepared { source, target, .. }: &Prepared) -> Result<(), Problem> {
    tokio::try_join!(source.check_incarnation(), target.check_incarnation()).map(drop)
}
