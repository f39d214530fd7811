//! Clients that read slowly, or not at all.

use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use odgm_transport::options::SessionOptions;
use odgm_transport::session::{Call, Congestion, ErrorReply, Priority, Sample};
use odgm_transport::tcp_proxy::TcpProxy;
use odgm_transport::zenoh::ZenohSession;
use odgm_transport::{KeyExpr, Session};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

const MIB: usize = 1 << 20;
/// Environment variable that passes the node's endpoint to the stalled process.
const ENDPOINT: &str = "ODGM_STANDS_STILL_AT";
/// Number of queries that the stalled process sends.
const QUERIES: usize = 8;
/// Upper bound on any wait in these tests.
const SOON: Duration = Duration::from_secs(60);

fn key(key: &str) -> KeyExpr<'static> {
    KeyExpr::try_from(key.to_owned()).unwrap()
}

fn sample(name: &str, bytes: usize) -> Sample {
    let payload = Some(Bytes::from(vec![7; bytes]));
    Sample { key: key(name), payload, encoding: String::new(), attachment: None, timestamp: None }
}

async fn node() -> Arc<ZenohSession> {
    let options = SessionOptions { listen: vec!["tcp/127.0.0.1:0".into()], ..SessionOptions::default() };
    ZenohSession::open(&options, "node").await.unwrap()
}

/// Subscribes to `event/**`, waits for the first event, and returns a channel of event sizes.
async fn subscribed(node: &ZenohSession, client: &ZenohSession) -> UnboundedReceiver<usize> {
    let (sender, mut sizes) = unbounded_channel();
    let handler = move |sample: Sample| {
        // The receiver may already have been dropped.
        let _ = sender.send(sample.size());
    };
    std::mem::forget(client.subscribe(&key("event/**"), Arc::new(handler)).unwrap());
    while tokio::time::timeout(Duration::from_millis(50), sizes.recv()).await.is_err() {
        node.publish(sample("event/first", 0), Priority::Events, Congestion::Drop).unwrap();
    }
    sizes
}

fn publish(node: &Arc<ZenohSession>, sizes: &'static [usize]) -> tokio::task::JoinHandle<()> {
    let node = node.clone();
    tokio::task::spawn_blocking(move || {
        for size in sizes {
            node.publish(sample("event/a", *size), Priority::Events, Congestion::Drop).unwrap();
        }
    })
}

async fn receive(events: &mut UnboundedReceiver<usize>, sizes: &[usize]) {
    let mut came = Vec::new();
    while came.len() < sizes.len() {
        let size =
            tokio::time::timeout(SOON, events.recv()).await.unwrap_or_else(|_| panic!("only {came:?}"));
        came.extend(size.filter(|size| *size > 0));
    }
    assert_eq!(came, sizes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscriber_on_a_slow_link_receives_large_events_in_order() {
    const SIZES: [usize; 5] = [100, 2 * MIB, 200, 300, MIB];
    let node = node().await;
    let link = TcpProxy::slow(&node.locators()[0], 12_500_000);
    let options = SessionOptions::client(vec![link.endpoint().to_owned()]);
    let client = ZenohSession::open(&options, "client").await.unwrap();
    let mut events = subscribed(&node, &client).await;
    publish(&node, &SIZES).await.unwrap();
    receive(&mut events, &SIZES).await;
    client.close().unwrap();
    node.close().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_oversized_request_is_read_so_that_it_can_be_rejected() {
    let node = node().await;
    let refuse = |query: odgm_transport::session::Query| {
        let found = query.payload.as_ref().map_or(0, Bytes::len).to_string();
        query.respond(Err(ErrorReply { payload: found.into(), encoding: "text/plain".into() }));
    };
    let _served = node.serve(&key("answer/*"), false, Arc::new(refuse)).unwrap();
    let client = ZenohSession::open(&SessionOptions::client(node.locators()), "client").await.unwrap();
    let call = Call { payload: Some(Bytes::from(vec![7; 70 * MIB])), ..Call::new(key("answer/a"), SOON) };
    let refused = client.call(call).unwrap().next().await.unwrap().unwrap_err();
    assert_eq!(refused.payload, (70 * MIB).to_string());
    client.close().unwrap();
    node.close().unwrap();
}

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Not a test itself, but the child process of the test below. It subscribes, sends queries, and stalls on
/// the first reply or event.
#[test]
fn stalls_when_told_to() {
    let Ok(endpoint) = std::env::var(ENDPOINT) else { return };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let client =
        runtime.block_on(ZenohSession::open(&SessionOptions::client(vec![endpoint]), "still")).unwrap();
    let stand = || {
        loop {
            std::thread::park();
        }
    };
    let zenoh = client.zenoh();
    let _events =
        runtime.block_on(async { zenoh.declare_subscriber("event/**").callback(move |_| stand()).await });
    for number in 0..QUERIES {
        let asked = zenoh.get(format!("answer/{number}")).callback(move |_| stand()).timeout(SOON);
        runtime.block_on(async { asked.await }).unwrap();
    }
    stand();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_client_does_not_block_other_clients() {
    const SIZES: [usize; 5] = [100, 2 * MIB, 200, 2 * MIB, 300];
    let node = node().await;
    let asked = Arc::new(AtomicUsize::new(0));
    let count = asked.clone();
    let answer = move |query: odgm_transport::session::Query| {
        count.fetch_add(1, Ordering::SeqCst);
        let reply = sample(query.key.as_str(), 8 * MIB);
        query.respond(Ok(reply));
    };
    let _served = node.serve(&key("answer/*"), false, Arc::new(answer)).unwrap();
    let endpoint = node.locators().remove(0);
    let mut still = Command::new(std::env::current_exe().unwrap());
    still.args(["--exact", "readers::stalls_when_told_to"]).env(ENDPOINT, &endpoint);
    let still = Process(still.spawn().unwrap());
    let all_asked = async {
        while asked.load(Ordering::SeqCst) < QUERIES {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(SOON, all_asked).await.expect("the child process sends its queries");

    let client = ZenohSession::open(&SessionOptions::client(vec![endpoint]), "client").await.unwrap();
    let mut events = subscribed(&node, &client).await;
    publish(&node, &SIZES).await.unwrap();
    receive(&mut events, &SIZES).await;
    let mut replies = client.call(Call::new(key("answer/other"), SOON)).unwrap();
    assert_eq!(replies.next().await.unwrap().unwrap().size(), 8 * MIB);
    // Kill the stalled client first, because the node waits for the messages in flight to it.
    drop(still);
    client.close().unwrap();
    node.close().unwrap();
}
