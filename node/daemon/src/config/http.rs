//! The `http` section.

use std::net::Ipv6Addr;

use odgm_shard_protocol::quantity::Size;
use serde::{Deserialize, Serialize};

/// The connections that are accepted beyond the limits, to answer probes and to tell other callers to retry.
pub(crate) const SPARE_CONNECTIONS: u32 = 512;

/// The HTTP port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct HttpSection {
    /// `host:port`. Default `127.0.0.1:8090`.
    pub listen: String,
    /// A file with the token that remote callers must send as `Authorization: Bearer TOKEN` for everything
    /// except the probes, or empty for none.
    pub token_file: String,
    /// Whether callers on this machine need no token, unless their request is marked as forwarded. Turn it off
    /// if a proxy runs on this machine. Default `true`.
    pub trust_localhost: bool,
    /// Whether objects can be read and written over HTTP. By default they cannot, except that a node without a
    /// configuration file and without `access`, whose HTTP port listens on localhost, lets them be read.
    pub data: Option<bool>,
    /// The host names under which the console and the data are served, besides `localhost` and IP addresses.
    pub hosts: Vec<String>,
    /// The origins of the web pages that may send requests, such as `https://dash.example`. Logins and roles
    /// still apply.
    pub origins: Vec<String>,
    /// A PEM file with the certificate chain, or empty for HTTP without TLS. A renewed file needs no restart.
    pub certificate_file: String,
    /// A PEM file with the private key of the certificate.
    pub key_file: String,
    /// The limits of each kind of request.
    pub limits: HttpLimits,
}

impl Default for HttpSection {
    fn default() -> Self {
        HttpSection {
            listen: "127.0.0.1:8090".into(),
            token_file: String::new(),
            trust_localhost: true,
            data: None,
            hosts: Vec::new(),
            origins: Vec::new(),
            certificate_file: String::new(),
            key_file: String::new(),
            limits: HttpLimits::default(),
        }
    }
}

/// Returns whether a browser can send this text as `Origin` (RFC 6454, 6.2), apart from its case.
pub(super) fn is_origin(text: &str) -> bool {
    let (default_port, authority) = match text.split_once("://") {
        Some(("http", authority)) => (80, authority),
        Some(("https", authority)) => (443, authority),
        _ => return false,
    };
    let with_port = authority.rsplit_once(':').filter(|_| !authority.ends_with(']'));
    let host = with_port.map_or(authority, |(host, _)| host);
    let is_host = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._".contains(&it)),
    };
    let is_port =
        |port: &str| !port.starts_with(['0', '+']) && port.parse().is_ok_and(|it: u16| it != default_port);
    is_host && with_port.is_none_or(|(_, port)| is_port(port))
}

/// The limits of the HTTP port. Probes and metrics are exempt from all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct HttpLimits {
    /// The maximum number of connections, without those that serve a list, an event stream or a wait.
    pub connections: u32,
    /// The maximum number of open event streams.
    pub event_streams: u32,
    /// The maximum number of lists and replays in progress.
    pub lists: u32,
    /// The maximum number of requests that wait for a lock or a claim.
    pub waits: u32,
    /// The maximum total size of the request bodies in memory. Bodies of up to 16 KiB do not count.
    pub body_bytes: Size,
    /// The maximum total size of the large values that wait for their readers. It applies separately to reads,
    /// lists and event streams.
    pub response_bytes: Size,
}

impl Default for HttpLimits {
    fn default() -> Self {
        HttpLimits {
            connections: 2_048,
            event_streams: 2_048,
            lists: 1_024,
            waits: 1_024,
            body_bytes: Size::mib(64),
            response_bytes: Size::mib(128),
        }
    }
}

impl HttpLimits {
    /// Returns the limits that count connections, with their keys.
    pub(crate) fn counts(&mut self) -> [(&'static str, &mut u32); 4] {
        [
            ("http.limits.connections", &mut self.connections),
            ("http.limits.event_streams", &mut self.event_streams),
            ("http.limits.lists", &mut self.lists),
            ("http.limits.waits", &mut self.waits),
        ]
    }

    /// Returns the number of connections if every kind is at its limit.
    pub(crate) fn all_connections(mut self) -> u64 {
        self.counts().iter().map(|(_, count)| u64::from(**count)).sum::<u64>() + u64::from(SPARE_CONNECTIONS)
    }
}
