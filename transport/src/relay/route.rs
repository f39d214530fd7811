//! Decides which endpoints of a session go through the relay. zenoh keeps the endpoints for which it must see
//! the real link.

use std::net::IpAddr;

use serde_json::Value;
use zenoh_protocol::core::Locator;
use zenoh_util::net::{get_ipv4_ipaddrs, get_ipv6_ipaddrs};

use super::socket::SocketOptions;
use crate::options::{Mode, SessionOptions};

/// The endpoint option that matches the relay's own behavior.
const SINGLE_STREAM: &str = "multistream=0";
/// Keys by which zenoh's rules select links. Behind the relay all links are indistinguishable.
const LINK_SELECTORS: [&str; 3] = ["cert_common_names", "interfaces", "link_protocols"];

/// The transport protocol of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    Tcp,
    Tls,
    Quic,
    Udp,
}

impl Protocol {
    pub(crate) fn is_encrypted(self) -> bool {
        matches!(self, Protocol::Tls | Protocol::Quic)
    }
}

/// An endpoint that the relay can serve or dial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) protocol: Protocol,
    /// A host name or an IP address, without brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
    /// Valid [`SocketOptions`].
    pub(super) options: Option<String>,
}

impl Route {
    /// Parses an endpoint. Returns `None` for other protocols and for endpoints with zenoh link options.
    pub(crate) fn parse(endpoint: &str) -> Option<Route> {
        let plain = endpoint.strip_suffix(SINGLE_STREAM).and_then(|rest| rest.strip_suffix('?'));
        let (protocol, address) = plain.unwrap_or(endpoint).split_once('/')?;
        let protocol = match protocol {
            "tcp" => Protocol::Tcp,
            "tls" => Protocol::Tls,
            "quic" => Protocol::Quic,
            "udp" => Protocol::Udp,
            _ => return None,
        };
        let (host, port) = address.rsplit_once(':').filter(|_| !address.contains(['?', '#']))?;
        Some(Route {
            protocol,
            host: host.trim_matches(['[', ']']).to_owned(),
            port: port.parse().ok()?,
            options: None,
        })
    }

    /// Like [`Route::parse`], but accepts the options of a TCP socket.
    pub(crate) fn with_options(endpoint: &str) -> Option<Route> {
        let Some((locator, options)) = endpoint.split_once('#') else { return Route::parse(endpoint) };
        let route =
            Route::parse(locator).filter(|it| matches!(it.protocol, Protocol::Tcp | Protocol::Tls))?;
        SocketOptions::parse(options).map(|_| Route { options: Some(options.to_owned()), ..route })
    }

    pub(super) fn socket(&self) -> SocketOptions {
        self.options.as_deref().and_then(SocketOptions::parse).unwrap_or_default()
    }

    /// Returns what zenoh would announce to `receiver` for a listener of its own.
    pub(crate) fn locators(&self, receiver: IpAddr) -> Vec<Locator> {
        let (interface, is_remote) = (self.socket().interface, !receiver.is_loopback());
        let hosts = match self.host.parse().ok().filter(IpAddr::is_unspecified) {
            Some(any) => {
                let list = if any.is_ipv4() { get_ipv4_ipaddrs } else { get_ipv6_ipaddrs };
                list(interface.as_deref(), is_remote).iter().map(IpAddr::to_string).collect()
            }
            None => vec![self.host.clone()],
        };
        let at = |host| single_stream(&Route { host, options: None, ..*self }.to_string()).parse().ok();
        hosts.into_iter().filter_map(at).collect()
    }

    /// Returns the route of a listen endpoint, if the relay serves it. Unless `relays_tcp` is set, it serves plain
    /// TCP only for access control and for a router.
    pub(crate) fn listened(options: &SessionOptions, endpoint: &str, relays_tcp: bool) -> Option<Route> {
        let is_wanted = relays_tcp || options.mode == Mode::Router;
        let route = if is_wanted { Route::with_options(endpoint) } else { Route::parse(endpoint) };
        route.filter(|route| match route.protocol {
            Protocol::Udp => false,
            Protocol::Tcp if options.identities.is_empty() => is_wanted && options.can_announce_ports(),
            Protocol::Tcp | Protocol::Tls | Protocol::Quic => {
                is_relayed(options) || relays_tcp && options.can_announce_ports()
            }
        })
    }

    /// Returns the route of a connect endpoint, if the relay dials it.
    pub(crate) fn dialed(options: &SessionOptions, endpoint: &str) -> Option<Route> {
        Route::parse(endpoint).filter(|route| route.protocol.is_encrypted() && is_relayed(options))
    }
}

impl std::fmt::Display for Route {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Route { protocol, host, port, options } = self;
        let protocol = match protocol {
            Protocol::Tcp => "tcp",
            Protocol::Tls => "tls",
            Protocol::Quic => "quic",
            Protocol::Udp => "udp",
        };
        match host.contains(':') {
            true => write!(f, "{protocol}/[{host}]:{port}"),
            false => write!(f, "{protocol}/{host}:{port}"),
        }?;
        options.iter().try_for_each(|options| write!(f, "#{options}"))
    }
}

impl SessionOptions {
    /// Returns whether a gateway passes connections to this session. With access control, it can gain ports later.
    pub(crate) fn has_gateway(&self) -> bool {
        !self.identities.is_empty() && self.settings().get("access_control").is_some()
            || self.listen.iter().any(|endpoint| Route::listened(self, endpoint, false).is_some())
    }

    /// Returns the listen and connect endpoints that use zenoh's own links instead of the
    /// [relay](crate::relay).
    pub fn unrelayed_endpoints(&self) -> (Vec<&String>, Vec<&String>) {
        let connect = self.others().filter(|endpoint| Route::dialed(self, endpoint).is_none());
        (self.unrelayed_listeners(false), connect.collect())
    }

    /// Returns whether the relay checks the certificate of a node on every connection, before any message passes.
    pub(crate) fn admits_only_nodes(&self) -> bool {
        let is_encrypted =
            |endpoint: &String| Route::parse(endpoint).is_some_and(|it| it.protocol.is_encrypted());
        let (listen, connect) = self.unrelayed_endpoints();
        self.is_between_nodes()
            && listen.is_empty()
            && connect.is_empty()
            && self.listen.iter().all(is_encrypted)
    }

    /// Returns the listen endpoints that a [protecting](crate::relay::Gateway::protecting) gateway leaves to zenoh.
    pub fn unrelayed_listeners(&self, relays_tcp: bool) -> Vec<&String> {
        self.listen.iter().filter(|endpoint| Route::listened(self, endpoint, relays_tcp).is_none()).collect()
    }

    /// Returns whether zenoh treats all links alike, and announces its listeners only where the relay can correct them.
    fn can_announce_ports(&self) -> bool {
        let settings = self.settings();
        let has_other_gossip = match self.mode {
            Mode::Router => self
                .own_setting("scouting/gossip/autoconnect")
                .is_some_and(|modes| modes != Value::Array(Vec::new())),
            _ => settings.flag("scouting/gossip/multihop") == Some(true) || settings.get("gateway").is_some(),
        };
        !has_other_gossip && self.treats_links_alike()
    }

    /// Returns whether a peer that relays TCP has no connection on which gossip would bypass the relay.
    pub(crate) fn can_relay_gossip(&self) -> bool {
        self.mode == Mode::Peer
            && self.identities.is_empty()
            && self.settings().flag("scouting/gossip/enabled") != Some(false)
            && self.can_announce_ports()
            && self.unrelayed_listeners(true).is_empty()
            && self.others().all(|to| self.can_tunnel(to))
    }

    /// Returns whether a session behind a [protecting](crate::relay::Gateway::protecting) gateway dials an endpoint
    /// through the relay.
    pub fn can_tunnel(&self, endpoint: &str) -> bool {
        Route::with_options(endpoint).is_some_and(|it| it.protocol != Protocol::Udp)
            && self.treats_links_alike()
    }

    fn treats_links_alike(&self) -> bool {
        !self.settings().tree().values().any(selects_links)
    }
}

/// Returns whether a session works without zenoh seeing its real links. Gossip announces only zenoh's own
/// listeners. A session without a connect list needs no gossip, because its peers list it or learn its endpoint.
/// Nodes with access control never dial through gossip, and their rules match on users.
fn is_relayed(options: &SessionOptions) -> bool {
    let has_access_control = !options.identities.is_empty();
    let settings = options.settings();
    let mut sections =
        settings.tree().iter().filter(|(key, _)| !has_access_control || *key != "access_control");
    let gossip = settings.flag("scouting/gossip/enabled") != Some(false);
    let is_in_mesh = options.mode != Mode::Client && !options.connect.is_empty();
    !sections.any(|(_, section)| selects_links(section)) && (has_access_control || !gossip || !is_in_mesh)
}

fn selects_links(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.iter().any(|(key, value)| {
            LINK_SELECTORS.contains(&key.as_str()) && !value.is_null() || selects_links(value)
        }),
        Value::Array(items) => items.iter().any(selects_links),
        _ => false,
    }
}

/// Limits a QUIC endpoint that zenoh handles itself to one stream, unless the endpoint specifies otherwise.
pub(crate) fn single_stream(endpoint: &str) -> String {
    let (locator, config) = endpoint.split_at(endpoint.find('#').unwrap_or(endpoint.len()));
    let metadata = locator.split_once('?').map(|(_, metadata)| metadata);
    let has_chosen =
        |metadata: &str| metadata.split(';').any(|item| item.starts_with("multistream=") || item == "rel=0");
    if !endpoint.starts_with("quic/") || metadata.is_some_and(has_chosen) {
        return endpoint.to_owned();
    }
    format!("{locator}{}{SINGLE_STREAM}{config}", if metadata.is_some() { ';' } else { '?' })
}

impl SessionOptions {
    /// Returns whether a client session in `peer` mode can be spliced with those of all other nodes. Its id must then
    /// follow that of a [marked](SessionOptions::marked_for_splicing) session.
    pub fn can_splice_peers(&self) -> bool {
        let settings = self.settings();
        self.mode == Mode::Peer
            && ["id", "connect", "gateway"].iter().all(|key| settings.get(key).is_none())
            && settings.flag("transport/unicast/lowlatency") != Some(true)
            && self.connect.iter().all(|to| !to.starts_with("udp/") && Route::parse(to).is_some())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::node_identity::NodeIdentity;

    #[test]
    fn zenoh_keeps_the_endpoints_that_it_must_see() {
        let alone = SessionOptions::default();
        let mesh = SessionOptions { connect: vec!["tls/b:1".to_owned()], ..alone.clone() };
        let with = |options: &SessionOptions, key, value| {
            let mut options = options.clone();
            options.set(key, value);
            options
        };
        let guarded = SessionOptions { identities: vec![NodeIdentity::derive(b"a")], ..mesh.clone() };
        let router = SessionOptions { mode: Mode::Router, ..mesh.clone() };
        let rules = || json!({"subjects": [{"cert_common_names": ["a"]}]});
        for (options, endpoint, is_relayed) in [
            (alone.clone(), "tls/a:1", true),
            (alone.clone(), "quic/[::1]:1?multistream=0", true),
            (alone.clone(), "quic/a:1?multistream=1", false),
            (alone.clone(), "tls/a:1#iface=lo", false),
            (alone.clone(), "tcp/a:1", false),
            (router.clone(), "tcp/a:1", true),
            (with(&router, "scouting/multicast/enabled", json!(true)), "tcp/a:1", true),
            (with(&router, "scouting/gossip/autoconnect", json!({"router": []})), "tcp/a:1", true),
            (with(&router, "scouting/gossip/autoconnect", json!(["router"])), "tcp/a:1", false),
            (router.clone(), "tcp/a:1#iface=lo", true),
            (router.clone(), "tls/a:1#iface=lo;enable_mtls=true", false),
            (with(&alone, "access_control", rules()), "tls/a:1", false),
            (SessionOptions { is_dialed: true, ..alone.clone() }, "tls/a:1", true),
            (mesh.clone(), "tls/a:1", false),
            (with(&mesh, "scouting/gossip/enabled", json!(false)), "tls/a:1", true),
            (guarded.clone(), "tcp/a:1", true),
            (guarded.clone(), "udp/a:1", false),
            (with(&guarded, "access_control", rules()), "tls/a:1", true),
        ] {
            assert_eq!(
                Route::listened(&options, endpoint, false).is_some(),
                is_relayed,
                "{endpoint} {options:?}"
            );
        }
    }

    #[test]
    fn quic_has_one_stream_unless_the_endpoint_says_otherwise() {
        for (given, expected) in [
            ("quic/a:1", "quic/a:1?multistream=0"),
            ("quic/a:1?prio=1-7#iface=lo", "quic/a:1?prio=1-7;multistream=0#iface=lo"),
            ("quic/a:1?multistream=1", "quic/a:1?multistream=1"),
            ("quic/a:1?rel=0", "quic/a:1?rel=0"),
            ("tls/a:1", "tls/a:1"),
        ] {
            assert_eq!(single_stream(given), expected);
        }
    }
}
