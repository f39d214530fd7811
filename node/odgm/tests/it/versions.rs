//! How nodes and the command line report the version of each node, and which nodes prevent the use of newer
//! formats.

use std::sync::Arc;

use bytes::Bytes;
use odgm_harness::{Cluster, Node, Setup, until};
use odgm_transport::Session;
use odgm_transport::link::{LinkOptions, Links, PeerId};
use odgm_transport::options::SessionOptions;
use odgm_transport::timer::TokioTimer;
use odgm_transport::zenoh::ZenohSession;
use serde_json::{Value, json};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Replaces the third node with a mock of a later version that only identifies itself.
async fn later_node(nodes: &[Node], status: &Value) -> (Arc<ZenohSession>, Arc<Links>) {
    let connect = nodes.iter().map(|node| node.cluster.endpoint().to_owned()).collect();
    let session = ZenohSession::open(&SessionOptions::cluster(Vec::new(), connect), "later").await.unwrap();
    let (node, cluster) = (&status["node"]["id"], &status["cluster"]["id"]);
    let options = LinkOptions::new("odgm", PeerId(node.as_u64().unwrap()), "odgm-2", 1);
    let links = Links::open(session.clone(), Arc::new(TokioTimer::current().unwrap()), options).unwrap();
    links.set_cluster(cluster.as_str().unwrap().parse().unwrap());
    let hello = json!({"hello": {
        "node": node, "name": "odgm-2", "zone": "", "cluster": cluster, "you_were_replaced": false,
        "program": {"version": "9.0.0", "formats": 9},
    }});
    let hello = Bytes::from(format!("\u{2}{hello}"));
    links.serve(Arc::new(move |incoming| {
        if let Some(reply) = incoming.reply.filter(|_| incoming.payload == b"\x02\"hello\""[..]) {
            reply.send(hello.clone());
        }
    }));
    (session, links)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_all_versions_and_the_nodes_that_block_newer_formats() {
    let mut cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    let versions = |node: &Node| {
        let status = node.status().unwrap();
        let versions = status["cluster"]["versions"].as_object().unwrap().clone();
        versions.values().filter(|version| *version == VERSION).count()
    };
    until("all nodes know all versions", || cluster.iter().all(|node| versions(node) == 3));
    let third = cluster[2].status().unwrap();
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
    let is_logged = |node: usize| cluster[node].log().contains("newer formats are not in use yet");
    until("the log names them", || is_logged(0) || is_logged(1));
    links.close();
    session.close().unwrap();
    until("it is away again", || cluster[0].done(&["node", "list"]).contains("absent"));
    assert_eq!(waits_for(&cluster[0]), Some([true, true, false]), "what it said last counts");
    cluster[2].restart();
    until("all read the same formats", || waits_for(&cluster[0]).is_none());
}
