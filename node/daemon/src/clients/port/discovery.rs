//! Connects the client sessions of the nodes without a second list of peers. A node whose `zenoh.connect` is
//! empty requests the client endpoint of each other member over the cluster port, and dials it.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use odgm_shard_protocol::object::NodeId;
use odgm_transport::endpoint;
use odgm_transport::link::PeerId;
use uuid::Uuid;

use super::ClientPort;
use crate::clients::endpoint::ClientEndpoint;
use crate::config::Configuration;
use crate::member::Member;
use crate::peers::messages::{NodeReply, NodeRequest};

/// Interval between requests to a node whose endpoint is not known, and between checks for restarted and removed
/// nodes.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The interval until this node joins a cluster, which the others do at about the same time. It then doubles.
const FIRST_INTERVAL: Duration = Duration::from_millis(50);
/// The protocols on which a node is dialed, in order of preference.
const PROTOCOLS: [&str; 3] = ["tls", "tcp", "quic"];

/// The client port of another node.
struct Known {
    /// The start of the node that the endpoints belong to.
    epoch: Option<u64>,
    endpoints: Vec<String>,
}

/// Dials the other nodes as they appear on the cluster session, until they leave the cluster or change their
/// endpoint: a stranger may get the old address. Never completes while the links are open.
pub(crate) async fn dial_peers(member: Arc<Member>, port: Arc<ClientPort>) {
    let mut present = member.links.watch();
    let mut known = BTreeMap::<PeerId, Known>::new();
    let mut pause = FIRST_INTERVAL;
    loop {
        let peers = present.borrow_and_update().clone();
        let records = member.records();
        known.retain(|peer, _| peers.contains_key(peer) || records.nodes.contains_key(&NodeId(peer.0)));
        let is_current =
            |peer: &PeerId| known.get(peer).is_some_and(|known| known.epoch == member.links.epoch_of(*peer));
        let unknown: Vec<(PeerId, String)> = peers
            .iter()
            .filter(|(peer, _)| !is_current(peer))
            .map(|(peer, name)| (*peer, name.clone()))
            .collect();
        let is_settled = known.is_empty() && peers.is_empty();
        known.extend(learn(&member, &port.endpoint(), unknown).await);
        port.set_dialed(known.values().flat_map(|known| known.endpoints.clone()).collect()).await;
        pause = if member.links.cluster().is_nil() { FIRST_INTERVAL } else { RETRY_INTERVAL.min(2 * pause) };
        tokio::select! {
            changed = present.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(pause), if !is_settled => {}
        }
    }
}

/// Returns the client ports of those of the named nodes for which they can be determined now.
async fn learn(
    member: &Member,
    clients: &ClientEndpoint,
    nodes: Vec<(PeerId, String)>,
) -> Vec<(PeerId, Known)> {
    let config = &member.config;
    if !config.discovers_client_endpoints() {
        let by_ordinal = |(peer, name): (PeerId, String)| {
            // Without access control, the nodes with higher ordinals dial this one, which is enough.
            let endpoints = if config.access.is_some() { config.later_nodes(&name) } else { Vec::new() };
            (peer, Known { epoch: member.links.epoch_of(peer), endpoints })
        };
        return nodes.into_iter().map(by_ordinal).collect();
    }
    if nodes.is_empty() || member.links.cluster().is_nil() {
        return Vec::new();
    }
    let own = advertise(&member.config, clients, None).await;
    let requests = nodes.into_iter().map(|(peer, name)| request(member, peer, name, own.clone()));
    join_all(requests).await.into_iter().flatten().collect()
}

/// Returns `None` if the node does not reply, belongs to another cluster or runs an earlier version.
async fn request(
    member: &Member,
    peer: PeerId,
    name: String,
    own: Option<String>,
) -> Option<(PeerId, Known)> {
    let epoch = member.links.epoch_of(peer);
    let endpoint = match member.links.ask(peer, &NodeRequest::ClientEndpoint { own }).await {
        Ok(NodeReply::ClientEndpoint(endpoint)) if is_plain(&endpoint) => endpoint,
        _ => return None,
    };
    if endpoint::is_own(&member.config.zenoh.listen, &endpoint) {
        tracing::warn!(
            peer = name,
            endpoint,
            "cannot connect to the client port of another node, because its endpoint leads to this node; \
             set zenoh.listen to an address that the other nodes can reach"
        );
        return Some((peer, Known { epoch, endpoints: Vec::new() }));
    }
    Some((peer, Known { epoch, endpoints: vec![endpoint] }))
}

/// Replies to a node of `cluster` whose own client endpoint is `requester`.
pub(crate) async fn reply(
    member: &Member,
    clients: &ClientEndpoint,
    cluster: Uuid,
    requester: Option<String>,
) -> NodeReply {
    if cluster.is_nil() || cluster != member.links.cluster() {
        return NodeReply::Refused("this node is not a member of the requester's cluster".into());
    }
    let unknown = || NodeReply::Refused("this node has no client endpoint that other nodes can reach".into());
    advertise(&member.config, clients, requester).await.map_or_else(unknown, NodeReply::ClientEndpoint)
}

async fn advertise(
    config: &Configuration,
    clients: &ClientEndpoint,
    requester: Option<String>,
) -> Option<String> {
    let (config, bound) = (config.clone(), clients.locators());
    // Resolves host names.
    tokio::task::spawn_blocking(move || advertised(&config, &bound, requester.as_ref())).await.ok()?
}

/// Returns the endpoint at which other nodes reach this node's client port. If that port listens on all
/// addresses, the host is the one at which they reach its cluster port: the host of `cluster.listen`, this
/// node's entry in `cluster.peers`, or else the local address on the route to another node.
fn advertised(config: &Configuration, bound: &[String], requester: Option<&String>) -> Option<String> {
    let preferred = |endpoints: &[String]| -> Option<(String, String, u16)> {
        let rank = |protocol| PROTOCOLS.iter().position(|known| *known == protocol);
        let usable = endpoints.iter().filter_map(|text| parts(text)).filter(|found| rank(found.0).is_some());
        let (protocol, host, port) =
            usable.min_by_key(|(protocol, host, _)| (is_loopback(host), rank(protocol)))?;
        Some((protocol.to_owned(), host.to_owned(), port))
    };
    let (protocol, host, port) = preferred(&config.zenoh.listen)?;
    let port = if port == 0 { preferred(bound)?.2 } else { port };
    let specific =
        |text: &String| parts(text).map(|(_, host, _)| host.to_owned()).filter(|host| !is_any(host));
    let (listen, peers) = (&config.cluster.listen, config.cluster_session().connect);
    let host = Some(host)
        .filter(|host| !is_any(host))
        .or_else(|| listen.iter().find_map(specific))
        .or_else(|| config.own_peer_entry().as_ref().and_then(specific))
        .or_else(|| peers.iter().filter(|peer| endpoint::is_own_by_name(listen, peer)).find_map(specific))
        .or_else(|| requester.into_iter().chain(&peers).find_map(|other| local_host_towards(other)))?;
    Some(format!("{protocol}/{host}:{port}"))
}

/// Splits an endpoint into protocol, host and port.
fn parts(endpoint: &str) -> Option<(&str, &str, u16)> {
    let (protocol, address) = endpoint.split(['?', '#']).next()?.split_once('/')?;
    let (host, port) = address.rsplit_once(':')?;
    Some((protocol, host, port.parse().ok()?))
}

/// Endpoint options can name local files, so another node must not set them.
fn is_plain(endpoint: &str) -> bool {
    !endpoint.contains(['?', '#'])
        && parts(endpoint).is_some_and(|(protocol, host, _)| PROTOCOLS.contains(&protocol) && !is_any(host))
}

fn is_any(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse().is_ok_and(|address: IpAddr| address.is_unspecified())
}

fn is_loopback(host: &str) -> bool {
    host == "localhost"
        || host.trim_matches(['[', ']']).parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

/// Asks the kernel for the source address of the route to an endpoint. Sends nothing.
fn local_host_towards(endpoint: &str) -> Option<String> {
    let (_, host, port) = parts(endpoint)?;
    let remote = format!("{host}:{port}").to_socket_addrs().ok()?.next()?;
    let socket = UdpSocket::bind(if remote.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect(remote).ok()?;
    Some(match socket.local_addr().ok()? {
        SocketAddr::V4(local) => local.ip().to_string(),
        SocketAddr::V6(local) => format!("[{}]", local.ip()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn a_node_advertises_the_host_at_which_its_peers_reach_it() {
        let (any, requester) = ("tcp/0.0.0.0:2", Some("tcp/127.0.0.1:9".to_owned()));
        for (clients, cluster, peers, requester, expected) in [
            ("tcp/a:1", "tcp/b:2", "", None, Some("tcp/a:1")),
            ("quic/a:1 tls/a:3#listen_private_key_file=k", any, "", None, Some("tls/a:3")),
            ("tls/127.0.0.1:1 tcp/localhost:2 tcp/a:3", any, "", None, Some("tcp/a:3")),
            ("tcp/a:0", any, "", None, Some("tcp/a:4711")),
            ("tcp/[::]:1", "tcp/b:2", "", None, Some("tcp/b:1")),
            ("tcp/0.0.0.0:1", any, "tcp/n-0.grid:2 tcp/n-1.grid:2", None, Some("tcp/n-1.grid:1")),
            ("tcp/0.0.0.0:1", any, "tcp/n-{ordinal}.grid:2", None, Some("tcp/n-1.grid:1")),
            ("tcp/0.0.0.0:1", any, "tcp/127.0.0.2:3 tcp/127.0.0.3:2", None, Some("tcp/127.0.0.3:1")),
            ("tcp/0.0.0.0:1", any, "tcp/127.0.0.1:3", None, Some("tcp/127.0.0.1:1")),
            ("tcp/0.0.0.0:1", any, "", requester.as_ref(), Some("tcp/127.0.0.1:1")),
            ("tcp/0.0.0.0:1", any, "", None, None),
            ("", any, "", None, None),
        ] {
            let mut config = Configuration::default();
            config.node.name = "n-1".to_owned();
            config.zenoh.listen = list(clients);
            (config.cluster.listen, config.cluster.peers) = (list(cluster), list(peers));
            let found = advertised(&config, &list("tcp/a:4711"), requester);
            assert_eq!(found.as_deref(), expected, "{clients}, {cluster}, {peers}");
        }
    }

    #[test]
    fn only_a_network_endpoint_without_options_is_dialed() {
        assert!(is_plain("tcp/a:1") && is_plain("tls/[::1]:1"));
        for endpoint in
            ["tls/a:1#root_ca_certificate_file=x", "unixsock-stream//a:1", "tcp/0.0.0.0:1", "tcp/a", ""]
        {
            assert!(!is_plain(endpoint), "{endpoint}");
        }
    }
}
