//! Replicas whose machines crashed before their logs were synced to disk.

use std::time::{Duration, Instant};

use odgm_shard_server::replication::raft::RaftShardOptions;
use odgm_shard_server::replication::{Role, ShardState};

use super::grid::{Grid, Layers, Shard, TIMEOUT, name, read, status, write};

fn options() -> RaftShardOptions {
    RaftShardOptions {
        election_min: Duration::from_millis(500),
        election_max: Duration::from_millis(700),
        ..super::options()
    }
}

async fn is_complete(shard: &Shard) {
    let end = Instant::now() + TIMEOUT;
    while shard.is_incomplete() {
        assert!(Instant::now() < end, "still incomplete: {:?}", status(shard));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// The leader and one follower acknowledge a write while the other follower is disconnected. Then both crash,
/// and the follower loses that write.
#[tokio::test(flavor = "multi_thread")]
async fn replica_that_lost_an_acknowledged_write_does_not_elect_a_candidate_without_it() {
    let mut grid = Grid::bootstrap(Layers::Memory, 3, options()).await;
    let leader = grid.leader().await;
    write(grid.shard(leader), "before", "1").await;
    grid.settled(leader).await;
    let others: Vec<u64> = grid.nodes.keys().copied().filter(|node| *node != leader).collect();
    let [follower, absent] = others[..] else { panic!("three nodes") };
    let kept = grid.shard(follower).applied().unwrap().index;
    grid.network.partition(&[&name(absent)], &[&name(leader), &name(follower)]);
    write(grid.shard(leader), "alice", "acknowledged").await;

    let lost = grid.crash(follower).await.lose_all_after(kept);
    let down = grid.crash(leader).await;
    grid.network.heal();
    grid.restart_incomplete(lost).await;
    let end = Instant::now() + 6 * options().election_max;
    while Instant::now() < end {
        grid.shard(absent).campaign().await.unwrap();
        for node in [absent, follower] {
            assert_ne!(status(grid.shard(node)).role, Role::Serving, "node {node} leads without the write");
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(!grid.shard(follower).has_caught_up());

    grid.restart(down).await;
    let leader = grid.leader().await;
    is_complete(grid.shard(follower)).await;
    grid.settled(leader).await;
    for node in grid.nodes.values() {
        assert_eq!(read(&node.shard, "alice").unwrap(), "acknowledged");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn incomplete_replicas_resume_on_request_from_the_most_complete_log() {
    let mut grid = Grid::bootstrap(Layers::Memory, 3, options()).await;
    let leader = grid.leader().await;
    write(grid.shard(leader), "alice", "kept").await;
    grid.settled(leader).await;
    let kept = grid.shard(leader).applied().unwrap().index;
    write(grid.shard(leader), "bob", "kept by one").await;
    grid.settled(leader).await;
    let mut all = Vec::new();
    for node in 1..=3 {
        let down = grid.crash(node).await;
        all.push(if node == 2 { down } else { down.lose_all_after(kept) });
    }
    for down in all {
        grid.restart_incomplete(down).await;
    }
    let ends = [1, 2, 3].map(|node| grid.shard(node).last_entry());
    assert!(ends[1] > ends[0] && ends[0] == ends[2], "{ends:?}");
    grid.shard(1).vote_incomplete();
    grid.shard(3).vote_incomplete();
    grid.shard(2).campaign_incomplete();
    assert_eq!(grid.leader().await, 2);
    grid.settled(2).await;
    for node in grid.nodes.values() {
        is_complete(&node.shard).await;
        assert_eq!(read(&node.shard, "bob").unwrap(), "kept by one");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn single_incomplete_replica_resumes_with_its_existing_data() {
    let mut grid = Grid::bootstrap(Layers::Memory, 1, options()).await;
    write(grid.shard(1), "alice", "1").await;
    let down = grid.crash(1).await;
    grid.restart_incomplete(down).await;
    grid.leader().await;
    is_complete(grid.shard(1)).await;
    grid.shard(1).read_barrier().await.unwrap();
    assert_eq!(read(grid.shard(1), "alice").unwrap(), "1");
}
