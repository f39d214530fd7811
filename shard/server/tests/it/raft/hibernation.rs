//! Groups that hibernate, and the first request that wakes them.

use std::time::Duration;

use odgm_shard_protocol::object::{NodeId, ReplicaId};
use odgm_shard_server::Error;
use odgm_shard_server::replication::ShardState;
use odgm_shard_server::replication::raft::RaftShardOptions;
use odgm_transport::sim::Faults;

use super::grid::{Down, Grid, Layers, TIMEOUT, put, read, write};
use super::options;

async fn until(what: &str, holds: impl Fn() -> bool) {
    let waiting = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, waiting).await.expect(what);
}

/// Returns three hibernating replicas and their leader, which openraft has not confirmed for an election timeout.
async fn hibernating() -> (Grid, u64) {
    let eager = RaftShardOptions { hibernate_after: Duration::from_millis(500), ..options() };
    let grid = Grid::bootstrap(Layers::Memory, 3, eager).await;
    until("the group hibernates", || grid.nodes.values().all(|node| node.shard.hibernates())).await;
    tokio::time::sleep(options().election_max).await;
    let leader = grid.leader().await;
    (grid, leader)
}

#[tokio::test(flavor = "multi_thread")]
async fn write_that_wakes_a_group_is_accepted() {
    let (grid, leader) = hibernating().await;
    write(grid.shard(leader), "alice", "1").await;
    assert_eq!(read(grid.shard(leader), "alice").unwrap(), "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_read_does_not_wake_a_group() {
    let (grid, leader) = hibernating().await;
    grid.shard(leader).read_barrier().await.unwrap();
    assert!(grid.nodes.values().all(|node| node.shard.hibernates()));
}

#[tokio::test(flavor = "multi_thread")]
async fn membership_change_that_wakes_a_group_is_accepted() {
    let (grid, leader) = hibernating().await;
    grid.shard(leader).add_learner(ReplicaId(4), NodeId(4)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_wakes_without_a_quorum_rejects_the_write() {
    let (grid, leader) = hibernating().await;
    grid.network.set_faults(Faults { loss: 1.0, ..Faults::default() });
    tokio::time::sleep(options().election_max).await;
    let refused = grid.shard(leader).write(put("alice", "1")).await;
    assert!(matches!(refused, Err(Error::Unavailable(_))), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_transfer_succeeds_when_a_hibernating_group_misses_the_first_message() {
    let (grid, leader) = hibernating().await;
    let next = grid.nodes.keys().copied().find(|node| *node != leader).unwrap();
    grid.network.set_faults(Faults { loss: 1.0, ..Faults::default() });
    let shard = grid.shard(leader).clone();
    let moving = tokio::spawn(async move { shard.transfer_leader(ReplicaId(next)).await });
    // Longer than the message is retried.
    tokio::time::sleep(Duration::from_millis(1500)).await;
    grid.network.set_faults(Faults::default());
    moving.await.unwrap().unwrap();
    // The status of the old leader is updated slightly later.
    let others = grid.nodes.keys().copied().filter(|node| *node != leader).collect();
    let serving = grid.leader_among(&others).await;
    write(grid.shard(serving), "alice", "1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_starts_while_its_group_enters_hibernation_discovers_the_leader() {
    let options = RaftShardOptions {
        heartbeat: Duration::from_millis(200),
        election_min: Duration::from_millis(800),
        election_max: Duration::from_millis(1200),
        hibernate_after: Duration::from_millis(500),
        ..options()
    };
    let mut grid = Grid::bootstrap(Layers::Memory, 3, options).await;
    // Around the time that the leader proposes hibernation, half a second to a second after the last use.
    for pause in (5..13).map(|n| Duration::from_millis(n * 80)) {
        let leader = grid.leader().await;
        let follower = grid.nodes.keys().copied().find(|node| *node != leader).unwrap();
        write(grid.shard(leader), "alice", "1").await;
        tokio::time::sleep(pause).await;
        let down = grid.crash(follower).await;
        grid.restart(down).await;
        until("it hears of a leader", || grid.shard(follower).has_caught_up()).await;
    }
}

/// Crashes a node that has all entries, and waits until the others hibernate without it.
async fn hibernate_without(grid: &mut Grid, leader: u64, node: u64) -> Down {
    until("the group hibernates", || grid.nodes.values().all(|node| node.shard.hibernates())).await;
    let down = grid.crash(node).await;
    grid.shard(leader).read_barrier().await.unwrap();
    until("the others hibernate", || grid.nodes.values().all(|node| node.shard.hibernates())).await;
    down
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_may_lack_entries_catches_up_with_a_group_that_hibernates() {
    let (mut grid, leader) = hibernating().await;
    let follower = grid.nodes.keys().copied().find(|node| *node != leader).unwrap();
    let down = hibernate_without(&mut grid, leader, follower).await;
    grid.restart_incomplete(down).await;
    until("it is complete", || !grid.shard(follower).is_incomplete()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_learner_catches_up_with_a_hibernating_group() {
    let (mut grid, leader) = hibernating().await;
    grid.start(4, 4).await;
    grid.shard(leader).add_learner(ReplicaId(4), NodeId(4)).await.unwrap();
    let down = hibernate_without(&mut grid, leader, 4).await;
    grid.restart(down).await;
    until("it has caught up", || grid.shard(4).has_caught_up()).await;
}
