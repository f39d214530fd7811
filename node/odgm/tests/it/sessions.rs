//! More clients than the open file limit of a node allows.

use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use odgm_harness::{Cluster, DEADLINE, Setup, collection, key, program};
use odgm_shard_client::{ClientOptions, GridClient, Put};
use odgm_transport::Session;
use odgm_transport::options::SessionOptions;
use odgm_transport::zenoh::ZenohSession;

/// Number of sessions that a node accepts with a limit of 1,024 open files.
const TAKEN: usize = 256;

/// Writes a script that starts the node with a low open file limit. The soft limit is a quarter of the hard
/// limit.
fn bounded(dir: &std::path::Path) -> std::path::PathBuf {
    let script = dir.join("few-files");
    let text =
        format!("#!/bin/sh\nulimit -Sn 256 && ulimit -Hn 1024 && exec '{}' \"$@\"\n", program().display());
    std::fs::write(&script, text).unwrap();
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    script
}

async fn connect(endpoint: &str, timeout: Duration) -> Option<Arc<ZenohSession>> {
    let options = SessionOptions {
        connect_timeout: Some(timeout),
        ..SessionOptions::client(vec![endpoint.to_owned()])
    };
    ZenohSession::open(&options, "client").await.ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn node_rejects_clients_beyond_its_file_limit_and_serves_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let setup = Setup { nodes: 1, program: Some(bounded(dir.path())), ..Setup::default() };
    let mut cluster = tokio::task::block_in_place(|| Cluster::start(&setup));
    let endpoint = cluster[0].endpoint();
    let clients = futures_util::stream::iter(0..TAKEN).map(|_| connect(endpoint, DEADLINE));
    let clients: Vec<_> = clients.buffer_unordered(16).filter_map(std::future::ready).collect().await;
    assert_eq!(clients.len(), TAKEN);
    assert!(connect(endpoint, Duration::from_secs(2)).await.is_none(), "one more is refused");

    let grid = GridClient::new(clients[TAKEN - 1].clone(), ClientOptions::default());
    grid.put(&collection("default"), &key("a"), Put::value(vec![1; 1 << 20]), None).await.unwrap();
    assert!(tokio::task::block_in_place(|| cluster[0].is_ready()));
    assert!(cluster[0].ended().is_none());
    let log = cluster[0].log();
    assert!(log.contains("sessions=256") && log.contains("files=1024"), "{log}");
    for client in clients {
        tokio::task::spawn_blocking(move || client.close()).await.unwrap().unwrap();
    }
}

#[test]
fn single_node_on_the_network_warns_instead_of_giving_up_sessions_for_the_relay() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster =
        Cluster::prepare(&Setup { nodes: 1, program: Some(bounded(dir.path())), ..Setup::default() });
    let everywhere = cluster[0].endpoint().replace("127.0.0.1", "0.0.0.0");
    cluster[0].set(&format!("zenoh.listen=[{everywhere}]"));
    cluster.restart();
    let log = cluster[0].log();
    assert!(log.contains("sessions=256") && log.contains("it would lower the session limit"), "{log}");
}
