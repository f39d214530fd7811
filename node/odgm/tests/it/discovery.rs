//! A cluster whose peers are listed once: nodes learn each other's client endpoints over the cluster port.

use odgm::{ClientOptions, GridClient};
use odgm_harness::{Cluster, DEADLINE, Setup};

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
