//! A cluster and a copy of its data directories on the same client network: the original serves, the copy
//! does not.

use std::path::Path;
use std::process::Command;

use odgm_harness::{Cluster, Node, Setup, until};
use odgm_transport::tcp_proxy::TcpProxy;

/// Returns a stopped cluster with the object `a`, and a copy of it with separate ports.
fn original_and_copy(nodes: usize) -> (Cluster, Cluster) {
    let settings = vec!["storage.log.segment_bytes=1MiB".to_owned()];
    let setup = Setup { nodes, partitions: 1, settings, ..Setup::default() };
    let (mut original, copy) = (Cluster::start(&setup), Cluster::prepare(&setup));
    original[0].done(&["put", "default/a", "1"]);
    for (from, to) in original.iter_mut().zip(copy.iter()) {
        from.kill();
        copy_directory(from.data_dir(), to.data_dir());
    }
    (original, copy)
}

fn copy_directory(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

fn connect(node: &mut Node, endpoints: &[String]) {
    node.set(&format!("zenoh.connect=[{}]", endpoints.join(", ")));
}

/// Asserts that the copy rejects commands and that none of them reaches the original.
fn assert_apart(original: &mut Cluster, copy: &Cluster) {
    for node in copy.iter() {
        until("the copy leaves the network", || {
            node.fetch("/readyz?verbose").contains("once on a copy of its data")
        });
        assert!(node.refused(&["delete", "default/a"]).contains("FORBIDDEN"));
    }
    for node in original.iter_mut() {
        node.await_ready();
        assert_eq!(node.done(&["get", "default/a"]), "1");
    }
}

#[test]
fn the_copy_of_a_single_node_yields_under_any_name_and_in_either_start_order() {
    let (mut original, mut copy) = original_and_copy(1);
    connect(&mut copy[0], &original.endpoints());
    original.restart();
    copy[0].launch();
    assert_apart(&mut original, &copy);

    original.kill_all();
    copy.kill_all();
    copy[0].set("node.name=staging");
    copy[0].set("cluster.bootstrap=staging");
    copy.restart();
    until("the copy is clearly older", || {
        copy[0].status().unwrap()["node"]["uptime_ms"].as_u64() >= Some(3_000)
    });
    original[0].launch();
    assert_apart(&mut original, &copy);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_copy_of_a_cluster_yields_when_their_networks_are_joined() {
    let (mut original, mut copy) = original_and_copy(3);
    let bridge = TcpProxy::to(original[1].endpoint());
    bridge.there().close();
    let endpoints = [copy[0].endpoint(), copy[1].endpoint(), bridge.endpoint()].map(str::to_owned);
    connect(&mut copy[2], &endpoints);
    copy.restart();
    original.restart();
    assert_eq!(copy[0].done(&["put", "default/a", "2"]), "revision 2");
    bridge.there().restore();
    assert_apart(&mut original, &copy);
}

/// The copy logs in to the original, which does not connect back.
#[test]
fn a_copy_with_access_control_yields_to_the_original() {
    let (mut original, mut copy) = original_and_copy(1);
    let secret = original.dir().join("secret");
    std::fs::write(&secret, "sixteen bytes and more").unwrap();
    connect(&mut copy[0], &original.endpoints());
    for node in [&mut original[0], &mut copy[0]] {
        node.set(&format!("cluster.secret_file={}", secret.display()));
        node.set("access={users: {alice: {password: password of alice, roles: [admin]}}}");
    }
    original.restart();
    copy[0].launch();
    until("the copy leaves the network", || {
        copy[0].fetch("/readyz?verbose").contains("once on a copy of its data")
    });
    assert!(original[0].is_ready());
}
