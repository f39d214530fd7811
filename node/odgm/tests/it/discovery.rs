//! A cluster whose peers are listed once: nodes learn each other's client endpoints over the cluster port.

use odgm::{ClientOptions, GridClient};
use odgm_harness::{Authority, Cluster, DEADLINE, Setup, odgm};

use crate::access::cluster::{ACCESS, alice, reach_everything_with, secret};

async fn serves_through_every_node(mut settings: Vec<String>, connect: impl AsyncFn(String) -> GridClient) {
    settings.push("zenoh.connect=[]".to_owned());
    let mut cluster = tokio::task::block_in_place(|| Cluster::start(&Setup { settings, ..Setup::default() }));
    // The other nodes must learn the new port, or this node does not become ready.
    let moved = odgm_transport::held_port::HeldPort::any();
    tokio::task::block_in_place(|| {
        cluster[2].kill();
        cluster[2].set(&format!("zenoh.listen={}", moved.endpoint()));
        cluster[2].restart();
    });
    let mut clients = Vec::new();
    for endpoint in [cluster[0].endpoint(), cluster[1].endpoint(), moved.endpoint()] {
        clients.push(connect(endpoint.to_owned()).await);
    }
    reach_everything_with(clients).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_without_a_list_of_client_endpoints_serve_all_partitions() {
    serves_through_every_node(Vec::new(), async |endpoint| {
        let session = GridClient::connect(&endpoint).await.unwrap().session().clone();
        GridClient::new(session, ClientOptions { deadline: DEADLINE, ..ClientOptions::default() })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_with_access_control_need_no_list_either() {
    let dir = tempfile::tempdir().unwrap();
    serves_through_every_node(vec![ACCESS.to_owned(), secret(&dir, "a")], async |endpoint| {
        alice(vec![endpoint]).await
    })
    .await;
}

#[test]
fn nodes_that_learn_tls_endpoints_terminate_tls_themselves() {
    let settings = vec!["zenoh.connect=[]".to_owned()];
    let mut cluster = Cluster::prepare(&Setup { settings, ..Setup::default() });
    let dir = cluster.dir().to_owned();
    Authority::create(&dir, "ca").sign("node");
    for node in cluster.iter_mut() {
        node.listen_by("tls");
        for (key, name) in [
            ("root_ca_certificate", "ca.pem"),
            ("listen_certificate", "node.pem"),
            ("listen_private_key", "node.key"),
        ] {
            node.set(&format!("zenoh.config.transport.link.tls.{key}={}", dir.join(name).display()));
        }
    }
    cluster.restart();
    let authority = dir.join("ca.pem").display().to_string();
    for node in cluster.iter() {
        for object in 0..8 {
            let key = format!("default/o{object}");
            let output = odgm(&["put", &key, "x", "--connect", node.endpoint(), "--cacert", &authority]);
            assert!(output.status.success(), "{output:?}");
        }
        assert!(!node.log().contains("zenoh issue 2557"), "{}", node.log());
    }
}
