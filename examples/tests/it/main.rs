//! Checks that each example behaves as described.

use std::time::Duration;

use odgm::node::Node;
use odgm_transport::held_port::HeldPort;

#[path = "../../embedded.rs"]
mod embedded;
#[path = "../../replication_kinds.rs"]
mod replication_kinds;
#[path = "../../three_nodes.rs"]
mod three_nodes;

/// Reserves ports so that no other process takes them while a node restarts.
fn held_ports<const N: usize>() -> [HeldPort; N] {
    std::array::from_fn(|_| HeldPort::any())
}

fn numbers<const N: usize>(ports: &[HeldPort; N]) -> [u16; N] {
    std::array::from_fn(|n| ports[n].number())
}

const DEADLINE: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_embedded_node_keeps_acknowledged_writes_across_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let (ports, mut out) = (held_ports(), Vec::new());
    let config = embedded::config(data.path(), numbers(&ports));
    let endpoint = &config.zenoh.listen[0];
    for is_first in [true, false] {
        let node = Node::start(config.clone()).await.unwrap();
        tokio::time::timeout(DEADLINE, node.ready()).await.unwrap().unwrap();
        match is_first {
            true => embedded::write(endpoint, &mut out).await.unwrap(),
            false => embedded::read(endpoint, &mut out).await.unwrap(),
        }
        node.stop().await;
    }
    let expected = "put alice, version 2\n\
                    put alice on an old revision: CONFLICT\n\
                    visits: 5\n\
                    visits: 5\n\
                    after a restart, alice: hello again\n";
    assert_eq!(String::from_utf8(out).unwrap(), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn two_of_three_nodes_keep_serving_when_one_stops() {
    let data = tempfile::tempdir().unwrap();
    let (ports, mut out) = (held_ports(), Vec::new());
    let [a, b, c, d, e, f] = numbers(&ports);
    let run = three_nodes::run(data.path(), [[a, b], [c, d], [e, f]], &mut out);
    tokio::time::timeout(DEADLINE, run).await.unwrap().unwrap();
    let expected = "three nodes serve\n\
                    odgm-2 reads: through odgm-0\n\
                    odgm-2 reads: without odgm-0\n\
                    odgm-2 saw alice change to: without odgm-0\n";
    assert_eq!(String::from_utf8(out).unwrap(), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_replication_kind_accepts_the_same_keys() {
    let data = tempfile::tempdir().unwrap();
    let (ports, mut out) = (held_ports(), Vec::new());
    let [a, b, c, d, e, f] = numbers(&ports);
    let run = replication_kinds::run(data.path(), [[a, b], [c, d], [e, f]], &mut out);
    tokio::time::timeout(DEADLINE, run).await.unwrap().unwrap();
    let expected = "raft: alice is \"hello\", version 1\n\
                    raft: put if absent: EXISTS, increment: done\n\
                    mst: alice is \"hello\", version 0\n\
                    mst: put if absent: UNSUPPORTED, increment: UNSUPPORTED\n\
                    eventual: alice is \"hello\", version 0\n\
                    eventual: put if absent: UNSUPPORTED, increment: UNSUPPORTED\n\
                    none: alice is \"hello\", version 0\n\
                    none: put if absent: EXISTS, increment: done\n";
    assert_eq!(String::from_utf8(out).unwrap(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_skips_a_dead_endpoint_and_its_collections_move_into_tasks() {
    let (data, ports) = (tempfile::tempdir().unwrap(), held_ports());
    let [clients, cluster, dead] = numbers(&ports);
    let node = Node::start(embedded::config(data.path(), [clients, cluster])).await.unwrap();
    tokio::time::timeout(DEADLINE, node.ready()).await.unwrap().unwrap();
    let grid = odgm::GridClient::connect(&format!("127.0.0.1:{dead}, 127.0.0.1:{clients}")).await.unwrap();
    let tasks = [grid.clone(), grid.clone(), grid.clone()].map(|grid| {
        let counters = grid.collection("default").unwrap();
        tokio::spawn(async move { counters.increment("visits", 1).await })
    });
    for task in tasks {
        task.await.unwrap().unwrap();
    }
    assert_eq!(grid.collection("default").unwrap().get("visits").await.unwrap().unwrap().value, "3");
    grid.session().close().unwrap();
    node.stop().await;
}
