//! Opens a TCP, TLS or QUIC connection with the settings of a session.

use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::TlsConnector;

use super::refusal::TlsFailure;
use super::route::{Protocol, Route};
use super::stream::{self, Stream};
use super::{certificate, settings, tls};
use crate::options::SessionOptions;

/// Delay before a node tries QUIC in addition to TLS. Earlier versions listen only on QUIC.
const QUIC_DELAY: Duration = Duration::from_millis(500);
/// Timeout after which a node resolves the name of an unresponsive peer again, because a replaced pod has a
/// new address.
const NODE_CONNECT_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Delay between a node's TLS connection attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A connection whose TLS handshake is done, with the expiry of the server's certificates.
pub(super) type Connected = (Stream, Option<SystemTime>);

/// The caller sets the deadline.
pub(super) async fn connect(options: &SessionOptions, route: &Route) -> io::Result<Connected> {
    if route.protocol == Protocol::Tcp {
        return Ok((Box::new(stream::connect_tcp(route, settings::socket(options, route)).await?), None));
    }
    // Read the files for each connection, as zenoh does, because they may have been renewed.
    let owned = options.clone();
    let config = tokio::task::spawn_blocking(move || tls::client(&owned)).await?.map_err(io::Error::other)?;
    if route.protocol == Protocol::Quic {
        return connect_quic(route, config).await;
    }
    if options.identities.is_empty() {
        return connect_tls(options, route, config).await;
    }
    let by_tls = async {
        loop {
            match connect_tls(options, route, config.clone()).await {
                Err(error) if TlsFailure::of(&error).is_none() => tokio::time::sleep(RETRY_INTERVAL).await,
                decided => return decided,
            }
        }
    };
    let by_quic = async {
        tokio::time::sleep(QUIC_DELAY).await;
        connect_quic(route, config.clone()).await
    };
    tokio::select! {
        decided = by_tls => decided,
        Ok(connected) = by_quic => Ok(connected),
    }
}

async fn connect_tls(
    options: &SessionOptions,
    route: &Route,
    config: rustls::ClientConfig,
) -> io::Result<Connected> {
    let name = ServerName::try_from(route.host.clone()).map_err(io::Error::other)?;
    let connecting = stream::connect_tcp(route, settings::socket(options, route));
    let limit = if options.identities.is_empty() { Duration::MAX } else { NODE_CONNECT_TIMEOUT };
    let socket = tokio::time::timeout(limit, connecting).await??;
    let secured = TlsConnector::from(Arc::new(config)).connect(name, socket).await?;
    let expiry = secured.get_ref().1.peer_certificates().and_then(certificate::expiry);
    Ok((Box::new(secured), expiry))
}

async fn connect_quic(route: &Route, config: rustls::ClientConfig) -> io::Result<Connected> {
    let connection = stream::connect_quic(route, config).await?;
    let chain =
        connection.peer_identity().and_then(|chain| chain.downcast::<Vec<CertificateDer<'static>>>().ok());
    let streams = connection.open_bi().await.map_err(io::Error::other)?;
    Ok((stream::quic_stream(streams), chain.and_then(|chain| certificate::expiry(&chain))))
}
