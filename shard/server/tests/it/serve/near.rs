//! `@near` reads on a node whose replicas share one queryable.

use odgm_shard_server::replication::Role;
use zenoh::query::QueryTarget;

use super::grid::{Answer, Grid, LOST, SOON};
use super::single::put;

fn sorted_keys(answers: &[Answer]) -> Vec<&str> {
    let mut keys: Vec<_> = answers.iter().map(Answer::key).collect();
    keys.sort_unstable();
    keys
}

/// Only a queryable for all partitions is complete for a key with `*` as its partition.
async fn until_shared(grid: &Grid, is_shared: bool) {
    let get = || grid.client.get("odgm/@near/users/*/alice").target(QueryTarget::AllComplete).timeout(LOST);
    let waiting = async {
        while get().await.unwrap().recv_async().await.is_ok() != is_shared {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(SOON, waiting).await.unwrap_or_else(|_| panic!("shared is never {is_shared}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn near_reads_reach_their_replicas_before_and_after_one_replica_stops() {
    let grid = Grid::serving(4).await;
    grid.replicas[3].state.apply(put("alice", b"a"));
    grid.replicas[0].state.apply(put("bob", b"b"));
    let (alice, bob) = ("odgm/@near/users/3/alice", "odgm/@near/users/0/bob");
    for (selector, expected) in [
        (alice, &[alice][..]),
        ("odgm/@near/users/0/*", &[bob]),
        ("odgm/@near/users/03/alice", &[]),
        ("odgm/@near/users/4/alice", &[]),
        ("odgm/@near/users/x/alice", &[]),
    ] {
        grid.eventually(selector, |answers| sorted_keys(answers) == expected).await;
    }
    until_shared(&grid, true).await;
    for objects in ["alice", "bob", "*"] {
        assert_eq!(grid.one(&format!("odgm/@near/users/*/{objects}")).await.code(), "INVALID_KEY");
    }

    grid.replicas[0].state.become_(Role::Stopped, None);
    grid.eventually(bob, <[Answer]>::is_empty).await;
    grid.eventually(alice, |answers| sorted_keys(answers) == [alice]).await;
    until_shared(&grid, false).await;
    grid.close().await;
}
