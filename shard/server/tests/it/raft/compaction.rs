//! On-demand snapshots and the log purge that follows them.

use std::time::Duration;

use odgm_shard_server::Error;
use odgm_shard_server::replication::ShardState;
use odgm_shard_server::replication::raft::RaftShardOptions;

use super::grid::{Grid, Layers, TIMEOUT, write};
use super::{fill, options};

#[tokio::test(flavor = "multi_thread")]
async fn the_status_shows_a_snapshot_as_soon_as_it_is_taken() {
    let grid = Grid::bootstrap(Layers::Memory, 1, options()).await;
    let shard = grid.shard(1);
    for _ in 0..10 {
        write(shard, "alice", "1").await;
        let index = shard.applied().unwrap().index;
        shard.wait_applied(index, TIMEOUT).await.unwrap();
        shard.snapshot().await.unwrap();
        assert_eq!(shard.present_status().snapshot_index, Some(index));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn log_is_purged_after_a_snapshot_that_completes_after_its_timeout() {
    let hasty = RaftShardOptions { deadline: Duration::from_nanos(1), keep_entries: 0, ..options() };
    let grid = Grid::bootstrap(Layers::Disk, 1, hasty).await;
    fill(&grid, 1, 200).await;
    let taken = grid.shard(1).snapshot().await;
    assert!(matches!(taken, Ok(()) | Err(Error::Timeout(_))), "{taken:?}");
    let mut status = grid.shard(1).status();
    let purged = status.wait_for(|status| status.purged_log_index.is_some());
    tokio::time::timeout(2 * TIMEOUT, purged).await.expect("the log is purged").unwrap();
}
