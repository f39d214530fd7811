//! A node inside the process of the test.

use odgm::node::{Configuration, Node, SyncOptions};
use odgm::{ClientOptions, GridClient};
use odgm_harness::eventually;
use odgm_transport::held_port::HeldPort;

#[tokio::test(flavor = "multi_thread")]
async fn an_embedded_node_syncs_in_both_directions_also_after_a_restart() {
    let site = odgm_harness::Node::start();
    let remote = site.client().await;
    let data = tempfile::tempdir().unwrap();
    let ports = [HeldPort::any(), HeldPort::any()];
    let mut config = Configuration::default();
    config.node.data_dir = data.path().to_owned();
    config.zenoh.listen = vec![ports[0].endpoint().to_owned()];
    config.cluster.listen = vec![ports[1].endpoint().to_owned()];
    config.sync.push(SyncOptions::default());
    let refused = Node::start_with(config.clone()).await.unwrap_err().to_string();
    assert!(refused.starts_with("sync.0.collection"), "{refused}");

    config.sync[0].collection = "default".to_owned();
    config.sync[0].objects = "r7:".to_owned();
    config.sync[0].connect = vec![site.endpoint().to_owned()];
    for value in ["first", "second"] {
        let node = Node::start_with(config.clone()).await.unwrap();
        node.ready().await.unwrap();
        let local = GridClient::new(node.local_session(), ClientOptions::under("odgm").unwrap());
        for (from, to, key) in [(&local, &remote, "r7:pose"), (&remote, &local, "r7:goal")] {
            from.collection("default").unwrap().put(key, value).await.unwrap();
            let copy = to.collection("default").unwrap();
            eventually(key, async || copy.get(key).await.unwrap().is_some_and(|it| it.value == value)).await;
        }
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stops_while_its_replicas_start_closes_all_of_them() {
    let data = tempfile::tempdir().unwrap();
    let mut config = Configuration::default();
    config.node.data_dir = data.path().to_owned();
    config.zenoh.listen = vec!["tcp/127.0.0.1:0".to_owned()];
    config.cluster.listen = config.zenoh.listen.clone();
    config.http.listen = "127.0.0.1:0".to_owned();
    config.collections[0].partitions = 32;
    let node = Node::start_with(config).await.unwrap();
    let replicas = || std::fs::read_dir(data.path().join("shards")).unwrap().count();
    eventually("a partition starts", async || replicas() > 1).await;
    let restart = node.prepare_restart();
    node.stop().await;
    restart.released().await.unwrap();
    let node = Node::start_again(restart).await.unwrap();
    node.ready().await.unwrap();
    node.stop().await;
}
