//! Two zenoh sessions that dial each other over connections that break at one end only.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use odgm_transport::held_port::HeldPort;
use odgm_transport::options::SessionOptions;
use odgm_transport::session::{Call, Declaration, Query, Sample};
use odgm_transport::tcp_proxy::TcpProxy;
use odgm_transport::zenoh::ZenohSession;
use odgm_transport::{KeyExpr, Session};
use serde_json::json;
use zenoh::sample::SampleKind;

/// Only a test that fails waits this long.
const DEADLINE: Duration = Duration::from_secs(30);

async fn until(what: &str, state: impl Fn() -> bool) {
    let reached = async {
        while !state() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(DEADLINE, reached)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting until {what}"));
}

/// Opens a peer that dials through a proxy and has no other means of discovery. Its long lease keeps a silent
/// link open.
async fn peer(port: &HeldPort, connect: &TcpProxy) -> Arc<ZenohSession> {
    let mut options =
        SessionOptions::cluster(vec![port.endpoint().to_owned()], vec![connect.endpoint().to_owned()]);
    for (key, value) in [
        ("scouting", json!({"gossip": {"enabled": false}})),
        ("transport", json!({"link": {"tx": {"lease": 20_000}}})),
    ] {
        options.config.insert(key.to_owned(), value);
    }
    ZenohSession::open(&options, "test").await.expect("a session opens")
}

fn key(name: &str) -> KeyExpr<'static> {
    KeyExpr::try_from(format!("links/{name}")).expect("a key")
}

/// Declares a queryable that replies with its own name.
fn serve(session: &ZenohSession, name: &'static str) -> Box<dyn Declaration> {
    let handler = move |query: Query| {
        query.respond(Ok(Sample {
            key: key(name),
            payload: Some(name.into()),
            encoding: String::new(),
            attachment: None,
            timestamp: None,
        }));
    };
    session.serve(&key(name), true, Arc::new(handler)).expect("it is served")
}

/// Sends a query and returns the name of the queryable that replies.
async fn ask(session: &ZenohSession, name: &str) -> Option<String> {
    let mut replies = session.call(Call::new(key(name), Duration::from_millis(500))).expect("it is asked");
    let payload = replies.next().await?.expect("no error").payload.expect("a value");
    Some(String::from_utf8_lossy(&payload).into_owned())
}

/// Queries until the expected queryable replies. A reply from any other fails the test.
async fn answers(session: &ZenohSession, name: &str) {
    let asking = async {
        loop {
            match ask(session, name).await {
                Some(answer) => {
                    assert_eq!(answer, name);
                    return;
                }
                None => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    tokio::time::timeout(DEADLINE, asking).await.unwrap_or_else(|_| panic!("{name}: no answer"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reconnecting_peer_sees_no_stale_ids() {
    let (port_one, port_two) = (HeldPort::any(), HeldPort::any());
    let forth = TcpProxy::to(port_two.endpoint());
    let back = TcpProxy::to(port_one.endpoint());
    back.there().close();
    let two = peer(&port_two, &back).await;
    let one = peer(&port_one, &forth).await;

    // These declarations get the first ids.
    let mut served = Vec::new();
    for name in ["a", "b", "c", "d"] {
        served.push(serve(&two, name));
        answers(&one, name).await;
    }
    // The next transport will number the remaining declarations from the start.
    drop(served.drain(..2));
    tokio::time::sleep(Duration::from_secs(2)).await;

    let _one = serve(&one, "one");
    // Query continuously over any available route. A missing reply is acceptable, but a wrong reply is a
    // failure.
    let asking: Vec<_> = ["c", "d"]
        .repeat(8)
        .into_iter()
        .map(|name| {
            let one = one.clone();
            tokio::spawn(async move {
                loop {
                    if let Some(answer) = ask(&one, name).await {
                        assert_eq!(answer, name);
                    }
                }
            })
        })
        .collect();
    forth.there().half_close();
    back.there().restore();
    // This must use the new connection, because no other exists.
    answers(&two, "one").await;
    forth.there().restore();
    for task in asking {
        task.abort();
        assert!(task.await.is_err_and(|ended| ended.is_cancelled()), "a wrong one answered");
    }
    for _ in 0..20 {
        answers(&one, "c").await;
        answers(&one, "d").await;
    }
    forth.there().close();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_one_of_two_mutually_dialing_peers_keeps_dialing() {
    let (port_one, port_two) = (HeldPort::any(), HeldPort::any());
    let forth = TcpProxy::to(port_two.endpoint());
    let back = TcpProxy::to(port_one.endpoint());
    let (one, two) = tokio::join!(peer(&port_one, &forth), peer(&port_two, &back));
    let _two = serve(&two, "two");
    for _ in 0..3 {
        answers(&one, "two").await;
        // Each side has time to see who dialed, and to add a link.
        tokio::time::sleep(Duration::from_millis(500)).await;
        one.reconnect(&two.id()).await;
    }
    answers(&one, "two").await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(one.zenoh().info().links().await.count(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_is_dialed_again_however_soon_its_connection_closes() {
    let (port_one, port_two) = (HeldPort::any(), HeldPort::any());
    let two = session("b0", &port_two, None).await;
    let (_two, opened) = (serve(&two, "two"), two.zenoh().info().transport_events_listener().await.unwrap());
    let one = session("a0", &port_one, Some(&port_two)).await;
    for _ in 0..6 {
        while tokio::time::timeout(DEADLINE, opened.recv_async()).await.unwrap().unwrap().kind()
            != SampleKind::Put
        {}
        until("it is connected", || two.is_connected_to("a0")).await;
        two.reconnect("a0").await;
    }
    answers(&one, "two").await;
}

/// Opens a node session that listens on its own endpoint and optionally dials another.
async fn session(id: &str, listen: &HeldPort, connect: Option<&HeldPort>) -> Arc<ZenohSession> {
    let connect = connect.map(|port| port.endpoint().to_owned());
    let listen = vec![listen.endpoint().to_owned()];
    let mut options = SessionOptions::cluster(listen, connect.into_iter().collect());
    options.config.insert("id".to_owned(), id.into());
    options.config.insert("scouting".to_owned(), json!({"gossip": {"enabled": false}}));
    ZenohSession::open(&options, "test").await.expect("a session opens")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_at_a_removed_endpoint_is_not_dialed() {
    let (own, removed) = (HeldPort::any(), HeldPort::any());
    let node = session("a0", &own, None).await;
    let _served = serve(&node, "node");
    let wire = TcpProxy::to(removed.endpoint());
    wire.there().close();
    node.dial(wire.endpoint().to_owned()).await;
    assert_eq!(node.redialed(), [wire.endpoint()]);
    node.stop_dialing(wire.endpoint()).await;
    assert!(node.redialed().is_empty());

    let stranger = session("b0", &removed, None).await;
    let events = stranger.zenoh().info().transport_events_listener().await.expect("a listener");
    wire.there().restore();
    assert!(tokio::time::timeout(Duration::from_secs(1), events.recv_async()).await.is_err());
    assert_eq!(ask(&stranger, "node").await, None);

    node.dial(wire.endpoint().to_owned()).await;
    answers(&stranger, "node").await;
}

/// A restarted node may have a different endpoint list, while its peers still rely on it to dial.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_stops_dialing_is_dialed() {
    let (port_one, port_two) = (HeldPort::any(), HeldPort::any());
    let (lower, higher) =
        tokio::join!(session("a0", &port_one, Some(&port_two)), session("b0", &port_two, Some(&port_one)));
    let _lower = serve(&lower, "lower");
    answers(&higher, "lower").await;

    higher.close().expect("it closes");
    let higher = session("b0", &port_two, None).await;
    answers(&higher, "lower").await;
    // The peer is dialed again after any later loss.
    higher.close().expect("it closes");
    let higher = session("b0", &port_two, None).await;
    answers(&higher, "lower").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_peer_that_dials_is_not_dialed() {
    let (port_one, port_two) = (HeldPort::any(), HeldPort::any());
    let (lower, higher) =
        tokio::join!(session("a0", &port_one, Some(&port_two)), session("b0", &port_two, Some(&port_one)));
    let _lower = serve(&lower, "lower");
    answers(&higher, "lower").await;
    higher.close().expect("it closes");
    let higher = session("b1", &port_two, Some(&port_one)).await;
    answers(&higher, "lower").await;
    let seen = Arc::new(Mutex::new(Vec::new()));
    let sink = seen.clone();
    let note = move |_, alive| sink.lock().expect("no holder panics").push(alive);
    let _watch = lower.watch(&key("alive"), Arc::new(note)).expect("it is watched");
    let _alive = higher.announce(&key("alive")).expect("it is announced");
    until("the token is seen", || !seen.lock().expect("no holder panics").is_empty()).await;
    // Wait longer than any delay between attempts. A second link would close the connection.
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!(*seen.lock().expect("no holder panics"), [true]);
}

/// Nodes that discovered each other by gossip do not have each other in their endpoint lists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_discovered_by_gossip_reconnect_after_a_network_cut() {
    let (nodes, seed) = (HeldPort::any(), HeldPort::any());
    let ports = [HeldPort::any(), HeldPort::any()];
    let wire = TcpProxy::to(nodes.endpoint());
    let one = session("a0", &nodes, None).await;
    let mut options =
        SessionOptions::cluster(vec!["tcp/127.0.0.1:0".into()], vec![wire.endpoint().to_owned()]);
    options.config.insert("id".to_owned(), "b0".into());
    let two = ZenohSession::open(&options, "test").await.expect("a session opens");

    let clients = async |id: &str, listen: &HeldPort, connect: Option<&HeldPort>| {
        let mut options = SessionOptions {
            listen: vec![listen.endpoint().to_owned()],
            connect: connect.map(|port| port.endpoint().to_owned()).into_iter().collect(),
            ..SessionOptions::default()
        };
        options.config.insert("id".to_owned(), id.into());
        ZenohSession::open(&options, "test").await.expect("a session opens")
    };
    let _seed = clients("c0", &seed, None).await;
    let clients_one = clients(&one.follower_id(), &ports[0], Some(&seed)).await;
    let clients_two = clients(&two.follower_id(), &ports[1], Some(&seed)).await;
    one.lead(&clients_one);
    two.lead(&clients_two);
    let _one = serve(&clients_one, "one");
    answers(&clients_two, "one").await;
    // A newly established transport would survive a short cut.
    tokio::time::sleep(Duration::from_secs(2)).await;

    wire.there().half_close();
    while ask(&clients_two, "one").await.is_some() {}
    wire.there().close();
    wire.there().restore();
    answers(&clients_two, "one").await;
}

/// Each node has two sessions, and a peer lost by the first is also dropped by the second. The exception is a
/// peer that returns immediately, as a node does after its connections were cut: an old link could join a
/// transport that is closed and reopened in quick succession.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_follower_connection_survives_a_brief_loss_of_the_leading_one() {
    let (nodes, clients, other) = (HeldPort::any(), HeldPort::any(), HeldPort::any());
    let peer_port = HeldPort::any();
    let own = session("a0", &nodes, None).await;
    let own_clients = session(&own.follower_id(), &clients, None).await;
    own.lead(&own_clients);
    let peer = session("b0", &other, Some(&nodes)).await;

    let seen = Arc::new(Mutex::new(Vec::new()));
    let sink = seen.clone();
    let note = move |_, alive| sink.lock().expect("no holder panics").push(alive);
    let _watch = own_clients.watch(&key("alive"), Arc::new(note)).expect("it is watched");
    let peer_clients = session(&peer.follower_id(), &peer_port, Some(&clients)).await;
    let _alive = peer_clients.announce(&key("alive")).expect("it is announced");

    peer.close().expect("it closes");
    let peer = session("b0", &other, Some(&nodes)).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    until("the token is seen", || !seen.lock().expect("no holder panics").is_empty()).await;
    assert_eq!(*seen.lock().expect("no holder panics"), [true]);

    peer.close().expect("it closes");
    let is_gone = || seen.lock().expect("no holder panics").contains(&false);
    until("the second session has lost the peer too", is_gone).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_exchanges_nothing_with_a_new_peer_while_its_leader_holds_peers() {
    let (nodes, clients, other) = (HeldPort::any(), HeldPort::any(), HeldPort::any());
    let own = session("a0", &nodes, None).await;
    let own_clients = session(&own.follower_id(), &clients, None).await;
    own.lead(&own_clients);
    let until = std::time::Instant::now() + Duration::from_secs(2);
    let holds = move || std::time::Instant::now() < until;
    own.hold_peers_while(holds);
    let leader = own.clone();
    tokio::spawn(async move {
        // The first check finds that the condition still holds.
        for at in [until - Duration::from_secs(1), until] {
            tokio::time::sleep_until(at.into()).await;
            leader.check_held_peers();
        }
    });

    let (sender, received) = std::sync::mpsc::channel();
    let note = move |query: Query| _ = sender.send(query.key);
    let _stale = own_clients.serve(&key("stale"), true, Arc::new(note)).expect("it is served");
    let _own = serve(&own_clients, "own");

    let options =
        SessionOptions::cluster(vec![other.endpoint().to_owned()], vec![clients.endpoint().to_owned()]);
    let peer = ZenohSession::open(&options.without_waiting(), "test").await.expect("a session opens");
    let _peer = serve(&peer, "peer");
    while holds() {
        let _replies = peer.call(Call::new(key("stale"), DEADLINE)).expect("it is asked");
        assert!(ask(&own_clients, "peer").await.is_none() || !holds());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    answers(&own_clients, "peer").await;
    answers(&peer, "own").await;
    // Only the last query can have been sent after the release.
    assert!(received.try_iter().count() <= 1);
}
