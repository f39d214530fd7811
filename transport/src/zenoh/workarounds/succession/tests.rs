//! Races during the closing of a transport, each forced on real sessions.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use zenoh::Wait;
use zenoh::internal::runtime::DynamicRuntime;
use zenoh_link::Link;
use zenoh_protocol::network::declare::queryable::ext::QueryableInfoType;
use zenoh_protocol::network::declare::{Declare, DeclareBody, DeclareQueryable, ext};
use zenoh_protocol::network::{NetworkBody, NetworkMessage, NetworkMessageMut};
use zenoh_transport::multicast::TransportMulticast;
use zenoh_transport::unicast::TransportUnicast;
use zenoh_transport::{
    TransportEventHandler, TransportMulticastEventHandler, TransportPeer, TransportPeerEventHandler,
};

use crate::options::SessionOptions;
use crate::tcp_proxy::TcpProxy;
use crate::zenoh::ZenohSession;
use crate::zenoh::workarounds::links;

const DEADLINE: Duration = Duration::from_secs(30);
/// A key that the dialing session serves.
const SERVED: &str = "succession/served";

async fn listener() -> Arc<ZenohSession> {
    let options = SessionOptions::cluster(vec!["tcp/127.0.0.1:0".into()], Vec::new());
    ZenohSession::open(&options, "listener").await.unwrap()
}

/// A session that dials the listener through a proxy.
struct Dialer {
    _session: Arc<ZenohSession>,
    proxy: TcpProxy,
    /// The listener's first transport with the session.
    transport: TransportUnicast,
}

impl Dialer {
    /// Closes the transport, and holds back the redial until it is deleted. A link that joined the closing transport
    /// would cause another race than the one that a test forces.
    async fn disconnect(&self) {
        self.proxy.there().block();
        links::end(&self.transport).await;
        self.proxy.there().restore();
    }
}

async fn dialer(listener: &ZenohSession) -> Dialer {
    let proxy = TcpProxy::to(&listener.locators()[0]);
    let options = SessionOptions::cluster(Vec::new(), vec![proxy.endpoint().to_owned()]);
    let dialer = ZenohSession::open(&options, "dialer").await.unwrap();
    let reply = |query: zenoh::query::Query| drop(query.reply(SERVED, "").wait());
    dialer.zenoh().declare_queryable(SERVED).callback(reply).background().await.unwrap();
    until_replies(listener, SERVED, &["answer"]).await;
    Dialer { _session: dialer, proxy, transport: listener.links.transports().remove(0).1 }
}

/// Repeats a query until it returns exactly the expected replies.
async fn until_replies(session: &ZenohSession, key: &str, expected: &[&str]) {
    let start = Instant::now();
    loop {
        let receiver = session.zenoh().get(key).timeout(Duration::from_millis(500)).await.unwrap();
        let mut replies = Vec::new();
        while let Ok(reply) = receiver.recv_async().await {
            replies.push(if reply.result().is_ok() { "answer" } else { "timeout" });
        }
        if replies == expected {
            return;
        }
        assert!(start.elapsed() < DEADLINE, "{key}: {replies:?}, expected {expected:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Deletes the first transport of a session twice, and delays the second deletion until a successor is registered.
struct LateDeletion {
    runtime: DynamicRuntime,
    is_armed: AtomicBool,
    has_happened: Arc<AtomicBool>,
}

struct Doomed {
    runtime: DynamicRuntime,
    transport: TransportUnicast,
    deletions: AtomicU32,
    has_happened: Arc<AtomicBool>,
}

impl TransportEventHandler for LateDeletion {
    fn new_unicast(
        &self,
        _: TransportPeer,
        transport: TransportUnicast,
    ) -> zenoh::Result<Arc<dyn TransportPeerEventHandler>> {
        if !self.is_armed.swap(false, Ordering::SeqCst) {
            return Err("only the first transport".into());
        }
        let (runtime, has_happened) = (self.runtime.clone(), self.has_happened.clone());
        Ok(Arc::new(Doomed { runtime, transport, deletions: AtomicU32::new(0), has_happened }))
    }

    fn new_multicast(&self, _: TransportMulticast) -> zenoh::Result<Arc<dyn TransportMulticastEventHandler>> {
        Err("no multicast".into())
    }
}

impl TransportPeerEventHandler for Doomed {
    fn handle_message(&self, _: NetworkMessageMut<'_>) -> zenoh::Result<()> {
        Ok(())
    }

    fn new_link(&self, _: Link) {}

    fn del_link(&self, _: Link) {}

    /// zenoh calls this in each deletion, before it unregisters the peer's transport.
    fn closed(&self) {
        match self.deletions.fetch_add(1, Ordering::SeqCst) {
            0 => {
                let transport = self.transport.clone();
                let mut second = Box::pin(async move { transport.close().await });
                assert!(second.as_mut().now_or_never().is_none(), "it waits for the first deletion");
                tokio::spawn(second);
            }
            1 => tokio::task::block_in_place(|| {
                let start = Instant::now();
                while self.runtime.get_links(None).next().is_none() && start.elapsed() < DEADLINE {
                    std::thread::park_timeout(Duration::from_millis(1));
                }
                self.has_happened.store(true, Ordering::SeqCst);
            }),
            _ => {}
        }
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_complete_after_a_late_deletion_unregisters_the_next_transport() {
    let listener = listener().await;
    let (runtime, has_happened) =
        (DynamicRuntime::from(listener.runtime.clone()), Arc::<AtomicBool>::default());
    let late = LateDeletion {
        runtime: runtime.clone(),
        is_armed: AtomicBool::new(true),
        has_happened: has_happened.clone(),
    };
    runtime.new_handler(Arc::new(late));
    let dialer = dialer(&listener).await;

    dialer.disconnect().await;
    while !has_happened.load(Ordering::SeqCst) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    until_replies(&listener, SERVED, &["answer"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_complete_after_a_declaration_arrives_from_a_closed_transport() {
    const LATE: &str = "succession/late";
    let listener = listener().await;
    let dialer = dialer(&listener).await;

    // The test acts as a receiving task that is preempted between reading a declaration and applying it.
    let receiving = dialer.transport.get_callback().unwrap().unwrap();
    dialer.disconnect().await;
    let queryable = DeclareQueryable {
        id: u32::MAX,
        wire_expr: LATE.to_owned().into(),
        ext_info: QueryableInfoType::DEFAULT,
    };
    let mut message = NetworkMessage::from(NetworkBody::Declare(Declare {
        interest_id: None,
        ext_qos: ext::QoSType::DECLARE,
        ext_tstamp: None,
        ext_nodeid: ext::NodeIdType::DEFAULT,
        body: DeclareBody::DeclareQueryable(queryable),
    }));
    receiving.handle_message(message.as_mut()).unwrap();
    until_replies(&listener, LATE, &["timeout"]).await;

    drop(receiving);
    until_replies(&listener, SERVED, &["answer"]).await;
    until_replies(&listener, LATE, &[]).await;
}
