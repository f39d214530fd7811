//! Lists the clients of a session, from what zenoh and the relay know about their connections.

use std::time::{Duration, Instant};

use zenoh_protocol::core::WhatAmI;
use zenoh_transport::unicast::TransportUnicast;

use super::workarounds::links::TransportGuard;
use crate::endpoint::LOCAL_PROTOCOL;
use crate::node_identity::NODE_USER;
use crate::options::Mode;
use crate::relay::Origins;
use crate::session::ConnectedClient;

pub(super) fn clients(links: &TransportGuard, origins: &Origins) -> Vec<ConnectedClient> {
    let is_node =
        |client: &ConnectedClient| client.login.as_ref().is_some_and(|it| it.starts_with(NODE_USER));
    let transports = links.without_nodes();
    let described = transports.iter().filter_map(|(transport, opened)| describe(transport, *opened, origins));
    described.filter(|client| !is_node(client)).collect()
}

/// See [`Session::routing_delay`](crate::Session::routing_delay). Only the relay measures round trips.
pub(super) fn routing_delay(links: &TransportGuard, origins: &Origins) -> Option<Duration> {
    let transports = links.without_nodes();
    let peers = transports.iter().filter_map(|(transport, _)| transport.get_peer().ok());
    let routing = peers.filter(|peer| peer.whatami != WhatAmI::Client);
    routing.map(|peer| origins.get(peer.zid).map_or(Duration::ZERO, |origin| origin.round_trip)).max()
}

/// Returns `None` if the transport has closed.
fn describe(transport: &TransportUnicast, opened: Instant, origins: &Origins) -> Option<ConnectedClient> {
    let peer = transport.get_peer().ok()?;
    let link = peer.links.first()?;
    let (address, certificate) = if link.dst.protocol().as_str() == LOCAL_PROTOCOL {
        origins
            .get(peer.zid)
            .map_or((None, None), |it| (Some(it.address.to_string()), it.certificate.clone()))
    } else {
        let address = format!("{}/{}", link.dst.protocol().as_str(), link.dst.address().as_str());
        (Some(address), link.auth_identifier.get_cert_common_name().map(str::to_owned))
    };
    Some(ConnectedClient {
        id: peer.zid.to_string(),
        mode: match peer.whatami {
            WhatAmI::Client => Mode::Client,
            WhatAmI::Peer => Mode::Peer,
            WhatAmI::Router => Mode::Router,
        },
        address,
        login: transport.get_auth_ids().ok()?.username().cloned(),
        certificate,
        age: opened.elapsed(),
    })
}
