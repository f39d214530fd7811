//! The sender of a request, as far as its connection and its headers tell.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use axum::extract::Request;
use axum::http::{HeaderName, Version};

/// The source address of the connections that Istio's sidecar passes on.
const SIDECAR: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 6));
/// The headers that proxies add, besides `X-Forwarded-*` and `X-Envoy-*`.
const FORWARDING: [&str; 6] =
    ["forwarded", "via", "x-real-ip", "x-client-ip", "true-client-ip", "cf-connecting-ip"];
/// Longer text from a caller is truncated in the log.
const LOGGED_CHARS: usize = 128;

/// The two ends of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Addresses {
    pub(super) remote: SocketAddr,
    pub(super) local: SocketAddr,
}

#[derive(Debug, Clone)]
pub(super) struct Caller {
    pub(super) address: SocketAddr,
    /// Whether the request began on this machine, rather than at a caller of a proxy on it.
    pub(super) is_local: bool,
    /// The address that a proxy reports. The caller may have made it up, so it is only logged.
    pub(super) forwarded_for: Option<String>,
}

impl Caller {
    pub(super) fn of(Addresses { remote, local }: Addresses, request: &Request) -> Self {
        let headers = request.headers();
        let is_forwarding = |name: &HeaderName| {
            let name = name.as_str();
            FORWARDING.contains(&name) || name.starts_with("x-forwarded-") || name.starts_with("x-envoy-")
        };
        // By default nginx adds no header, but uses HTTP/1.0.
        let is_forwarded = headers.keys().any(is_forwarding) || request.version() < Version::HTTP_11;
        let (from, to) = (remote.ip().to_canonical(), local.ip().to_canonical());
        let reported =
            ["x-forwarded-for", "forwarded", "x-real-ip"].iter().find_map(|name| headers.get(*name));
        Caller {
            address: remote,
            is_local: from.is_loopback() && from != SIDECAR && to.is_loopback() && !is_forwarded,
            forwarded_for: reported.map(|value| loggable(&String::from_utf8_lossy(value.as_bytes()))),
        }
    }
}

/// Quotes, escapes and truncates text from a caller.
pub(super) fn loggable(text: &str) -> String {
    format!("{:?}", text.chars().take(LOGGED_CHARS).collect::<String>())
}
