//! The listening side of the relay. It owns the ports, so they stay open while the session behind them is replaced.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::failures::{FailureCounts, Failures};
use super::handshake::{self, Frame, Outcome};
use super::local::LocalSocket;
use super::pending::{Pending, Slot};
use super::refusal::TlsFailure;
use super::route::{Protocol, Route};
use super::stream::{self, Stream};
use super::{certificate, copy, runtime, settings, tls, wait_for};
use crate::options::SessionOptions;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// Delay after a failed accept, for example at the open file limit.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long open connections may take to deliver their last bytes when the gateway closes.
const DRAIN: Duration = Duration::from_millis(300);

/// Maps the common name of a client certificate to a suffix that is appended to the client's login name.
/// zenoh does not see the certificate, so its rules identify such a client by the extended name. Clients must
/// not be able to guess a suffix.
pub type Aliases = HashMap<String, String>;

/// The listeners of a session that go through the relay.
#[derive(Debug)]
pub struct Gateway {
    shared: Arc<Shared>,
    locators: Vec<String>,
}

#[derive(Debug)]
struct Shared {
    /// `None` without an encrypted listener.
    tls: RwLock<Option<Configs>>,
    closes_on_expiry: bool,
    backend: watch::Sender<Option<Arc<Backend>>>,
    pending: Arc<Pending>,
    failures: Failures,
    connections: TaskTracker,
    listeners: TaskTracker,
    closing: CancellationToken,
    closed: CancellationToken,
}

#[derive(Debug, Clone)]
struct Configs {
    tcp: Arc<rustls::ServerConfig>,
    quic: Arc<quinn::ServerConfig>,
}

/// The session to which connections are passed.
#[derive(Debug)]
struct Backend {
    socket: Arc<LocalSocket>,
    aliases: Aliases,
}

/// A connection whose TLS handshake is done, with the client's certificates.
type Accepted = (Stream, Vec<CertificateDer<'static>>);

impl Gateway {
    /// Binds those endpoints of `options.listen` that go through the relay; `None` when there are none. Connections wait until
    /// a session is [attached](crate::zenoh::ZenohSession::attach).
    ///
    /// # Errors
    /// [`Error::Credentials`] for unusable certificates, [`Error::Session`] when a port cannot be bound.
    pub async fn bind(options: &SessionOptions) -> Result<Option<Gateway>> {
        let routes: Vec<Route> =
            options.listen.iter().filter_map(|own| Route::listened(options, own)).collect();
        if routes.is_empty() {
            return Ok(None);
        }
        let is_encrypted = routes.iter().any(|route| route.protocol != Protocol::Tcp);
        let shared = Shared {
            tls: RwLock::new(is_encrypted.then(|| Configs::of(options)).transpose()?),
            closes_on_expiry: settings::flag(options, "close_link_on_expiration") == Some(true),
            backend: watch::Sender::new(None),
            pending: Pending::new(options.pending_handshakes()),
            failures: Failures::default(),
            connections: TaskTracker::new(),
            listeners: TaskTracker::new(),
            closing: CancellationToken::new(),
            closed: CancellationToken::new(),
        };
        let (mut gateway, options) =
            (Gateway { shared: Arc::new(shared), locators: Vec::new() }, options.clone());
        let shared = gateway.shared.clone();
        let binding = runtime()?.spawn(async move { shared.listen_on_all(&routes, &options).await });
        gateway.locators = binding.await.map_err(|error| Error::Session(error.to_string()))??;
        Ok(Some(gateway))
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
        Ok(())
    }

    /// Makes new connections wait for the next session. Connections still in their handshake are closed,
    /// because their certificates may have been verified against an authority that is no longer trusted.
    pub fn detach(&self) {
        self.shared.backend.send_replace(None);
        self.shared.pending.displace_all();
    }

    pub(crate) fn forward_to(&self, socket: Arc<LocalSocket>, aliases: Aliases) {
        self.shared.backend.send_replace(Some(Arc::new(Backend { socket, aliases })));
    }

    /// Returns the numbers of connections refused so far.
    pub fn failures(&self) -> FailureCounts {
        self.shared.failures.counts()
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

impl Configs {
    fn of(options: &SessionOptions) -> Result<Configs> {
        let tcp = tls::server(options)?;
        let quic = stream::quic_server(tcp.clone()).map_err(|error| Error::Credentials(error.to_string()))?;
        Ok(Configs { tcp: Arc::new(tcp), quic: Arc::new(quic) })
    }
}

impl Shared {
    fn configs(&self) -> io::Result<Configs> {
        self.tls.read().unpoisoned().clone().ok_or_else(|| io::Error::other("no certificate is configured"))
    }

    async fn listen_on_all(
        self: &Arc<Self>,
        routes: &[Route],
        options: &SessionOptions,
    ) -> Result<Vec<String>> {
        let mut locators = Vec::new();
        for route in routes {
            let listening = stream::at_any_address(route, |at| {
                std::future::ready(self.listen(route.protocol, at, options))
            });
            let failed = |error| Error::Session(format!("failed to listen on {route}: {error}"));
            let bound = listening.await.map_err(failed)?;
            locators.push(Route { port: bound.port(), ..route.clone() }.to_string());
            // Nodes of earlier versions dial the cluster port by QUIC.
            if options.is_between_nodes() && route.protocol == Protocol::Tls {
                match self.listen(Protocol::Quic, bound, options) {
                    Ok(_) => locators.push(
                        Route { protocol: Protocol::Quic, port: bound.port(), ..route.clone() }.to_string(),
                    ),
                    Err(error) => {
                        tracing::warn!(%bound, %error, "failed to listen for nodes of earlier versions on UDP")
                    }
                }
            }
        }
        Ok(locators)
    }

    fn listen(
        self: &Arc<Self>,
        protocol: Protocol,
        at: SocketAddr,
        options: &SessionOptions,
    ) -> io::Result<SocketAddr> {
        if protocol == Protocol::Quic {
            let endpoint = quinn::Endpoint::server((*self.configs()?.quic).clone(), at)?;
            let bound = endpoint.local_addr()?;
            self.listeners.spawn(self.clone().accept_quic(endpoint));
            return Ok(bound);
        }
        let buffers =
            settings::socket_buffers(options, if protocol == Protocol::Tls { "tls" } else { "tcp" });
        let listener = stream::listen_tcp(at, buffers)?;
        let bound = listener.local_addr()?;
        self.listeners.spawn(self.clone().accept_tcp(listener, protocol));
        Ok(bound)
    }

    async fn accept_tcp(self: Arc<Self>, listener: TcpListener, protocol: Protocol) {
        let accepting = async {
            loop {
                match listener.accept().await {
                    Ok((socket, address)) => {
                        let accepted = self.clone().secure_tcp(socket, protocol);
                        self.spawn(self.pending.admit().await, address, accepted);
                    }
                    Err(error) => {
                        tracing::debug!(%error, "failed to accept a connection");
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                }
            }
        };
        self.closing.run_until_cancelled(accepting).await;
    }

    async fn secure_tcp(self: Arc<Self>, socket: TcpStream, protocol: Protocol) -> io::Result<Accepted> {
        if protocol == Protocol::Tcp {
            return Ok((Box::new(socket), Vec::new()));
        }
        let secured = TlsAcceptor::from(self.configs()?.tcp).accept(socket).await?;
        let chain = secured.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        Ok((Box::new(secured), chain))
    }

    async fn accept_quic(self: Arc<Self>, endpoint: quinn::Endpoint) {
        let accepting = async {
            while let Some(incoming) = endpoint.accept().await {
                let address = incoming.remote_address();
                self.spawn(self.pending.admit().await, address, self.clone().secure_quic(incoming));
            }
        };
        self.closing.run_until_cancelled(accepting).await;
        self.closed.cancelled().await;
        endpoint.close(0_u8.into(), &[]);
        endpoint.wait_idle().await;
    }

    async fn secure_quic(self: Arc<Self>, incoming: quinn::Incoming) -> io::Result<Accepted> {
        let connecting = incoming.accept_with(self.configs()?.quic).map_err(io::Error::other)?;
        let connection = connecting.await.map_err(io::Error::other)?;
        let chain = connection.peer_identity().and_then(|chain| chain.downcast().ok());
        let streams = connection.accept_bi().await.map_err(io::Error::other)?;
        Ok((stream::quic_stream(streams), chain.map_or_else(Vec::new, |chain| *chain)))
    }

    /// Serves one connection in its own task.
    fn spawn(
        self: &Arc<Self>,
        slot: Slot,
        address: SocketAddr,
        accepted: impl Future<Output = io::Result<Accepted>> + Send + 'static,
    ) {
        let shared = self.clone();
        let serving = async move {
            let opening = Box::pin(async {
                let (mut remote, chain) = accepted.await?;
                let local = shared.open(&mut remote, &chain, address).await?;
                io::Result::Ok((remote, local, certificate::expiry(&chain)))
            });
            match slot.run(opening).await {
                Some(Ok((remote, local, expiry))) => tokio::select! {
                    () = copy::both_ways(remote, local) => {}
                    () = certificate::expired(expiry.filter(|_| shared.closes_on_expiry)) => {}
                },
                Some(Err(error)) => match TlsFailure::of(&error) {
                    Some(failure) => shared.failures.handshake(address, failure.for_server()),
                    None => tracing::debug!(%address, %error, "connection closed during handshake"),
                },
                None => tracing::debug!(%address, "handshake timed out"),
            }
        };
        self.connections.spawn(self.closed.clone().run_until_cancelled_owned(serving));
    }

    /// Forwards the zenoh handshake to the session. A connection that sends nothing never reaches the
    /// session.
    async fn open(
        &self,
        remote: &mut Stream,
        chain: &[CertificateDer<'_>],
        address: SocketAddr,
    ) -> io::Result<UnixStream> {
        let init = Frame::read(remote).await?;
        let mut backends = self.backend.subscribe();
        let backend = backends.wait_for(Option::is_some).await.ok().and_then(|backend| backend.clone());
        let backend = backend.ok_or(io::ErrorKind::NotConnected)?;
        let mut local = UnixStream::connect(backend.socket.path()).await?;
        let suffix = certificate::common_name(chain).and_then(|name| backend.aliases.get(&name));
        let report = |outcome: &Outcome| match outcome {
            Outcome::LoginRejected { user } => self.failures.login(address, Some(user)),
            Outcome::LoginMissing => self.failures.login(address, None),
            _ => {}
        };
        handshake::relay(init, remote, &mut local, suffix.map(String::as_str), report).await?;
        Ok(local)
    }
}
