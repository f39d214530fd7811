//! Leadership transfers whose target cannot take over.

use odgm_shard_protocol::object::ReplicaId;
use odgm_shard_server::Error;
use odgm_shard_server::replication::{Allowance, ShardState};

use super::grid::{Grid, Layers, TIMEOUT, name, read, status, write};
use super::low_disk::fill_disk;
use super::options;

/// Starts three replicas with the same entries and returns their nodes, leader first.
async fn three(layers: Layers) -> (Grid, [u64; 3]) {
    let grid = Grid::bootstrap(layers, 3, options()).await;
    let leader = grid.leader().await;
    write(grid.shard(leader), "alice", "1").await;
    grid.settled(leader).await;
    (grid, [leader, leader % 3 + 1, (leader + 1) % 3 + 1])
}

async fn assert_refused_and_undisturbed(grid: &Grid, leader: u64, target: u64) {
    let shard = grid.shard(leader);
    let term = status(shard).term;
    let refused = shard.transfer_leader(ReplicaId(target)).await;
    assert!(matches!(refused, Err(Error::Unavailable(_))), "{refused:?}");
    shard.read_barrier().await.unwrap();
    write(shard, "alice", "3").await;
    assert_eq!(status(shard).term, term);
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_goes_to_the_live_candidate_and_never_to_a_dead_one() {
    let (mut grid, [leader, dead, live]) = three(Layers::Memory).await;
    let _down = grid.crash(dead).await;
    assert_refused_and_undisturbed(&grid, leader, dead).await;
    let chosen = grid.shard(leader).transfer_leader_to_any(&[dead, live].map(ReplicaId)).await;
    assert_eq!(chosen.unwrap(), ReplicaId(live));
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_is_unchanged_when_the_target_has_just_stopped_responding() {
    let (grid, [leader, silent, _]) = three(Layers::Memory).await;
    grid.network.block(&name(leader), &name(silent));
    assert_refused_and_undisturbed(&grid, leader, silent).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_is_unchanged_when_the_target_responds_but_does_not_catch_up() {
    let (grid, [leader, behind, other]) = three(Layers::Memory).await;
    fill_disk(&grid, behind, &[leader, other]);
    write(grid.shard(leader), "alice", "2").await;
    assert_refused_and_undisturbed(&grid, leader, behind).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_serves_again_in_a_higher_term_when_the_target_stalls_during_transfer() {
    let (grid, [leader, target, behind]) = three(Layers::Disk).await;
    let shard = grid.shard(leader);
    // Prevents the third replica from ending the transfer by winning an election.
    fill_disk(&grid, behind, &[leader, target]);
    write(shard, "alice", "2").await;
    let term = status(shard).term;
    // The target responds, but cannot persist its own vote.
    let stalled = grid.nodes[&target].disk.hold();
    let failed = shard.transfer_leader(ReplicaId(target)).await;
    assert!(matches!(failed, Err(Error::Unavailable(_))), "{failed:?}");

    grid.nodes[&behind].router.room().allow(Allowance::default());
    let mut statuses = shard.status();
    let serves = statuses.wait_for(|status| status.applied.is_some_and(|applied| applied.term > term));
    tokio::time::timeout(TIMEOUT, serves).await.expect("it serves again").unwrap();
    write(shard, "alice", "3").await;
    // The target's campaign arrives late and has no effect.
    drop(stalled);
    grid.settled(leader).await;
    shard.read_barrier().await.unwrap();
    assert_eq!(read(grid.shard(target), "alice").unwrap(), "3");
}
