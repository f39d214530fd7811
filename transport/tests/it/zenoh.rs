//! Real zenoh sessions on the loopback interface.

use std::sync::Arc;

use odgm_transport::options::{Mode, SessionOptions};
use odgm_transport::relay::Gateway;
use odgm_transport::suite::Mesh;
use odgm_transport::timer::TokioTimer;
use odgm_transport::zenoh::ZenohSession;
use odgm_transport::{Error, Session};

fn any_port() -> Vec<String> {
    vec!["tcp/127.0.0.1:0".into()]
}

async fn open(connect: Vec<String>) -> Arc<ZenohSession> {
    ZenohSession::open(&SessionOptions::cluster(any_port(), connect), "test").await.expect("a session opens")
}

/// Returns a full mesh of three nodes.
async fn mesh() -> Mesh {
    let one = open(Vec::new()).await;
    let two = open(one.locators()).await;
    let three = open([one.locators(), two.locators()].concat()).await;
    let timer = Arc::new(TokioTimer::current().expect("within a test's runtime"));
    Mesh { sessions: [one, two, three], timer }
}

odgm_transport::transport_conformance!(
    [#[tokio::test(flavor = "multi_thread", worker_threads = 2)]],
    super::mesh
);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_port_in_use_is_an_error_at_open() {
    let one = open(Vec::new()).await;
    let error = ZenohSession::open(&SessionOptions::cluster(one.locators(), Vec::new()), "test").await;
    assert!(matches!(error, Err(Error::Session(_))), "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_with_no_reachable_endpoint_fails_within_its_timeout() {
    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let mut options = SessionOptions::client(vec![format!("tcp/{closed}")]);
    options.connect_timeout = Some(std::time::Duration::from_millis(300));
    let opened =
        tokio::time::timeout(std::time::Duration::from_secs(10), ZenohSession::open(&options, "test"));
    assert!(matches!(opened.await.expect("it gives up"), Err(Error::Session(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_tries_its_endpoints_in_order() {
    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    // This port is bound, but does not speak zenoh and never responds.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let node = open(Vec::new()).await;
    let dead = [closed, silent.local_addr().unwrap()].map(|address| format!("tcp/{address}"));
    let options = SessionOptions::client([dead.to_vec(), node.locators()].concat());
    let client = ZenohSession::open(&options, "test").await.expect("the last endpoint answers");
    client.close().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_contain_no_zenoh_source_locations() {
    let one = open(Vec::new()).await;
    let error = ZenohSession::open(&SessionOptions::cluster(one.locators(), Vec::new()), "test").await;
    let error = error.unwrap_err().to_string();
    assert!(!error.contains(".rs"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_opens_before_its_peers_and_finds_them_later() {
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let early = open(vec![format!("tcp/{port}")]).await;
    let token = odgm_transport::KeyExpr::try_from("late/here").unwrap();
    let seen = Arc::new(tokio::sync::Notify::new());
    let notify = seen.clone();
    let _watch = early
        .watch(
            &token,
            Arc::new(move |_, alive| {
                if alive {
                    notify.notify_one()
                }
            }),
        )
        .unwrap();
    let late =
        ZenohSession::open(&SessionOptions::cluster(vec![format!("tcp/{port}")], Vec::new()), "test").await;
    let late = late.unwrap();
    let _token = late.announce(&token).unwrap();
    tokio::time::timeout(std::time::Duration::from_secs(20), seen.notified()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_that_its_own_callback_drops_closes_afterwards() {
    let node = open(Vec::new()).await;
    let client = ZenohSession::open(&SessionOptions::client(node.locators()), "test").await.unwrap();
    let key = odgm_transport::KeyExpr::try_from("last/token").unwrap();
    let (id, owner) = (client.id(), Arc::new(std::sync::Mutex::new(None)));
    let (in_callback, (report, mut reports)) = (owner.clone(), tokio::sync::mpsc::unbounded_channel());
    let drop_session = move |_, _| {
        let (session, began) = (in_callback.lock().unwrap().take(), std::time::Instant::now());
        drop::<Option<Arc<ZenohSession>>>(session);
        _ = report.send(began.elapsed());
    };
    let _subscriber = client.watch(&key, Arc::new(drop_session)).unwrap();
    *owner.lock().unwrap() = Some(client);
    let _token = node.announce(&key).unwrap();
    // A callback that waits for itself is released by zenoh's timeout.
    assert!(reports.recv().await.unwrap() < std::time::Duration::from_secs(10));
    let closed = async {
        while node.is_connected_to(&id) {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(20), closed).await.unwrap();
}

/// A worker blocks while it sends a large message, so the socket must not depend on it.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_client_communicates_while_all_workers_are_blocked() {
    let node = open(Vec::new()).await;
    let client = ZenohSession::open(&SessionOptions::client(node.locators()), "test").await.unwrap();
    let blocking = tokio::spawn(async move {
        let (seen, tokens) = std::sync::mpsc::channel();
        let any = odgm_transport::KeyExpr::try_from("token/*").unwrap();
        let _watch = client.watch(&any, Arc::new(move |_, alive| _ = seen.send(alive))).unwrap();
        for number in 0..10 {
            let token = node.announce(&format!("token/{number}").try_into().unwrap()).unwrap();
            assert_eq!(tokens.recv_timeout(std::time::Duration::from_secs(20)), Ok(true));
            drop(token);
            assert_eq!(tokens.recv_timeout(std::time::Duration::from_secs(20)), Ok(false));
        }
    });
    blocking.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_closes_the_connections_that_a_detached_session_keeps() {
    let mut options = SessionOptions::client(Vec::new());
    (options.mode, options.listen) = (Mode::Peer, any_port());
    let gateway = Gateway::protecting(&options, 1 << 20, true).await.unwrap();
    let node = ZenohSession::open_behind(Some(&gateway), &options, "test").await.unwrap();
    node.attach(&gateway, Default::default());
    let client = SessionOptions::client(gateway.locators().to_vec());
    let _client = ZenohSession::open(&client, "test").await.unwrap();
    let has_connections = async |count: usize| {
        while node.connections() != count {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(20), has_connections(1)).await.unwrap();
    gateway.detach();
    tokio::time::timeout(std::time::Duration::from_secs(20), has_connections(0)).await.unwrap();
}
