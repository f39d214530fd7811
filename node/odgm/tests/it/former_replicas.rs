//! The placement of a replica changes while its node is cut off. Its writes still arrive, and in `mst` no deleted key
//! returns.

use std::time::Duration;

use odgm_harness::{Cluster, Node, Plane, Setup, Wires, eventually, stdout, until};
use tokio::task::block_in_place;

use crate::zenoh_client::{ask, session};

/// Longer than two replicas take to agree on the removal of a tombstone.
const AGREEMENT: Duration = Duration::from_secs(12);
const LOST_DELETES: &str = "keys that it deleted meanwhile may remain";

/// Returns a cluster in which the returned node is cut off, and the others have changed the placement with this command.
/// Both sides have deleted a key since, and that node has added one.
async fn changed_while_cut_off(replicas: usize, command: impl Fn(&str) -> String) -> (Cluster, Wires, usize) {
    changed_with(replicas, "replication: mst", command).await
}

async fn changed_with(
    replicas: usize,
    mode: &str,
    command: impl Fn(&str) -> String,
) -> (Cluster, Wires, usize) {
    let settings =
        vec![format!("collections=[{{name: fleet, partitions: 1, {mode}, replicas: {replicas}}}]")];
    let mut cluster = Cluster::prepare(&Setup { settings, ..Setup::default() });
    let wires = Wires::between(&mut cluster, &[Plane::Cluster, Plane::Clients]);
    block_in_place(|| cluster.restart());
    let index = cluster.await_serving("fleet");
    let (alone, other) = (&cluster[index], &cluster[(index + 1) % 3]);
    for key in ["fleet/deleted-here", "fleet/deleted-there"] {
        alone.done(&["put", key, "x"]);
    }
    let has_both = |node: &&Node| node.shard("fleet").is_some_and(|shard| shard["digest"]["items"] == 2);
    eventually("all replicas have the keys", async || cluster.iter().filter(has_both).count() == replicas)
        .await;

    wires.cut_off(&[index]);
    succeed(alone, &["put", "fleet/new", "x"]).await;
    succeed(other, &Vec::from_iter(command(&format!("odgm-{index}")).split(' '))).await;
    succeed(other, &["put", "fleet/deleted-there", "y"]).await;
    succeed(other, &["delete", "fleet/deleted-there"]).await;
    succeed(alone, &["delete", "fleet/deleted-here"]).await;
    tokio::time::sleep(AGREEMENT).await;
    (cluster, wires, index)
}

async fn succeed(node: &Node, arguments: &[&str]) {
    eventually(&arguments.join(" "), async || node.run(arguments).status.success()).await;
}

async fn await_only_new_key(node: &Node) {
    let client = session(node.endpoint()).await;
    eventually("the writes of both sides hold", async || {
        let found = ask(&client, "odgm/fleet/*/*", None).await.samples;
        matches!(&found[..], [only] if only.key_expr().ends_with("/new"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repartition_waits_for_the_writes_of_a_former_replica_also_after_a_restart() {
    let (mut cluster, wires, index) = changed_while_cut_off(2, |node| format!("node drain {node}")).await;
    for next in [1, 2] {
        cluster[(index + next) % 3].kill();
        cluster[(index + next) % 3].launch();
    }
    let other = &cluster[(index + 1) % 3];
    succeed(other, &["collection", "describe", "fleet"]).await;
    let admin = session(other.endpoint()).await;
    eventually("the repartition waits", async || {
        ask(&admin, "odgm/@admin/collections/fleet?op=repartition;to=2", None).await;
        stdout(&other.run(&["collection", "describe", "fleet"]))
            .contains(&format!("waiting for odgm-{index}"))
    })
    .await;

    wires.restore();
    block_in_place(|| other.done(&["collection", "repartition", "fleet", "2"]));
    await_only_new_key(other).await;

    // A node that has passed its writes on is not needed.
    cluster[index].kill();
    block_in_place(|| cluster[(index + 1) % 3].done(&["collection", "repartition", "fleet", "3"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_replica_that_is_placed_again_brings_back_no_deleted_key() {
    let (cluster, wires, index) = changed_while_cut_off(2, |node| format!("node drain {node}")).await;
    let other = &cluster[(index + 1) % 3];
    succeed(other, &["node", "undrain", &format!("odgm-{index}")]).await;
    succeed(other, &["collection", "update", "fleet", "--replicas", "3"]).await;
    wires.restore();
    let is_settled =
        |node: &Node| node.shard("fleet").is_some_and(|shard| shard["digest"]["tombstones"] == 0);
    await_only_new_key(other).await;
    eventually("the tombstones are removed", async || cluster.iter().all(is_settled)).await;
    await_only_new_key(other).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_only_replica_that_is_cut_off_accepts_the_deletes_of_one_that_was_added_meanwhile() {
    let (cluster, wires, index) =
        changed_while_cut_off(1, |_| "collection update fleet --replicas 2".to_owned()).await;
    wires.restore();
    let roots = || {
        Vec::from_iter(cluster.iter().filter_map(|node| Some(node.shard("fleet")?["digest"]["root"].clone())))
    };
    eventually("the replicas are equal", async || matches!(&roots()[..], [one, other] if one == other)).await;
    await_only_new_key(&cluster[index]).await;
}

async fn returns_after_the_retention(
    replicas: usize,
    command: impl Fn(&str) -> String,
) -> (Cluster, Wires, usize) {
    let mode = "replication: eventual, tombstones: {retain: 3s}";
    let (cluster, wires, index) = changed_with(replicas, mode, command).await;
    let warns = || cluster.iter().any(|node| node.log().contains("deleted keys may have returned"));
    assert!(!warns());
    wires.restore();
    succeed(&cluster[(index + 1) % 3], &["get", "fleet/new"]).await;
    eventually("a node warns", async || warns()).await;
    (cluster, wires, index)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_writes_of_a_former_eventual_replica_arrive_after_the_retention_with_a_warning() {
    let (cluster, _wires, index) = returns_after_the_retention(2, |node| format!("node drain {node}")).await;
    eventually("it warns of its own deletes", async || cluster[index].log().contains(LOST_DELETES)).await;
}

#[test]
fn an_eventual_replica_that_is_drained_while_it_is_reachable_does_not_warn() {
    // The exchange that confirms a delete follows within three seconds. Until then, the warning is justified.
    let collection =
        "{name: fleet, partitions: 1, replicas: 2, replication: eventual, tombstones: {retain: 8s}}";
    let cluster =
        Cluster::start(&Setup { settings: vec![format!("collections=[{collection}]")], ..Setup::default() });
    let index = cluster.await_serving("fleet");
    let node = &cluster[index];
    for arguments in
        [&["put", "fleet/kept", "x"][..], &["put", "fleet/deleted", "x"], &["delete", "fleet/deleted"]]
    {
        node.done(arguments);
    }
    until("the tombstone is removed", || {
        node.shard("fleet").is_some_and(|shard| shard["digest"]["tombstones"] == 0)
    });
    node.done(&["node", "drain", &format!("odgm-{index}")]);
    until("the replica has left", || node.status().is_some() && node.shard("fleet").is_none());
    assert!(cluster.iter().all(|node| !node.log().contains("tombstones.retain")), "{}", node.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_added_eventual_replica_warns_if_its_source_returns_after_the_retention() {
    returns_after_the_retention(1, |_| "collection update fleet --replicas 2".to_owned()).await;
}
