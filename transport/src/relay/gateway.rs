//! The part of the relay in front of a session. It owns the ports, so they stay open while the session behind them is replaced.

mod listener;
mod outbound;
mod shared;

use std::net::Ipv4Addr;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use self::listener::Listener;
use self::outbound::Outbound;
pub use self::outbound::Remote;
use self::shared::{Configs, Shared};
use super::backend::Backend;
use super::failures::{FailureCounts, Failures};
use super::pending::Pending;
use super::protection::{Protection, ProtectionStats};
use super::route::{Protocol, Route};
use super::{runtime, settings, wait_for};
use crate::options::{Mode, SessionOptions};
use crate::redact::without_private_keys;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// How long open connections may take to deliver their last bytes when the gateway closes.
const DRAIN: Duration = Duration::from_millis(300);
/// The backlog of the clients of a router that is no node.
const BACKLOG_BYTES: usize = 128 << 20;

/// The listeners of a session that go through the relay.
#[derive(Debug)]
pub struct Gateway {
    shared: Arc<Shared>,
    locators: Vec<String>,
}

/// An endpoint that a gateway listens on or dials until this value is dropped.
#[derive(Debug)]
pub struct EndpointGuard {
    _stop: DropGuard,
}

impl Gateway {
    /// Binds those endpoints of `options.listen` that go through the relay; `None` when there are none. Connections wait until
    /// a session is [attached](crate::zenoh::ZenohSession::attach).
    ///
    /// # Errors
    /// [`Error::Credentials`] for unusable certificates, [`Error::Session`] when a port cannot be bound.
    pub async fn bind(options: &SessionOptions) -> Result<Option<Gateway>> {
        Ok(Some(Gateway::open(options).await?).filter(|gateway| !gateway.locators.is_empty()))
    }

    /// Like [`Gateway::bind`], but also returns a gateway that has no port yet.
    ///
    /// # Errors
    /// As [`Gateway::bind`].
    pub async fn open(options: &SessionOptions) -> Result<Gateway> {
        let protection =
            (options.mode == Mode::Router).then(|| Protection::new(options, BACKLOG_BYTES, false));
        Gateway::open_with(options, protection).await
    }

    /// Like [`Gateway::open`], for the client port of a node. What slow clients have yet to read takes up to
    /// `backlog_bytes`, so that no other client waits for them. A connection is renewed before its key ids run out.
    /// With `relays_tcp`, this covers every port that the relay can serve, also without access control.
    ///
    /// Open its sessions with [`open_behind`](crate::zenoh::ZenohSession::open_behind).
    ///
    /// # Errors
    /// As [`Gateway::bind`].
    pub async fn protecting(
        options: &SessionOptions,
        backlog_bytes: usize,
        relays_tcp: bool,
    ) -> Result<Gateway> {
        Gateway::open_with(options, Some(Protection::new(options, backlog_bytes, relays_tcp))).await
    }

    async fn open_with(options: &SessionOptions, protection: Option<Protection>) -> Result<Gateway> {
        let relays_tcp = protection.as_ref().is_some_and(|protection| protection.relays_tcp);
        let routes: Vec<Route> =
            options.listen.iter().filter_map(|own| Route::listened(options, own, relays_tcp)).collect();
        let is_encrypted = routes.iter().any(|route| route.protocol.is_encrypted());
        let shared = Shared {
            options: RwLock::new(options.clone()),
            tls: RwLock::new(is_encrypted.then(|| Configs::of(options)).transpose()?),
            closes_on_expiry: settings::flag(options, "close_link_on_expiration") == Some(true),
            protection: protection.map(Arc::new),
            backend: watch::Sender::new(None),
            pending: Pending::new(options.pending_handshakes()),
            failures: Failures::default(),
            connections: TaskTracker::new(),
            listeners: TaskTracker::new(),
            closing: CancellationToken::new(),
            closed: CancellationToken::new(),
        };
        let mut gateway = Gateway { shared: Arc::new(shared), locators: Vec::new() };
        if !routes.is_empty() {
            let binding = runtime()?.spawn(gateway.shared.clone().listen_on_all(routes));
            gateway.locators = binding.await.map_err(|error| Error::Session(error.to_string()))??;
        }
        Ok(gateway)
    }

    /// Opens a further port, whose clients have no login of their own. They are refused unless the session's
    /// [`Admission::listeners`](super::Admission::listeners) has the endpoint.
    ///
    /// # Errors
    /// As [`Gateway::bind`], and [`Error::Configuration`] for an endpoint with options.
    pub async fn listen(&self, endpoint: &str) -> Result<EndpointGuard> {
        let route = Route::parse(endpoint).ok_or_else(|| unsupported(endpoint))?;
        let shared = self.shared.clone();
        if route.protocol.is_encrypted() && shared.configs().is_err() {
            let configs = Configs::of(&shared.options.read().unpoisoned())?;
            *shared.tls.write().unpoisoned() = Some(configs);
        }
        let stop = shared.closing.child_token();
        let guard = EndpointGuard { _stop: stop.clone().drop_guard() };
        let listener = Listener { shared, protocol: route.protocol, name: Some(endpoint.to_owned()), stop };
        let binding = runtime()?.spawn(async move { listener.bind(&route).await });
        binding.await.map_err(|error| Error::Session(error.to_string()))??;
        Ok(guard)
    }

    /// Connects a session with access control to an endpoint, and reconnects whenever the connection is lost or the
    /// session is replaced.
    ///
    /// # Errors
    /// [`Error::Configuration`] for UDP, and for an endpoint with options.
    pub fn dial(&self, endpoint: &str, remote: Remote) -> Result<EndpointGuard> {
        let route = Route::parse(endpoint).filter(|route| route.protocol != Protocol::Udp);
        let route = route.ok_or_else(|| unsupported(endpoint))?;
        let outbound = Outbound { shared: self.shared.clone(), remote, endpoint: endpoint.to_owned(), route };
        let stop = self.shared.closed.child_token();
        self.shared
            .connections
            .spawn_on(stop.clone().run_until_cancelled_owned(outbound.run()), runtime()?.handle());
        Ok(EndpointGuard { _stop: stop.drop_guard() })
    }

    /// Returns the bound endpoints, with the ports that the system assigned.
    pub fn locators(&self) -> &[String] {
        &self.locators
    }

    /// Uses the certificates of these options for new connections. Existing connections stay open.
    ///
    /// # Errors
    /// [`Error::Credentials`], in which case the configuration is unchanged.
    pub fn configure(&self, options: &SessionOptions) -> Result<()> {
        if self.shared.configs().is_ok() {
            let configs = Configs::of(options)?;
            *self.shared.tls.write().unpoisoned() = Some(configs);
        }
        self.shared.options.write().unpoisoned().clone_from(options);
        Ok(())
    }

    /// Makes new connections wait for the next session. Connections still in their handshake are closed,
    /// because their certificates may have been verified against an authority that is no longer trusted. Open ones
    /// are closed shortly afterwards, unless the session has closed them.
    pub fn detach(&self) {
        self.shared.backend.send_replace(None);
        self.shared.pending.displace_all();
    }

    pub(crate) fn forward_to(&self, backend: Backend) {
        self.shared.backend.send_replace(Some(Arc::new(backend)));
    }

    /// Returns the numbers of connections refused so far.
    pub fn failures(&self) -> FailureCounts {
        self.shared.failures.counts()
    }

    /// Returns the counters of a [protecting](Gateway::protecting) gateway.
    pub fn stats(&self) -> ProtectionStats {
        self.protection().map(|protection| protection.stats()).unwrap_or_default()
    }

    /// While `is_on`, a [protecting](Gateway::protecting) gateway disconnects and refuses clients, and the peers of a
    /// router, so that they try their other endpoints. It still admits [observers](SessionOptions::observing).
    pub fn turn_clients_away(&self, is_on: bool) {
        if let Some(protection) = self.protection() {
            protection.turns_away.send_if_modified(|was_on| std::mem::replace(was_on, is_on) != is_on);
        }
    }

    /// Returns whether it [turns clients away](Gateway::turn_clients_away).
    pub fn turns_clients_away(&self) -> bool {
        self.shared.protection.as_ref().is_some_and(|protection| *protection.turns_away.borrow())
    }

    pub(crate) fn protection(&self) -> Option<Arc<Protection>> {
        self.shared.protection.clone()
    }

    /// Closes the ports and all connections. Blocks for less than a second.
    pub fn close(&self) {
        let shared = self.shared.clone();
        shared.closing.cancel();
        let closing = async move {
            shared.connections.close();
            let _ = tokio::time::timeout(DRAIN, shared.connections.wait()).await;
            shared.closed.cancel();
            shared.listeners.close();
            shared.listeners.wait().await;
        };
        wait_for(closing, 3 * DRAIN);
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.shared.closing.cancel();
        self.shared.closed.cancel();
    }
}

impl Shared {
    async fn listen_on_all(self: Arc<Self>, routes: Vec<Route>) -> Result<Vec<String>> {
        let options = self.options.read().unpoisoned().clone();
        let listener =
            |protocol| Listener { shared: self.clone(), protocol, name: None, stop: self.closing.clone() };
        let (mut locators, mut ports) = (Vec::new(), Vec::new());
        for route in routes {
            let bound = listener(route.protocol).bind(&route).await?;
            // A certificate is valid for the name, which only a plain port can do without.
            let is_named = route.protocol.is_encrypted() && !bound.ip().is_unspecified();
            let host = if is_named { route.host.clone() } else { bound.ip().to_string() };
            ports.push(Route { host, port: bound.port(), ..route.clone() });
            let route = Route { port: bound.port(), options: None, ..route };
            locators.push(route.to_string());
            // Nodes of earlier versions dial the cluster port by QUIC.
            if options.is_between_nodes() && route.protocol == Protocol::Tls {
                match listener(Protocol::Quic).bind_at(&route, bound) {
                    Ok(_) => locators.push(Route { protocol: Protocol::Quic, ..route }.to_string()),
                    Err(error) => {
                        tracing::warn!(%bound, %error, "failed to listen for nodes of earlier versions on UDP")
                    }
                }
            }
        }
        let Some(protection) = &self.protection else { return Ok(locators) };
        let ports = protection.ports.get_or_init(|| ports);
        // Peers need only one router. With access control, they connect only where they are told to.
        if options.mode == Mode::Peer
            && options.identities.is_empty()
            && options.settings().flag("scouting/gossip/enabled") != Some(false)
        {
            // Without a connect list, nodes learn each other's encrypted ports from the cluster.
            let needed = ports.iter().filter(|it| !it.protocol.is_encrypted() || !options.connect.is_empty());
            let anyone = Ipv4Addr::UNSPECIFIED.into();
            protection.announced.get_or_init(|| needed.flat_map(|port| port.locators(anyone)).collect());
        }
        Ok(locators)
    }
}

fn unsupported(endpoint: &str) -> Error {
    Error::Configuration(format!("{}: unsupported protocol or options", without_private_keys(endpoint)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    use tokio::io::AsyncReadExt;
    use tokio::net::TcpStream;
    use tokio::time::timeout;
    use zenoh_protocol::core::WhatAmI;
    use zenoh_protocol::transport::InitAck;

    use super::Gateway;
    use crate::Session;
    use crate::options::{Mode, SessionOptions};
    use crate::relay::splice::{Side, describe};
    use crate::zenoh::ZenohSession;

    const LEASE: Duration = Duration::from_secs(600);

    async fn dial(gateway: &Gateway) -> TcpStream {
        let stream = TcpStream::connect(gateway.locators()[0].trim_start_matches("tcp/")).await.unwrap();
        stream.set_nodelay(true).unwrap();
        stream
    }

    async fn relayed_session() -> (Gateway, Arc<ZenohSession>) {
        let mut options = SessionOptions::client(Vec::new());
        (options.mode, options.listen) = (Mode::Peer, vec!["tcp/127.0.0.1:0".into()]);
        let gateway = Gateway::protecting(&options, 1 << 20, true).await.unwrap();
        let node = ZenohSession::open_behind(Some(&gateway), &options, "test").await.unwrap();
        node.attach(&gateway, Default::default());
        (gateway, node)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_handshake_begins_only_if_the_session_will_keep_the_connection() {
        let (gateway, node) = relayed_session().await;
        let supported = describe(&mut dial(&gateway).await, false).await.unwrap();

        for (whatami, id) in [(WhatAmI::Client, "c1"), (WhatAmI::Peer, "e1")] {
            let opener = InitAck { whatami, zid: id.parse().unwrap(), ..supported.clone() };
            let connect = async || {
                let began = Instant::now();
                loop {
                    let mut stream = dial(&gateway).await;
                    if let Ok(side) = Side::begin(&mut stream, None, &opener).await {
                        side.open(LEASE, 0).await.expect("a handshake that has begun completes");
                        return stream;
                    }
                    assert!(began.elapsed() < Duration::from_secs(30), "{whatami} is still refused");
                }
            };
            let mut stream = connect().await;
            assert!(Side::begin(&mut dial(&gateway).await, None, &opener).await.is_err(), "{whatami}");

            for round in 0..50 {
                drop(stream);
                if round % 2 == 0 {
                    let links = node.links.clone();
                    std::thread::spawn(move || {
                        let _delayed = links.delay_announcements();
                        std::thread::park_timeout(Duration::from_millis(30));
                    });
                }
                stream = connect().await;
                let closing = async { stream.read_to_end(&mut Vec::new()).await };
                let closed = timeout(Duration::from_millis(5), closing).await;
                assert!(closed.is_err(), "connection {round} of a {whatami} was opened, and then closed");
            }
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn only_a_node_that_answers_nothing_loses_its_connection() {
        let cluster = async |peers| {
            let options = SessionOptions::cluster(vec!["tcp/127.0.0.1:0".into()], peers);
            ZenohSession::open(&options, "test").await.unwrap()
        };
        let (gateway, port) = relayed_session().await;
        let own = cluster(Vec::new()).await;
        own.lead(&port);
        own.probe_nodes_while(|| true);
        let (healthy, mute) = (cluster(own.locators()).await, cluster(own.locators()).await);

        let mut options = SessionOptions::client(gateway.locators().to_vec());
        options.mode = Mode::Peer;
        options.set("id", healthy.follower_id().into());
        let healthy_port = ZenohSession::open(&options, "test").await.unwrap();
        let (events, mut presence) = tokio::sync::mpsc::unbounded_channel();
        let key = "token".try_into().unwrap();
        let _watch = port.watch(&key, Arc::new(move |_, alive| _ = events.send(alive))).unwrap();
        let _token = healthy_port.announce(&key).unwrap();
        assert_eq!(presence.recv().await, Some(true));

        let supported = describe(&mut dial(&gateway).await, false).await.unwrap();
        let open_silent = async |id: String| {
            let opener = InitAck { whatami: WhatAmI::Peer, zid: id.parse().unwrap(), ..supported.clone() };
            let mut stream = dial(&gateway).await;
            Side::begin(&mut stream, None, &opener).await.unwrap().open(LEASE, 0).await.unwrap();
            stream
        };
        let (mut application, mut node) =
            (open_silent("a1".into()).await, open_silent(mute.follower_id()).await);

        let mut received = Vec::new();
        assert!(timeout(Duration::from_secs(60), node.read_to_end(&mut received)).await.is_ok());
        assert!(timeout(Duration::from_secs(1), application.read_to_end(&mut received)).await.is_err());
        assert!(presence.is_empty());
    }
}
