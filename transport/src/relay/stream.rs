//! TCP sockets and QUIC connections as byte streams.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

use super::route::Route;
use super::socket::SocketOptions;

/// zenoh's ALPN protocols for a single QUIC stream: the one since version 1.9, and the earlier one.
pub(super) const QUIC_PROTOCOLS: [&[u8]; 2] = [b"zenoh", b"hq-29"];
/// Maximum number of connections waiting to be accepted.
const BACKLOG: u32 = 1024;

/// A connection to another process.
pub(super) type Stream = Box<dyn ByteStream>;

pub(super) trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> ByteStream for T {}

/// Tries each address of a route in turn. Returns the first success or the last failure.
pub(super) async fn at_any_address<T, F: Future<Output = io::Result<T>>>(
    route: &Route,
    attempt: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let mut last = Err(io::Error::other("the host name resolves to no address"));
    for address in resolve(route).await? {
        last = attempt(address).await;
        if last.is_ok() {
            break;
        }
    }
    last
}

async fn resolve(route: &Route) -> io::Result<Vec<SocketAddr>> {
    Ok(tokio::net::lookup_host((route.host.as_str(), route.port)).await?.collect())
}

pub(super) fn listen_tcp(address: SocketAddr, options: &SocketOptions) -> io::Result<TcpListener> {
    let socket = options.create(address)?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

pub(super) async fn connect_tcp(route: &Route, options: SocketOptions) -> io::Result<TcpStream> {
    let options = &options;
    at_any_address(route, |address| async move {
        let socket = options.create(address)?;
        options.source.map_or(Ok(()), |source| socket.bind(source))?;
        socket.connect(address).await
    })
    .await
}

/// Returns a transport configuration with one stream, which the client opens.
fn one_stream() -> Arc<quinn::TransportConfig> {
    let mut transport = quinn::TransportConfig::default();
    transport.max_concurrent_bidi_streams(1_u8.into()).max_concurrent_uni_streams(0_u8.into());
    transport.datagram_receive_buffer_size(None);
    Arc::new(transport)
}

pub(super) fn quic_server(mut tls: rustls::ServerConfig) -> io::Result<quinn::ServerConfig> {
    tls.alpn_protocols = QUIC_PROTOCOLS.map(<[u8]>::to_vec).into();
    let crypto = QuicServerConfig::try_from(tls).map_err(io::Error::other)?;
    let mut config = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    config.transport_config(one_stream());
    Ok(config)
}

/// Tries all addresses concurrently, because an address without a listener stays silent instead of failing.
pub(super) async fn connect_quic(
    route: &Route,
    mut tls: rustls::ClientConfig,
) -> io::Result<quinn::Connection> {
    tls.alpn_protocols.extend(QUIC_PROTOCOLS.map(<[u8]>::to_vec));
    let crypto = QuicClientConfig::try_from(tls).map_err(io::Error::other)?;
    let mut config = quinn::ClientConfig::new(Arc::new(crypto));
    config.transport_config(one_stream());
    let mut attempts = Vec::new();
    let mut last = io::Error::other("the host name resolves to no address");
    for address in resolve(route).await? {
        match begin_quic(address, &route.host, config.clone()) {
            Ok(connecting) => attempts.push(connecting),
            Err(error) => last = error,
        }
    }
    if attempts.is_empty() {
        return Err(last);
    }
    futures_util::future::select_all(attempts).await.0.map_err(io::Error::other)
}

fn begin_quic(address: SocketAddr, host: &str, config: quinn::ClientConfig) -> io::Result<quinn::Connecting> {
    let any = if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    quinn::Endpoint::client(SocketAddr::new(any, 0))?
        .connect_with(config, address, host)
        .map_err(io::Error::other)
}

/// The connection stays open while the stream exists.
pub(super) fn quic_stream((send, receive): (quinn::SendStream, quinn::RecvStream)) -> Stream {
    Box::new(tokio::io::join(receive, send))
}

/// Keeps the kernel from queueing megabytes for a slow reader, which would hide its progress and delay urgent messages.
pub(super) fn limit_unsent(socket: &TcpStream) {
    if let Err(error) = crate::platform::limit_unsent(&socket.into(), 128 << 10) {
        tracing::debug!(%error, "failed to set TCP_NOTSENT_LOWAT");
    }
}
