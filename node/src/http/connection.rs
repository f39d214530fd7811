//! The connections of the HTTP port. They are limited in number and duration, so that clients that hold them open
//! cannot block the probes.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Extension, Request};
use axum::http::StatusCode;
use axum::middleware;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::tls::Tls;
use super::token::Caller;

/// Maximum size of the request line and the headers.
const HEAD_BYTES: usize = 64 << 10;

/// Connection limits.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    /// Maximum number of open connections; further connections wait to be accepted.
    pub(super) connections: usize,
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
            connections: 128,
            head: Duration::from_secs(10),
            age: Duration::from_secs(300),
            response: Duration::from_secs(3660),
            end: Duration::from_millis(400),
        }
    }
}

pub(super) async fn serve(
    listener: TcpListener,
    router: Router,
    (bounds, tls): (Bounds, Option<Tls>),
    stop: CancellationToken,
) {
    let free = Arc::new(Semaphore::new(bounds.connections));
    let mut open = JoinSet::new();
    let next = async || {
        let place = free.clone().acquire_owned().await;
        (place, listener.accept().await)
    };
    while let Some((place, accepted)) = stop.run_until_cancelled(next()).await {
        while open.try_join_next().is_some() {}
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "failed to accept an HTTP connection");
                // The process may have run out of file descriptors; some may be released soon.
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        // Without this option events are only delayed.
        let _ = stream.set_nodelay(true);
        let (router, tls, stop) = (from_caller(&router, from.ip()), tls.clone(), stop.clone());
        open.spawn(async move {
            match tls {
                None => answer(stream, router, bounds, stop).await,
                Some(tls) => match stop.run_until_cancelled(timeout(bounds.head, tls.accept(stream))).await {
                    Some(Ok(Ok(stream))) => answer(stream, router, bounds, stop).await,
                    Some(Ok(Err(error))) => tracing::debug!(%error, "TLS handshake on the HTTP port failed"),
                    Some(Err(_)) | None => {}
                },
            }
            drop(place);
        });
    }
    drop(listener);
    open.join_all().await;
}

pub(super) fn from_caller(router: &Router, ip: IpAddr) -> Router {
    router.clone().layer(Extension(Caller(ip))).layer(middleware::map_request(limit_head))
}

/// hyper enforces the size of its buffer only between reads, so a somewhat larger head can pass.
async fn limit_head(request: Request) -> Result<Request, StatusCode> {
    let headers: usize =
        request.headers().iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    let target = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    if target + headers > HEAD_BYTES { Err(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE) } else { Ok(request) }
}

/// Serves the requests of one connection.
async fn answer(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    router: Router,
    bounds: Bounds,
    stop: CancellationToken,
) {
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(bounds.head)
        .max_buf_size(HEAD_BYTES)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
    let mut connection = pin!(connection);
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
