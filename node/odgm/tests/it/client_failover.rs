//! A client with several endpoints leaves a node that cannot serve it, and no other node.

use std::time::Duration;

use odgm_harness::{Cluster, DEADLINE, Node, Plane, Setup, Wires, eventually, odgm, stderr};
use odgm_shard_client::{ClientOptions, Collection, GridClient};
use odgm_transport::login::Login;
use odgm_transport::options::SessionOptions;
use odgm_transport::tcp_proxy::TcpProxy;

const TTL: Duration = Duration::from_secs(30);

/// No attempt times out, so only a move can end a wait.
async fn connect(endpoints: &[String], login: &Login) -> (GridClient, Collection<'static>) {
    let session =
        SessionOptions { connect_timeout: Some(DEADLINE), ..SessionOptions::client(endpoints.to_vec()) };
    let options = ClientOptions { deadline: DEADLINE, attempt: DEADLINE, ..ClientOptions::default() };
    let client = GridClient::open(&session.login(login), options).await.unwrap();
    let things = client.collection("default").unwrap();
    things.get("n").await.unwrap();
    (client, things)
}

/// Starts the nodes. Returns a follower, and the endpoints with that follower's first.
fn start(cluster: &mut Cluster) -> (usize, Vec<String>) {
    // With this lease, zenoh itself never leaves a silent node during the test.
    cluster.iter_mut().for_each(|node| node.set("zenoh.config.transport.link.tx.lease=600000"));
    cluster.restart();
    let (follower, mut endpoints) = ((cluster.await_serving("default") + 1) % 3, cluster.endpoints());
    endpoints.rotate_left(follower);
    (follower, endpoints)
}

/// Each kind of request has its own client, which must notice the fault by itself.
async fn every_request_survives(endpoints: &[String], login: &Login, fault: impl FnOnce()) {
    let mut clients = Vec::new();
    for _ in 0..7 {
        clients.push(connect(endpoints, login).await);
    }
    let [writer, uploader, lister, watcher, holder, waiter, worker] =
        std::array::from_fn(|at| clients[at].1.clone());
    let (mut resumed, mut plain) =
        (watcher.watch_from_now("n").await.unwrap(), watcher.watch("live").unwrap());
    let lock = holder.lock("dock", TTL).await.unwrap();
    let waiting = tokio::spawn(waiter.lock("dock", TTL).into_future());
    fault();
    let requests = async {
        // A value of this size is sent from another thread.
        let upload = tokio::spawn(uploader.put("large", vec![7; 300_000]).into_future());
        let mut list = lister.list("n$*");
        let (counted, listed, released, event, (late, _)) = tokio::join!(
            writer.increment("n", 1).into_future(),
            list.next_page(),
            lock.release(),
            resumed.next(),
            connect(endpoints, login),
        );
        counted.and(listed).and(released).and(upload.await.unwrap()).unwrap();
        assert_eq!(event.unwrap().unwrap().1.found.value, "1");
        assert_eq!(writer.history("n").await.unwrap().len(), 1);
        waiting.await.unwrap().unwrap().release().await.unwrap();
        writer.put("live", "x").await.unwrap();
        assert_eq!(plain.next().await.unwrap().unwrap().found.value, "x");
        assert!(worker.claim(TTL).await.unwrap().is_some());
        clients.iter().map(|(client, _)| client).chain([&late]).for_each(|it| it.session().close().unwrap());
        assert_eq!(plain.next().await, Ok(None));
    };
    tokio::time::timeout(DEADLINE, Box::pin(requests)).await.expect("the clients move");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_leave_a_node_that_is_cut_off() {
    let mut cluster = Cluster::prepare(&Setup { partitions: 1, ..Setup::default() });
    let wires = Wires::between(&mut cluster, &[Plane::Clients, Plane::Cluster]);
    let (follower, endpoints) = start(&mut cluster);
    every_request_survives(&endpoints, &Login::default(), || wires.cut_off(&[follower])).await;
    let listed = odgm(&["--connect", &endpoints.join(","), "--timeout", "40s", "collection", "list"]);
    assert!(listed.status.success(), "{}", stderr(&listed));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_with_a_login_leave_a_frozen_node() {
    let mut cluster = Cluster::prepare(&Setup { partitions: 1, ..Setup::default() });
    let login = cluster.encrypt("tls");
    let (follower, endpoints) = start(&mut cluster);
    every_request_survives(&endpoints, &login, || cluster[follower].freeze()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_value_crosses_a_slow_link_once() {
    const BYTES: u64 = 1_000_000;
    let node = Node::start();
    let link = TcpProxy::slow(node.endpoint(), 400_000);
    let (client, things) = connect(&vec![link.endpoint().to_owned(); 2], &Login::default()).await;
    things.put("large", vec![7; BYTES as usize]).await.unwrap();
    assert!(link.bytes() < BYTES * 11 / 10, "{}", link.bytes());
    link.there().close();
    eventually("the client sees that it is disconnected", async || client.session().connections() == 0).await;
    client.session().close().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_is_renewed_while_a_large_value_occupies_the_link() {
    let node = Node::start();
    let link = TcpProxy::slow(node.endpoint(), 700_000);
    // Nothing overtakes the bytes that the kernel has buffered.
    let (client, things) =
        connect(&[format!("{}#so_sndbuf=32768", link.endpoint())], &Login::default()).await;
    let lock = things.lock("dock", Duration::from_secs(8)).await.unwrap();
    things.put("large", vec![7; 7_000_000]).await.unwrap();
    assert!(lock.is_held());
    client.session().close().unwrap();
}
