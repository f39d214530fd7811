//! Replicas whose disk is short of room.

use std::time::Duration;

use odgm_shard::object::NodeId;
use odgm_shard::replication::{Allowance, ShardState};
use odgm_shard::state::{Command, Operation};
use odgm_storage::snapshot::checkpoints;

use super::grid::{GROUP, Grid, Layers, PATIENCE, key, read, write};
use super::options;

/// Leaves a node no room for values or snapshots; those `others` have some.
pub(super) fn take_room(grid: &Grid, node: u64, others: &[u64]) {
    let others_with_room = others.iter().copied().map(NodeId).collect();
    grid.nodes[&node].router.room().allow(Allowance { value_bytes: 0, snapshot_bytes: 0, others_with_room });
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let mut looks = tokio::time::interval(Duration::from_millis(10));
    let waiting = async {
        while !holds().await {
            looks.tick().await;
        }
    };
    tokio::time::timeout(PATIENCE, waiting).await.expect(what);
}

/// Three replicas, and their nodes: the leader's first.
async fn three() -> (Grid, [u64; 3]) {
    let grid = Grid::bootstrap(Layers::Memory, 3, options()).await;
    let leader = grid.leader().await;
    write(grid.shard(leader), "old", "1").await;
    grid.settled(leader).await;
    (grid, [0, 1, 2].map(|step| (leader - 1 + step) % 3 + 1))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_without_room_takes_deletes_and_leaves_out_values_until_it_has_some() {
    let (grid, [leader, other, short]) = three().await;
    take_room(&grid, short, &[leader, other]);
    let operation = Operation::Delete { key: key("old"), if_revision: None };
    grid.shard(leader).write(Command { rid: None, operation }).await.unwrap();
    grid.settled(leader).await;
    assert_eq!(read(grid.shard(short), "old"), None);

    write(grid.shard(leader), "new", "2").await;
    let room = grid.nodes[&short].router.room();
    until("it falls behind", async || room.behind().contains(&GROUP)).await;
    assert_eq!(read(grid.shard(short), "new"), None);

    room.allow(Allowance::default());
    grid.settled(leader).await;
    assert!(room.behind().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_without_room_take_the_values_that_their_group_needs_them_for() {
    let (grid, [leader, first, second]) = three().await;
    take_room(&grid, first, &[leader]);
    take_room(&grid, second, &[leader]);
    write(grid.shard(leader), "new", "2").await;
    assert_eq!(read(grid.shard(leader), "new").unwrap(), "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_with_room_for_a_snapshot_alone_gets_one() {
    let (grid, [leader, other, short]) = three().await;
    let room = grid.nodes[&short].router.room();
    let others_with_room = [leader, other].map(NodeId).into();
    room.allow(Allowance { value_bytes: 0, others_with_room, ..Allowance::default() });
    write(grid.shard(leader), "new", "2").await;
    until("it falls behind", async || room.behind().contains(&GROUP)).await;
    until("it has caught up", async || {
        grid.shard(leader).snapshot_for(&[grid.shard(short).replica()]).await.unwrap();
        read(grid.shard(short), "new").is_some()
    })
    .await;
    assert!(room.behind().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_of_the_newest_snapshot_is_given_back_too() {
    let grid = Grid::bootstrap(Layers::Disk, 1, options()).await;
    let shard = grid.shard(1);
    write(shard, "alice", "1").await;
    shard.export().await.unwrap();
    until("no file is left", async || {
        shard.give_back().await.unwrap();
        shard.snapshots().await.unwrap().is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_checkpoint_of_tables_that_were_merged_is_taken_again_though_nothing_was_applied() {
    let grid = Grid::bootstrap(Layers::Disk, 1, options()).await;
    let (node, shard) = (&grid.nodes[&1], grid.shard(1));
    for value in ["1", "2"] {
        write(shard, "alice", value).await;
        node.data().storage().flush().unwrap();
    }
    shard.wait_applied(shard.applied().unwrap().index, PATIENCE).await.unwrap();
    shard.snapshot().await.unwrap();
    let (_, old) = checkpoints::list(&node.checkpoints()).unwrap().remove(0);
    node.data().storage().compact().unwrap();
    until("the old checkpoint is gone", async || {
        shard.give_back().await.unwrap();
        // Listing them would remove the one that is being written.
        !old.exists()
    })
    .await;
}
