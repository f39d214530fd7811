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
