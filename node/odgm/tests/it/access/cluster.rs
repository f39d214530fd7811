//! Multiple nodes with access control: nodes authenticate each other by their secret, and clients reach all
//! partitions through any node.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::time::{Duration, Instant};

use odgm_harness::{Cluster, DEADLINE, Setup, until};
use odgm_shard_client::{ClientOptions, GridClient};
use odgm_shard_protocol::object::CollectionName;
use odgm_transport::login::Login;
use odgm_transport::options::SessionOptions;
use odgm_transport::zenoh::ZenohSession;

pub(crate) const ACCESS: &str = "access={users: {alice: {password: password of alice, roles: [admin]}}}";

/// Returns a client logged in at the first of these endpoints that responds.
pub(crate) async fn alice(endpoints: Vec<String>) -> GridClient {
    let user = Some(("alice".to_owned(), "password of alice".to_owned()));
    let options = SessionOptions {
        connect_timeout: Some(DEADLINE),
        ..SessionOptions::client(endpoints).login(&Login { user, ..Login::default() })
    };
    let session = ZenohSession::open(&options, "alice").await.unwrap();
    GridClient::new(session, ClientOptions { deadline: DEADLINE, ..ClientOptions::default() })
}

/// Writes and reads every partition through each node, and checks that each node sees the others' events.
async fn reach_everything(endpoints: &[String]) {
    let mut clients = Vec::new();
    for endpoint in endpoints {
        clients.push(alice(vec![endpoint.clone()]).await);
    }
    reach_everything_with(clients).await;
}

pub(crate) async fn reach_everything_with(connected: Vec<GridClient>) {
    let name = CollectionName::parse("default").unwrap();
    let mut clients = Vec::new();
    for client in connected {
        let events = client.watch(&name, "**").unwrap();
        clients.push((client, events, BTreeSet::new()));
    }
    let keys: Vec<String> = (0..12).map(|number| format!("o{number}")).collect();
    for through in 0..clients.len() {
        let value = format!("through {through}");
        clients.iter_mut().for_each(|(_, _, seen)| seen.clear());
        let start = Instant::now();
        // The nodes may not know of a subscription yet when the first events are published.
        while clients.iter().any(|(_, _, seen)| seen.len() < keys.len()) {
            assert!(
                start.elapsed() < DEADLINE,
                "{through}: {:?}",
                clients.iter().map(|one| &one.2).collect::<Vec<_>>()
            );
            for key in &keys {
                clients[through].0.collection("default").unwrap().put(key, value.clone()).await.unwrap();
            }
            for (_, events, seen) in &mut clients {
                while let Ok(event) = tokio::time::timeout(Duration::from_millis(200), events.next()).await {
                    let event = event.unwrap().unwrap();
                    if event.found.value == value {
                        seen.insert(event.key.to_string());
                    }
                }
            }
        }
        for (client, ..) in &clients {
            for key in &keys {
                let found = client.collection("default").unwrap().get(key).await.unwrap().unwrap();
                assert_eq!(found.value, value);
            }
        }
    }
    for (client, events, _) in clients {
        drop(events);
        client.session().close().unwrap();
    }
}

pub(crate) fn secret(dir: &tempfile::TempDir, name: &str) -> String {
    let file = dir.path().join(name);
    std::fs::write(&file, name.repeat(32)).unwrap();
    format!("cluster.secret_file={}", file.display())
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_reach_all_partitions_through_each_node() {
    let dir = tempfile::tempdir().unwrap();
    let bob = dir.path().join("bob");
    std::fs::write(&bob, "password of bob").unwrap();
    let user = format!("access.users.bob={{password_file: {}, roles: [reader]}}", bob.display());
    let settings = vec![ACCESS.to_owned(), user, secret(&dir, "a")];
    let setup = Setup { settings, ..Setup::default() };
    let mut cluster = tokio::task::block_in_place(|| Cluster::start(&setup));
    let endpoints = cluster.endpoints();
    reach_everything(&endpoints).await;
    // All nodes reopen their port at about the same time.
    std::fs::write(&bob, "another password").unwrap();
    tokio::task::block_in_place(|| {
        until("all nodes have seen it", || {
            cluster.iter().all(|node| node.log().contains("clients must reconnect"))
        });
    });
    reach_everything(&endpoints).await;
    tokio::task::block_in_place(|| {
        cluster[1].kill();
        cluster[1].restart();
    });
    reach_everything(&endpoints).await;
    // A node with a different secret is rejected on every port.
    tokio::task::block_in_place(|| {
        cluster[2].kill();
        cluster[2].set(&secret(&dir, "b"));
        cluster[2].launch();
        until("a node with another secret is alone", || {
            cluster[2].fetch("/readyz").starts_with("HTTP/1.1 503")
        });
    });
    reach_everything(&endpoints[..2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_discover_higher_ordinals_through_an_endpoint_pattern() {
    let dir = tempfile::tempdir().unwrap();
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let connect = format!("zenoh.connect=[\"tcp/127.0.1{{ordinal}}.1:{port}\"]");
    let setup = Setup { settings: vec![ACCESS.to_owned(), secret(&dir, "a"), connect], ..Setup::default() };
    let mut cluster = Cluster::prepare(&setup);
    let endpoint = |node: usize| format!("tcp/127.0.1{node}.1:{port}");
    tokio::task::block_in_place(|| {
        for (number, node) in cluster.iter_mut().enumerate() {
            node.set(&format!("zenoh.listen={}", endpoint(number)));
        }
        cluster.restart();
    });
    reach_everything(&(0..3).map(endpoint).collect::<Vec<_>>()).await;
}
