//! An `mst` collection on three nodes: one dies with writes that only it has, the others continue, and all
//! eventually converge.

use std::time::Duration;

use odgm_harness::load::fill;
use odgm_harness::{Cluster, Node, Plane, Setup, Wires, collection, eventually, key, until};
use odgm_shard_client::{GridClient, Put};
use odgm_transport::KeyExpr;
use odgm_transport::session::Call;

use crate::cut::{are_equal, serves};
use crate::zenoh_client::{session, until_with};

/// Timeout of a near read.
const NEAR_TIMEOUT: Duration = Duration::from_secs(5);

fn setup(replication: &str) -> Setup {
    let collection = format!("{{name: default, partitions: 1, replicas: 3, replication: {replication}}}");
    Setup { settings: vec![format!("collections=[{collection}]")], ..Setup::default() }
}

/// Reads a key from the replica on a node.
async fn near(node: &Node, object: &str) -> Option<String> {
    let grid = node.client().await;
    let found = near_of(&grid, object).await;
    grid.session().close().unwrap();
    found
}

/// Reads a key from the replica on the node that a client is connected to.
pub(crate) async fn near_of(grid: &GridClient, object: &str) -> Option<String> {
    let key = KeyExpr::try_from(format!("odgm/@near/default/0/{object}")).unwrap();
    // zenoh also queries another node. If that node has just died, the call runs until its timeout.
    let mut replies = grid.session().call(Call::new(key, NEAR_TIMEOUT)).unwrap();
    let mut found = None;
    while let Some(reply) = replies.next().await {
        if let Ok(sample) = reply {
            found = sample.payload.map(|payload| String::from_utf8(payload.to_vec()).unwrap());
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_converge_after_a_crash_and_discard_their_tombstones() {
    for kind in ["mst", "eventual"] {
        let mut cluster = Cluster::start(&setup(kind));
        let first = cluster.await_serving("default");
        let client = cluster.client(first).await;
        fill(&client, "default", (0..100).map(|n| (format!("early-{n}"), "1"))).await;
        cluster[first].kill();
        let second = cluster.await_serving("default");
        assert_ne!(first, second);
        fill(&client, "default", (0..100).map(|n| (format!("late-{n}"), "2"))).await;
        for n in 0..50 {
            client.delete(&collection("default"), &key(&format!("early-{n}")), None, None).await.unwrap();
        }
        cluster[first].restart();
        until("equal replicas", || are_equal(&cluster));
        for node in cluster.iter() {
            assert_eq!(near(node, "late-99").await.as_deref(), Some("2"), "{kind} {node:?}");
            assert_eq!(near(node, "early-99").await.as_deref(), Some("1"), "{kind} {node:?}");
            assert_eq!(near(node, "early-0").await, None, "{kind} {node:?}");
        }
        if kind == "mst" {
            until("all tombstones are discarded", || {
                let forgets = |shard: serde_json::Value| shard["digest"]["tombstones"] == 0;
                cluster.iter().all(|node| node.shard("default").is_some_and(forgets))
            });
            assert_eq!(near(&cluster[first], "early-0").await, None);
        }
        client.session().close().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_added_replica_is_refilling_across_restarts_until_it_is_full() {
    let mut cluster = Cluster::prepare(&Setup { partitions: 1, ..Setup::default() });
    let wires = Wires::between(&mut cluster, &[Plane::Cluster]);
    cluster.restart();
    cluster[0].done(&[
        "collection",
        "create",
        "maps",
        "--replication",
        "mst",
        "--partitions",
        "1",
        "--replicas",
        "1",
    ]);
    let full = cluster.await_serving("maps");
    let noise = || Vec::from_iter((0..4096).flat_map(|_| uuid::Uuid::new_v4().into_bytes()));
    fill(&cluster.client(full).await, "maps", (0..128).map(|n| (format!("o{n}"), noise()))).await;
    wires.pairs().into_iter().for_each(|pair| wires.way(pair).limit(1 << 20));
    cluster[0].done(&["collection", "update", "maps", "--replicas", "2"]);
    let items = |node: &Node| node.shard("maps").and_then(|shard| shard["digest"]["items"].as_u64());
    let added = || (0..3).find(|node| *node != full && items(&cluster[*node]) > Some(0));
    until("the copy begins", || added().is_some());
    let added = added().unwrap();
    let restart_alone = |cluster: &mut Cluster| {
        cluster[full].kill();
        assert_eq!(cluster[added].terminate(), Some(0));
        cluster[added].restart();
        until("the added replica serves", || cluster[added].served("maps") == 1);
        odgm_harness::stdout(&cluster[added].run(&["cluster", "status"])).contains("may lack objects")
    };

    assert!(restart_alone(&mut cluster) && items(&cluster[added]) < Some(128));
    wires.restore();
    until("a restart finds the replica full", || {
        cluster[full].restart();
        until("the first replica serves", || cluster[added].served("maps") == 0);
        until("the copy is complete", || items(&cluster[added]) == Some(128));
        !restart_alone(&mut cluster)
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_replica_of_a_raft_collection_answers_near_reads() {
    let cluster = Cluster::start(&setup("raft"));
    let serving = cluster.await_serving("default");
    let client = cluster.client(serving).await;
    client.put(&collection("default"), &key("o"), Put::value("1"), None).await.unwrap();
    for node in cluster.iter() {
        let shows = async || near(node, "o").await.as_deref() == Some("1");
        eventually("each node shows it", shows).await;
    }
    client.session().close().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_that_waited_in_a_frozen_node_undo_no_later_write() {
    let (cluster, default) =
        (Cluster::start(&setup("mst, capture: [{keys: 'captured/**'}]")), collection("default"));
    let frozen = cluster.await_serving("default");
    let stale = session(cluster[frozen].endpoint()).await;
    let put = async |object: &str| {
        let selector = format!("odgm/@cmd/default/0/{object}?op=put");
        until_with(&stale, &selector, Some(b"1"), |answers| !answers.samples.is_empty()).await;
    };
    put("before").await;
    let client = cluster[(frozen + 1) % 3].client().await;

    cluster[frozen].freeze();
    until("another replica serves", || (0..3).any(|node| node != frozen && serves(&cluster, node)));
    stale.put("odgm/default/0/replaced", "old").await.unwrap();
    let _replies = stale.get("odgm/@cmd/default/0/deleted?op=put").payload("old").await.unwrap();
    // These writes also wait for a captured sample.
    for key in ["captured/sample", "odgm/default/0/sample", "odgm/default/0/replaced"] {
        stale.put(key, "old").await.unwrap();
    }
    for object in ["replaced", "deleted"] {
        client.put(&default, &key(object), Put::value("new"), None).await.unwrap();
    }
    client.delete(&default, &key("deleted"), None, None).await.unwrap();
    cluster[frozen].thaw();

    // This follows the old writes on their connection.
    put("after").await;
    until("equal replicas", || are_equal(&cluster));
    assert_eq!(near_of(&client, "replaced").await.as_deref(), Some("new"));
    assert_eq!(near_of(&client, "deleted").await, None);
    client.session().close().unwrap();
}
