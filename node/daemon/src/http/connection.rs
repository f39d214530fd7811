//! The connections of the HTTP port. Every one is accepted at once, and limited in size and duration.
//!
//! A connection starts on the threads of the node, which answer the probes and the metrics. With its first other
//! request it moves to threads of its own, so that no load there can delay a probe.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use odgm_shard_server::containment::contain_future;
use odgm_transport::platform;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::body::Tracked;
use super::caller::{Addresses, Caller};
use super::error::HttpError;
use super::seats::{Seat, Seats};
use super::tls::Tls;
use super::traffic::{Labels, MONITORED};

/// Maximum size of the request line and the headers.
const HEAD_BYTES: usize = 64 << 10;
/// Number of connections that the kernel queues. One that does not fit is repeated only after a second.
const BACKLOG: u32 = 4096;
/// The kernel closes a connection whose caller has read nothing of a response for this long.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// The unsent bytes that the kernel holds for one connection, instead of several megabytes.
const UNSENT_BYTES: u32 = 32 << 10;
/// How long the rest of a refused request is discarded. Closing with unread input would reset the connection, and
/// the caller could lose the response.
const LINGER: Duration = Duration::from_secs(5);

/// The threads for everything but [`MONITORED`]. They start with the first such request.
static APPLICATION: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    let threads = std::thread::available_parallelism().map_or(2, |cores| cores.get().clamp(2, 8));
    Builder::new_multi_thread().worker_threads(threads).thread_name("http").enable_all().build()
});

/// Time limits of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    /// Timeout for the TLS handshake, and for reading a request head, measured from its start or from the end of
    /// the previous request.
    pub(super) head: Duration,
    /// Age after which a connection accepts no new requests.
    pub(super) age: Duration,
    /// How long a response may continue after that. A request can wait an hour for a lock.
    pub(super) response: Duration,
    /// Grace period for an in-flight request when the server stops.
    pub(super) end: Duration,
}

impl Default for Bounds {
    fn default() -> Self {
        Bounds {
            head: Duration::from_secs(10),
            age: Duration::from_secs(300),
            response: Duration::from_secs(3660),
            end: Duration::from_millis(400),
        }
    }
}

/// What the connections of a port share.
#[derive(Debug)]
pub(super) struct Port {
    pub(super) router: Router,
    pub(super) seats: Arc<Seats>,
    pub(super) bounds: Bounds,
    pub(super) tls: Option<Tls>,
    pub(super) stop: CancellationToken,
}

struct Connection {
    port: Arc<Port>,
    addresses: Addresses,
    seat: Arc<Seat>,
    wants_to_move: Notify,
    has_moved: AtomicBool,
}

/// Listens on the first address of `host:port` that can be bound.
pub(super) async fn bind(listen: &str) -> io::Result<TcpListener> {
    let mut bound = Err(io::Error::new(io::ErrorKind::InvalidInput, "the host has no address"));
    for address in tokio::net::lookup_host(listen).await? {
        bound = bound.or_else(|_| {
            let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            socket.set_reuseaddr(true)?;
            socket.bind(address)?;
            socket.listen(BACKLOG)
        });
    }
    bound
}

pub(super) async fn serve(listener: TcpListener, port: Arc<Port>) {
    let mut open = JoinSet::new();
    let next = async || {
        port.seats.vacancy().await;
        let (stream, remote) = listener.accept().await?;
        io::Result::Ok((Addresses { remote, local: stream.local_addr()? }, stream))
    };
    while let Some(accepted) = port.stop.run_until_cancelled(next()).await {
        while open.try_join_next().is_some() {}
        match accepted {
            Ok((addresses, stream)) => {
                metrics::counter!("odgm_http_connections_total").increment(1);
                let (port, seat) = (port.clone(), port.seats.seat());
                let (wants_to_move, has_moved) = Default::default();
                open.spawn(
                    Arc::new(Connection { port, addresses, seat, wants_to_move, has_moved }).run(stream),
                );
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept an HTTP connection");
                // The process may have run out of file descriptors; some may be released soon.
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
    drop(listener);
    open.join_all().await;
}

impl Connection {
    async fn run(self: Arc<Self>, stream: TcpStream) {
        let evicted = self.seat.evicted.clone();
        let mut serving = Box::pin(evicted.run_until_cancelled_owned(self.clone().serve(stream)));
        tokio::select! {
            biased;
            () = self.wants_to_move.notified() => self.has_moved.store(true, Ordering::Release),
            _ = &mut serving => return,
        }
        match &*APPLICATION {
            Ok(threads) => drop(AbortOnDropHandle::new(threads.spawn(serving)).await),
            Err(_) => drop(serving.await),
        }
    }

    async fn serve(self: Arc<Self>, mut stream: TcpStream) {
        let Port { bounds, tls, stop, .. } = &*self.port;
        // The connection works without these options.
        let socket = SockRef::from(&stream);
        let _ = socket.set_tcp_nodelay(true);
        let _ = platform::limit_unacknowledged(&socket, SEND_TIMEOUT);
        let _ = platform::limit_unsent(&socket, UNSENT_BYTES);
        match tls {
            None => self.exchange(&mut stream).await,
            Some(tls) => {
                let handshake = timeout(bounds.head, tls.accept(&mut stream, self.addresses.remote));
                let Some(Ok(Some(encrypted))) = Box::pin(stop.run_until_cancelled(handshake)).await else {
                    return;
                };
                Box::pin(self.exchange(encrypted)).await;
            }
        }
        self.seat.end();
        let _ = stream.shutdown().await;
        let _ = stop
            .run_until_cancelled(timeout(LINGER, tokio::io::copy(&mut stream, &mut tokio::io::sink())))
            .await;
    }

    /// Serves the requests of the connection.
    async fn exchange(self: &Arc<Self>, stream: impl AsyncRead + AsyncWrite + Unpin) {
        let Port { bounds, stop, .. } = &*self.port;
        let respond = |request: Request<_>| {
            let responding = self.clone().respond(request.map(Body::new));
            Box::pin(async move { io::Result::Ok(responding.await) })
        };
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(bounds.head)
            .max_buf_size(HEAD_BYTES)
            .serve_connection(TokioIo::new(stream), service_fn(respond));
        let mut connection = std::pin::pin!(connection);
        let ended = tokio::select! {
            ended = connection.as_mut() => ended,
            _ = timeout(bounds.age, stop.cancelled()) => {
                connection.as_mut().graceful_shutdown();
                let stopped = async {
                    stop.cancelled().await;
                    tokio::time::sleep(bounds.end).await;
                };
                tokio::select! {
                    ended = connection => ended,
                    _ = timeout(bounds.response, stopped) => Ok(()),
                }
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "HTTP connection failed");
        }
    }

    async fn respond(self: Arc<Self>, mut request: Request) -> Response {
        let is_probe = MONITORED.contains(&request.uri().path());
        self.seat.begin_request(is_probe);
        while !is_probe && !self.has_moved.load(Ordering::Acquire) {
            self.wants_to_move.notify_one();
            tokio::task::yield_now().await;
        }
        let labels = Labels::of(&request);
        let is_body_read = Tracked::wrap(request.body_mut());
        let routing = async {
            if head_bytes(&request) > HEAD_BYTES {
                return StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE.into_response();
            }
            let caller = Caller::of(self.addresses, &request);
            request.extensions_mut().insert(caller);
            request.extensions_mut().insert(self.seat.clone());
            let Ok(response) = TowerToHyperService::new(self.port.router.clone()).call(request).await;
            response
        };
        let mut response =
            contain_future(routing).await.unwrap_or_else(|refused| HttpError::from(refused).into_response());
        labels.count(response.status());
        if self.seat.is_spare() || !is_body_read.load(Ordering::Relaxed) {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }
}

/// hyper enforces the size of its buffer only between reads, so a somewhat larger head can pass.
fn head_bytes(request: &Request) -> usize {
    let headers: usize =
        request.headers().iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    headers + request.uri().path_and_query().map_or(0, |target| target.as_str().len())
}
