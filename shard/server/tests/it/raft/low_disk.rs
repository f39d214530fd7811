//! Replicas that are low on disk space.

use std::time::Duration;

use odgm_shard_protocol::object::NodeId;
use odgm_shard_server::replication::{Allowance, ShardState};
use odgm_shard_server::state::{Command, Operation};
use odgm_storage::snapshot::checkpoints;

use super::grid::{GROUP, Grid, Layers, TIMEOUT, key, put, read, write};
use super::options;

/// Leaves a node no free space for values or snapshots. The nodes in `others` have free space.
pub(super) fn fill_disk(grid: &Grid, node: u64, others: &[u64]) {
    let others_with_room = others.iter().copied().map(NodeId).collect();
    grid.nodes[&node].router.room().allow(Allowance { value_bytes: 0, snapshot_bytes: 0, others_with_room });
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let mut poll = tokio::time::interval(Duration::from_millis(10));
    let waiting = async {
        while !holds().await {
            poll.tick().await;
        }
    };
    tokio::time::timeout(TIMEOUT, waiting).await.expect(what);
}

/// Starts three replicas and returns their nodes, leader first.
async fn three(layers: Layers) -> (Grid, [u64; 3]) {
    let grid = Grid::bootstrap(layers, 3, options()).await;
    let leader = grid.leader().await;
    write(grid.shard(leader), "old", "1").await;
    grid.settled(leader).await;
    (grid, [0, 1, 2].map(|step| (leader - 1 + step) % 3 + 1))
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_out_of_space_accepts_deletes_and_defers_values_until_space_is_free() {
    let (grid, [leader, other, short]) = three(Layers::Memory).await;
    fill_disk(&grid, short, &[leader, other]);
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
async fn values_count_against_the_free_space_until_they_are_applied() {
    let (grid, [leader, other, short]) = three(Layers::Disk).await;
    let room = grid.nodes[&short].router.room();
    let others_with_room = [leader, other].map(NodeId).into();
    let one_value = Allowance { value_bytes: 1500, others_with_room, ..Allowance::default() };
    let value = |object| tokio::spawn(grid.shard(leader).write(put(object, vec![0_u8; 1000])));
    let last = || grid.shard(short).present_status().last_log_index;

    // Nothing commits while the majority cannot sync.
    let (held, before) = ([leader, other].map(|node| grid.nodes[&node].disk.hold()), last());
    room.allow(one_value.clone());
    let first = value("first");
    until("it accepts the first value", async || last() > before).await;
    room.allow(one_value.clone());
    let second = value("second");
    until("it rejects the second value", async || room.behind().contains(&GROUP)).await;

    drop(held);
    first.await.unwrap().unwrap();
    second.await.unwrap().unwrap();
    until("it accepts the second value after applying the first", async || {
        room.allow(one_value.clone());
        read(grid.shard(short), "second").is_some()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_out_of_space_accept_values_when_needed_for_a_quorum() {
    let (grid, [leader, first, second]) = three(Layers::Memory).await;
    fill_disk(&grid, first, &[leader]);
    fill_disk(&grid, second, &[leader]);
    write(grid.shard(leader), "new", "2").await;
    assert_eq!(read(grid.shard(leader), "new").unwrap(), "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_with_space_only_for_a_snapshot_receives_one() {
    let (grid, [leader, other, short]) = three(Layers::Memory).await;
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
async fn newest_snapshot_file_is_also_reclaimed() {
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
async fn checkpoint_is_retaken_after_compaction_even_if_nothing_was_applied() {
    let grid = Grid::bootstrap(Layers::Disk, 1, options()).await;
    let (node, shard) = (&grid.nodes[&1], grid.shard(1));
    for value in ["1", "2"] {
        write(shard, "alice", value).await;
        node.data().storage().flush().unwrap();
    }
    shard.wait_applied(shard.applied().unwrap().index, TIMEOUT).await.unwrap();
    shard.snapshot().await.unwrap();
    let (_, old) = checkpoints::list(&node.checkpoints()).unwrap().remove(0);
    node.data().storage().compact().unwrap();
    until("the old checkpoint is gone", async || {
        shard.give_back().await.unwrap();
        // Listing the checkpoints would remove the one that is being written.
        !old.exists()
    })
    .await;
}
