//! One process per node: a second process on a data directory, or on a copy of it, is rejected with the
//! reason. Also covers bootstrapping, which creates exactly one cluster regardless of what happens to the
//! nodes meanwhile.
//!
//! `ODGM_BOOTSTRAPS` sets how many times a cluster is bootstrapped (default 1).

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use odgm_harness::{Cluster, Setup, until};
use uuid::Uuid;

use crate::plain_client::{Client, sized};

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

#[test]
fn a_second_process_on_a_data_directory_is_refused_with_the_reason() {
    let mut cluster = Cluster::start(&Setup { nodes: 1, ..Setup::default() });
    let data = cluster[0].data_dir().to_owned();
    let second = cluster.add(0, &data);
    cluster[second].launch();
    assert_eq!(cluster[second].await_end(), Some(1));
    let log = cluster[second].log();
    assert!(log.contains("in use by another process"), "{log}");
    cluster[0].await_ready();
}

#[test]
fn a_process_on_a_copy_of_a_running_nodes_data_is_refused_with_the_reason() {
    let mut cluster = Cluster::start(&Setup::default());
    // The copy is connected to all other nodes; the original is unaware of it.
    cluster[1].terminate();
    let copied = cluster.dir().join("copy");
    copy(cluster[1].data_dir(), &copied);
    let second = cluster.add(1, &copied);
    cluster[1].restart();
    cluster[second].launch();
    assert_eq!(cluster[second].await_end(), Some(1), "{}", cluster[second].log());
    let log = cluster[second].log();
    assert!(log.contains("another process runs as this node"), "{log}");
    assert!(log.contains("is a copy"), "{log}");
    assert!(!log.contains("listening for clients"), "{log}");
    cluster[1].await_ready();
}

/// A cluster that has grown from one node still expects only that node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_that_lost_its_data_forms_no_second_cluster_before_its_peers_connect() {
    let (mut cluster, wires) = crate::cut::start("mst", 3);
    cluster[0].kill();
    std::fs::remove_dir_all(cluster[0].data_dir()).unwrap();
    cluster[0].set("cluster.expected_nodes=1");
    cluster[0].set("collections=[{name: default}]");
    wires.cut_off(&[0]);
    cluster[0].launch();
    let says = |reason| cluster[0].fetch("/readyz?verbose").contains(reason);
    until("it waits for its peers", || says("waiting for the members of an existing cluster"));
    wires.restore();
    until("it waits to be added", || says("already belongs to a cluster"));
}

fn with_secret(dir: &Path) -> Setup {
    let file = dir.join("secret");
    std::fs::write(&file, "sixteen bytes and more").unwrap();
    Setup { settings: vec![format!("cluster.secret_file={}", file.display())], ..Setup::default() }
}

#[test]
fn only_one_of_two_processes_started_concurrently_on_copies_keeps_running() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(&with_secret(dir.path()));
    cluster[1].terminate();
    let copied = cluster.dir().join("copy");
    copy(cluster[1].data_dir(), &copied);
    let second = cluster.add(1, &copied);
    cluster[1].launch();
    cluster[second].launch();
    let mut ended = None;
    until("one of them ends", || {
        let mut end = |node: usize, other: usize| Some((node, cluster[node].ended()?, other));
        ended = end(second, 1).or_else(|| end(1, second));
        ended.is_some()
    });
    let (refused, status, runs) = ended.unwrap();
    assert_eq!(status.code(), Some(1), "{}", cluster[refused].log());
    assert!(cluster[refused].log().contains("is a copy"), "{}", cluster[refused].log());
    cluster[runs].await_ready();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_keeps_running_and_restarts_despite_an_unproven_duplicate_claim() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::prepare(&Setup { nodes: 1, ..with_secret(dir.path()) });
    // This session can reach the cluster port, but does not know the secret.
    let mut config = zenoh::Config::default();
    config.insert_json5("listen/endpoints", "[\"tcp/127.0.0.1:0\"]").unwrap();
    config.insert_json5("scouting/multicast/enabled", "false").unwrap();
    let stranger = zenoh::open(config).await.unwrap();
    let endpoint = stranger.info().locators().await.first().unwrap().to_string();
    cluster[0].set(&format!("cluster.peers=[{endpoint}]"));
    cluster[0].restart();
    let node = cluster[0].status().unwrap()["node"]["id"].as_u64().unwrap();
    let start = format!("@odgm/odgm/start/{node:x}/runs/1");
    let _token = stranger.liveliness().declare_token(&start).await.unwrap();
    let is_told = |cluster: &mut Cluster, times: usize| {
        until("it is told", || {
            assert_eq!(cluster[0].ended(), None, "{}", cluster[0].log());
            cluster[0].log().matches("ignoring an unproven claim").count() >= times
        });
        cluster[0].await_ready();
    };
    is_told(&mut cluster, 1);
    assert_eq!(cluster[0].terminate(), Some(0), "{}", cluster[0].log());
    cluster[0].launch();
    is_told(&mut cluster, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstrapping_creates_one_cluster_even_if_the_bootstrap_node_is_killed_at_random_times() {
    for _ in 0..sized("ODGM_BOOTSTRAPS", 1) {
        let random = Uuid::new_v4().into_bytes();
        let moment = |n: usize| Duration::from_millis(u64::from(random[n]) * 8);
        let mut cluster = Cluster::prepare(&Setup { partitions: 1, ..Setup::default() });
        let first = usize::from(random[0]) % 3;
        for n in 0..3 {
            cluster[(first + n) % 3].launch();
            tokio::time::sleep(moment(n + 1) / 4).await;
        }
        for n in 0..usize::from(random[4] % 3) + 1 {
            tokio::time::sleep(moment(5 + n)).await;
            cluster[0].kill();
            cluster[0].launch();
        }
        (0..3).for_each(|n| cluster[n].await_ready());
        let clusters: BTreeSet<String> =
            (0..3).map(|n| cluster[n].status().unwrap()["cluster"]["id"].to_string()).collect();
        assert_eq!(clusters.len(), 1, "{clusters:?}");
        let client = Client::connect(cluster[first].endpoint()).await;
        client.put("a", "a", "1").await;
        for n in 0..3 {
            let voters = cluster[n].shard("@system").unwrap()["voters"].as_array().unwrap().len();
            assert_eq!(voters, 3);
        }
    }
}
