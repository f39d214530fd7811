//! Links between nodes over the slowest connection that is served: 10 Mbit/s.
//!
//! Tests that measure a delay run on a simulated network with a paused clock, so they do not depend on the machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use odgm_transport::Session;
use odgm_transport::held_port::HeldPort;
use odgm_transport::link::{Class, Flow, LEAST_RATE, LinkOptions, Links, PeerId};
use odgm_transport::options::SessionOptions;
use odgm_transport::sim::{Faults, SimNetwork};
use odgm_transport::tcp_proxy::TcpProxy;
use odgm_transport::timer::{Timer, TokioTimer};
use odgm_transport::zenoh::ZenohSession;

/// Nothing here takes so long, on any machine.
const DEADLINE: Duration = Duration::from_secs(120);

const SECOND: Duration = Duration::from_secs(1);

fn links(session: Arc<dyn Session>, timer: &Arc<TokioTimer>, node: u64) -> Arc<Links> {
    let links = Links::open(
        session,
        timer.clone(),
        LinkOptions::new("test", PeerId(node), format!("node-{node}"), 1_000 + node),
    )
    .expect("links open");
    // Answers with as much as it got.
    links.serve(Arc::new(|incoming| {
        if let Some(reply) = incoming.reply {
            reply.send(incoming.payload);
        }
    }));
    links
}

async fn meet(one: &Links, other: &Links) {
    for (from, to) in [(one, other), (other, one)] {
        let mut peers = from.watch();
        let there = peers.wait_for(|peers| peers.contains_key(&to.me()));
        tokio::time::timeout(DEADLINE, there).await.expect("they meet").expect("links are open");
    }
}

async fn ask(links: &Links, flow: Flow, bytes: usize, timeout: Duration) {
    let payload = Bytes::from(vec![7; bytes]);
    let answer = links.request(PeerId(2), flow, payload.clone(), timeout).await;
    assert_eq!(answer.map(|answer| answer == payload), Ok(true), "{flow:?}");
}

/// Sends small requests while the large ones are in flight, and returns their count. `observe` receives the
/// latency of each request.
async fn ask_beside(
    links: &Links,
    flow: Flow,
    timer: &TokioTimer,
    large: impl Future<Output = ()>,
    mut observe: impl FnMut(Duration),
) -> u32 {
    let count = AtomicU32::new(0);
    let small = async {
        loop {
            let start = timer.now();
            ask(links, flow, 100, DEADLINE).await;
            observe(timer.now() - start);
            count.fetch_add(1, Ordering::Relaxed);
            timer.sleep(Duration::from_millis(20)).await;
        }
    };
    match select(std::pin::pin!(large), std::pin::pin!(small)).await {
        Either::Left(((), _)) => count.load(Ordering::Relaxed),
        Either::Right(_) => unreachable!("it asks for ever"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeats_and_small_messages_pass_large_ones_on_a_slow_connection() {
    let ports = [HeldPort::any(), HeldPort::any()];
    let slow = [&ports[1], &ports[0]].map(|port| TcpProxy::slow(port.endpoint(), LEAST_RATE));
    let open = async |node: usize| {
        let (own, other) = (ports[node].endpoint().to_owned(), slow[node].endpoint().to_owned());
        let mut options = SessionOptions::cluster(vec![own], vec![other]);
        // A pause of the test process must not end the connection.
        options.set("transport/link/tx/lease", serde_json::json!(DEADLINE.as_secs() * 1_000));
        ZenohSession::open(&options, "test").await.expect("a session opens")
    };
    let sessions = (open(0).await, open(1).await);
    let timer = Arc::new(TokioTimer::current().expect("within a test's runtime"));
    let (one, two) = (links(sessions.0.clone(), &timer, 1), links(sessions.1.clone(), &timer, 2));
    meet(&one, &two).await;
    for small in [Class::Control.into(), Class::Log.flow(1)] {
        let large = || async {
            let log = ask(&one, Class::Log.flow(2), 2 << 20, DEADLINE);
            futures_util::future::join(log, ask(&one, Class::Bulk.flow(2), 1 << 20, DEADLINE)).await;
        };
        // A busy machine can spoil a round. If small messages waited for large ones, no round would have this many.
        let passed = async { while ask_beside(&one, small, &timer, large(), |_| {}).await <= 5 {} };
        let passed = tokio::time::timeout(DEADLINE, passed).await;
        assert!(passed.is_ok(), "{small:?}: small messages did not pass two large ones");
    }
    one.close();
    two.close();
    sessions.0.close().expect("it closes");
    sessions.1.close().expect("it closes");
}

/// Their way takes more than a minute: the time of a request is for the peer alone.
#[tokio::test(start_paused = true)]
async fn the_largest_message_delays_no_heartbeat_beyond_its_interval() {
    let timer = Arc::new(TokioTimer::current().expect("within a runtime"));
    let network = SimNetwork::new(7, timer.clone());
    network.set_faults(Faults { rate: Some(LEAST_RATE), ..Faults::default() });
    let (one, two) = (links(network.session("one"), &timer, 1), links(network.session("two"), &timer, 2));
    meet(&one, &two).await;
    let mut longest = Duration::ZERO;
    let large = async {
        let all = [Class::Log.flow(2), Class::Log.flow(3), Class::Bulk.flow(2)];
        futures_util::future::join_all(all.map(|flow| ask(&one, flow, 30 << 20, SECOND))).await;
    };
    let count =
        ask_beside(&one, Class::Control.into(), &timer, large, |took| longest = longest.max(took)).await;
    assert!(count > 1_000 && longest < Duration::from_millis(100), "{count} heartbeats, {longest:?}");
}

/// Else a large log entry would be sent again and again, each time a little too late.
#[tokio::test(start_paused = true)]
async fn a_peer_has_its_whole_time_however_long_the_request_was_on_its_way() {
    let timer = Arc::new(TokioTimer::current().expect("within a runtime"));
    let network = SimNetwork::new(7, timer.clone());
    network.set_faults(Faults { rate: Some(LEAST_RATE), ..Faults::default() });
    let open = |node: u64| {
        let options = LinkOptions::new("test", PeerId(node), format!("node-{node}"), 1_000 + node);
        Links::open(network.session(&format!("node-{node}")), timer.clone(), options).expect("links open")
    };
    let (one, two) = (open(1), open(2));
    two.serve(Arc::new(|incoming| {
        let reply = incoming.reply.expect("a request");
        tokio::spawn(async move {
            tokio::time::sleep(SECOND * 7 / 10).await;
            reply.send(Bytes::new());
        });
    }));
    meet(&one, &two).await;
    // Sent within a half of its time and more than the whole of it.
    for tenths in 5..15 {
        let payload = Bytes::from(vec![7; LEAST_RATE as usize * tenths / 10]);
        let answer = one.request(PeerId(2), Class::Log, payload, SECOND).await;
        assert_eq!(answer, Ok(Bytes::new()), "{tenths} tenths of a second on its way");
    }
}
