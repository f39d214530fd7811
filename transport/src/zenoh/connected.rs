//! Lists and probes the clients of a session, from what zenoh and the relay know about their connections.

use std::time::Instant;

use zenoh_protocol::core::{Priority, WhatAmI};
use zenoh_protocol::network::NetworkMessage;
use zenoh_transport::unicast::TransportUnicast;

use super::workarounds::links::TransportGuard;
use crate::endpoint::LOCAL_PROTOCOL;
use crate::node_identity::NODE_USER;
use crate::options::Mode;
use crate::relay::Origins;
use crate::session::{ConnectedClient, Probe};
use crate::timer::BoxFuture;

pub(super) fn clients(links: &TransportGuard, origins: &Origins) -> Vec<ConnectedClient> {
    let is_node =
        |client: &ConnectedClient| client.login.as_ref().is_some_and(|it| it.starts_with(NODE_USER));
    let transports = links.without_nodes();
    let described = transports.iter().filter_map(|(transport, opened)| describe(transport, *opened, origins));
    described.filter(|client| !is_node(client)).collect()
}

/// See [`Session::probe_routers`](crate::Session::probe_routers).
pub(super) fn probe_routers(links: &TransportGuard, origins: &Origins) -> Vec<Probe> {
    let probe = |(transport, opened): &(TransportUnicast, Instant)| {
        let router = describe(transport, *opened, origins).filter(|it| it.mode != Mode::Client)?;
        let id = transport.get_zid().ok()?;
        let send = |mut probe: NetworkMessage| drop(transport.schedule(probe.as_mut()));
        let answered: BoxFuture<'static, ()> =
            match links.protection.get().and_then(|it| it.probes.send(id, Priority::Background, send)) {
                Some(answered) => Box::pin(answered),
                None => Box::pin(std::future::pending()),
            };
        Some(Probe { peer: router.address.unwrap_or(router.id), answered })
    };
    links.without_nodes().iter().filter_map(probe).collect()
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
