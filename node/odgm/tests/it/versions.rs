//! How nodes and the command line report the version of each node, and when a cluster switches to newer formats.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use odgm_harness::{Cluster, Node, Setup, eventually, until};
use odgm_shard_server::cluster::program::FORMATS;
use odgm_transport::Session;
use odgm_transport::link::{LinkOptions, Links, PeerId};
use odgm_transport::options::SessionOptions;
use odgm_transport::timer::TokioTimer;
use odgm_transport::zenoh::ZenohSession;
use serde_json::{Value, json};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Replaces the third node with a mock that only replies to one request.
async fn mock_node(
    nodes: &[Node],
    status: &Value,
    request: &str,
    answer: impl Fn() -> Value + Send + Sync + 'static,
) -> (Arc<ZenohSession>, Arc<Links>) {
    let connect = nodes.iter().map(|node| node.cluster.endpoint().to_owned()).collect();
    let session = ZenohSession::open(&SessionOptions::cluster(Vec::new(), connect), "mock").await.unwrap();
    let (node, cluster) = (&status["node"]["id"], &status["cluster"]["id"]);
    let options = LinkOptions::new("odgm", PeerId(node.as_u64().unwrap()), "odgm-2", 1);
    let links = Links::open(session.clone(), Arc::new(TokioTimer::current().unwrap()), options).unwrap();
    links.set_cluster(cluster.as_str().unwrap().parse().unwrap());
    let request = request.to_owned();
    links.serve(Arc::new(move |incoming| {
        if let Some(reply) = incoming.reply.filter(|_| incoming.payload == format!("\u{2}\"{request}\"")) {
            reply.send(Bytes::from(format!("\u{2}{}", json!({&request: answer()}))));
        }
    }));
    (session, links)
}

/// Replaces the third node with a mock of a later version that only identifies itself.
async fn later_node(nodes: &[Node], status: &Value) -> (Arc<ZenohSession>, Arc<Links>) {
    let hello = json!({
        "node": status["node"]["id"], "name": "odgm-2", "zone": "", "cluster": status["cluster"]["id"],
        "you_were_replaced": false, "program": {"version": "9.0.0", "formats": 9},
    });
    mock_node(nodes, status, "hello", move || hello.clone()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_format_is_reported_only_once_the_nodes_use_it() {
    let mut cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    let third = cluster[2].status().unwrap();
    assert_eq!(cluster[2].terminate(), Some(0));
    // The number of replies in which the mock will still name the previous format.
    let behind = Arc::new(AtomicU32::new(0));
    let left = behind.clone();
    let (session, links) = mock_node(&cluster[..2], &third, "replicas", move || {
        let is_behind =
            left.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)).is_ok();
        json!({"replicas": [], "met": [], "formats": FORMATS - u32::from(is_behind)})
    })
    .await;
    until("the mock is connected", || links.peers().len() == 2);
    let client = cluster.client(0).await;
    let formats = async |op| client.admin("cluster", op, &[], None).await.unwrap()["formats"].clone();

    behind.store(u32::MAX, Ordering::SeqCst);
    eventually("a node that stays behind is given up on", async || {
        formats(None).await == FORMATS && behind.load(Ordering::SeqCst) < u32::MAX
    })
    .await;
    for op in [None, Some("finalize")] {
        behind.store(3, Ordering::SeqCst);
        assert_eq!(formats(op).await, FORMATS);
        assert_eq!(behind.load(Ordering::SeqCst), 0, "{op:?} did not wait for the node");
    }
    links.close();
    session.close().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_all_versions_and_the_nodes_that_block_newer_formats() {
    let mut cluster = Cluster::start(&Setup {
        partitions: 1,
        settings: vec!["cluster.upgrade=manual".into()],
        ..Setup::default()
    });
    let versions = |node: &Node| {
        let status = node.status().unwrap();
        let versions = status["cluster"]["versions"].as_object().unwrap().clone();
        versions.values().filter(|version| *version == VERSION).count()
    };
    until("all nodes know all versions", || cluster.iter().all(|node| versions(node) == 3));
    let third = cluster[2].status().unwrap();
    assert_eq!(third["cluster"]["formats"], FORMATS, "a new cluster needs no finalizing");
    assert_eq!(cluster[2].terminate(), Some(0));
    until("it is away", || cluster[0].done(&["node", "list"]).contains("absent"));
    let listed = cluster[0].json(&["node", "list"]);
    let listed = listed.as_array().unwrap();
    assert_eq!(listed.iter().filter(|node| node["version"] == VERSION).count(), 3, "{listed:?}");

    let waits_for = |node: &Node| {
        let status = node.done(&["cluster", "status"]);
        let named = status.split_once("newer formats are not used yet").map(|(_, named)| named.to_owned());
        named.map(|named| ["odgm-0", "odgm-1", "odgm-2"].map(|name| named.contains(name)))
    };
    assert_eq!(waits_for(&cluster[0]), None);
    let (session, links) = later_node(&cluster[..2], &third).await;
    until("the others are named", || waits_for(&cluster[0]) == Some([true, true, false]));
    assert!(cluster[0].done(&["node", "list"]).contains("9.0.0"));
    assert!(cluster[0].refused(&["cluster", "finalize"]).contains("older version: odgm-"));
    let is_logged = |node: usize| cluster[node].log().contains("newer formats are not in use yet");
    until("the log names them", || is_logged(0) || is_logged(1));
    links.close();
    session.close().unwrap();
    until("it is away again", || cluster[0].done(&["node", "list"]).contains("absent"));
    assert_eq!(waits_for(&cluster[0]), Some([true, true, false]), "what it said last counts");
    cluster[2].restart();
    until("all read the same formats", || waits_for(&cluster[0]).is_none());
}

#[test]
fn a_manual_upgrade_keeps_the_released_formats_until_it_is_finalized() {
    let (mut cluster, _) = crate::released::unpack("application-killed");
    let node = &mut cluster[0];
    let identity = node.data_dir().join("node.json");
    let marked =
        || serde_json::from_slice::<Value>(&std::fs::read(&identity).unwrap()).unwrap()["format"].clone();
    let formats = |node: &Node| {
        let cluster = &node.status().unwrap()["cluster"];
        json!([cluster["formats"], cluster["formats_pending"]])
    };
    node.set_environment([("ODGM_UPGRADE".to_owned(), "manual".to_owned())]);
    node.restart();
    until("the upgrade is pending", || formats(node) == json!([5, FORMATS]));
    assert!(node.done(&["cluster", "status"]).contains("odgm cluster finalize"));
    assert!(node.fetch("/metrics").contains("\nodgm_upgrade_pending 1"));
    let refused = node.refused(&["collection", "create", "early", "--storage", "memory", "-o", "json"]);
    assert!(refused.contains("odgm cluster finalize") && refused.contains(r#""retry":false"#), "{refused}");
    assert_eq!(marked(), 1, "released versions start only with this format");

    for _ in 0..2 {
        assert_eq!(node.json(&["cluster", "finalize"]), json!({"formats": FORMATS}));
    }
    until("the directory is marked", || marked() == FORMATS);
    assert!(node.fetch("/metrics").contains("\nodgm_upgrade_pending 0"));
    node.kill();
    node.restart();
    until("the formats are kept", || formats(node) == json!([FORMATS, null]));
}
