//! Compares endpoints such as `tcp/10.0.0.7:7448` by the address they resolve to. All nodes can be given the
//! same node list, and each recognizes itself in it regardless of spelling.

use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs, UdpSocket};

/// zenoh's name for a link over a Unix socket.
pub(crate) const LOCAL_PROTOCOL: &str = "unixsock-stream";

/// Protocol, host and port of an endpoint.
struct Address<'a> {
    protocol: &'a str,
    host: &'a str,
    port: u16,
}

impl<'a> Address<'a> {
    fn parse(endpoint: &'a str) -> Option<Self> {
        let plain = endpoint.split(['?', '#']).next()?;
        let (protocol, address) = plain.split_once('/')?;
        let (host, port) = address.rsplit_once(':')?;
        let host = host.trim_start_matches('[').trim_end_matches(']');
        Some(Address { protocol, host, port: port.parse().ok()? })
    }

    /// Returns the IP address without a DNS lookup. Names of this machine map to the loopback address.
    fn ip(&self) -> Option<IpAddr> {
        let names_this_machine = self.host.eq_ignore_ascii_case("localhost")
            || self.host.eq_ignore_ascii_case(&crate::platform::host_name());
        self.host.parse().ok().or_else(|| names_this_machine.then_some(IpAddr::V4(Ipv4Addr::LOCALHOST)))
    }

    /// Returns whether a listener on this address is reachable at `ip`.
    fn covers(&self, ip: IpAddr) -> bool {
        self.ip().is_some_and(|own| own == ip || (own.is_unspecified() && is_local(ip)))
    }
}

/// Returns whether the address belongs to this machine, by trying to bind it. Sends nothing.
fn is_local(ip: IpAddr) -> bool {
    ip.is_loopback() || UdpSocket::bind((ip, 0)).is_ok()
}

/// Expands an endpoint entered by a user: `HOST:PORT` is short for `tcp/HOST:PORT`.
///
/// # Errors
/// Returns a description of the accepted forms.
pub fn complete(text: &str) -> Result<String, &'static str> {
    let has_port = || text.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    match text {
        named if named.contains('/') => Ok(named.to_owned()),
        address if has_port() => Ok(format!("tcp/{address}")),
        _ => Err("expected HOST:PORT or a zenoh endpoint such as tcp/10.0.0.1:7447"),
    }
}

/// Returns the same endpoint on an ephemeral loopback port, for a trial listener.
pub fn on_free_port(listen: &str) -> Option<String> {
    let settings = listen.find(['?', '#']).map_or("", |at| &listen[at..]);
    Address::parse(listen).map(|address| format!("{}/127.0.0.1:0{settings}", address.protocol))
}

fn leads_to(listen: &[String], endpoint: &str, ips: impl Fn(&Address<'_>) -> Vec<IpAddr>) -> bool {
    let plain = |endpoint: &str| endpoint.split(['?', '#']).next().map(str::to_ascii_lowercase);
    if listen.iter().any(|own| plain(own) == plain(endpoint)) {
        return true;
    }
    let Some(to) = Address::parse(endpoint) else { return false };
    let same_port_and_protocol =
        |own: &Address<'_>| own.port == to.port && own.protocol.eq_ignore_ascii_case(to.protocol);
    let listeners: Vec<_> = listen
        .iter()
        .filter_map(|own| Address::parse(own))
        .filter(|own| own.port != 0 && same_port_and_protocol(own))
        .collect();
    !listeners.is_empty() && ips(&to).into_iter().any(|ip| listeners.iter().any(|own| own.covers(ip)))
}

/// Returns whether `endpoint` refers to a listener in `listen`, without a DNS lookup. Addresses of this
/// machine, its host name and `localhost` match; other names do not.
pub fn is_own(listen: &[String], endpoint: &str) -> bool {
    leads_to(listen, endpoint, |to| to.ip().into_iter().collect())
}

/// Like [`is_own`], but resolves other names, which may take seconds. A name that does not resolve does not
/// match.
pub fn is_own_by_name(listen: &[String], endpoint: &str) -> bool {
    leads_to(listen, endpoint, |to| match to.ip() {
        Some(ip) => vec![ip],
        None => {
            (to.host, to.port).to_socket_addrs().into_iter().flatten().map(|address| address.ip()).collect()
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(listen: &str, endpoint: &str) -> bool {
        is_own(&[listen.to_owned()], endpoint)
    }

    #[test]
    fn local_address_is_detected_in_any_notation() {
        for (listen, endpoint) in [
            ("tcp/127.0.0.1:7448", "tcp/127.0.0.1:7448"),
            ("tcp/127.0.0.1:7448", "tcp/127.0.0.1:7448#iface=lo"),
            ("tcp/127.0.0.1:7448", "TCP/localhost:7448"),
            ("tcp/localhost:7448", "tcp/127.0.0.1:7448"),
            ("tcp/0.0.0.0:7448", "tcp/127.0.0.1:7448"),
            ("tcp/0.0.0.0:7448", "tcp/localhost:7448"),
            ("tcp/[::]:7448", "tcp/127.0.0.1:7448"),
            ("tcp/[::]:7448", "tcp/[::1]:7448"),
            ("tcp/node.example:7448", "tcp/node.example:7448"),
        ] {
            assert!(own(listen, endpoint), "{listen} {endpoint}");
        }
    }

    #[test]
    fn a_listener_is_tried_with_its_own_settings() {
        let tried = on_free_port("quic/[::]:7448#listen_certificate=/etc/node.pem");
        assert_eq!(tried.as_deref(), Some("quic/127.0.0.1:0#listen_certificate=/etc/node.pem"));
    }

    #[test]
    fn different_port_protocol_or_host_is_not_the_local_address() {
        for (listen, endpoint) in [
            ("tcp/127.0.0.1:7448", "tcp/127.0.0.1:7449"),
            ("tcp/0.0.0.0:7448", "tcp/127.0.0.1:7449"),
            ("tcp/0.0.0.0:7448", "udp/127.0.0.1:7448"),
            // An address reserved for documentation, which no machine has.
            ("tcp/0.0.0.0:7448", "tcp/192.0.2.1:7448"),
            ("tcp/127.0.0.1:7448", "tcp/127.0.0.2:7448"),
            ("tcp/0.0.0.0:7448", "tcp/node.example:7448"),
            ("tcp/127.0.0.1:0", "tcp/127.0.0.1:0x"),
        ] {
            assert!(!own(listen, endpoint), "{listen} {endpoint}");
        }
    }

    #[test]
    fn host_name_is_compared_by_its_resolved_addresses() {
        let listen = ["tcp/0.0.0.0:7448".to_owned()];
        let found = |ip: &str| vec![ip.parse().unwrap()];
        assert!(leads_to(&listen, "tcp/node.example:7448", |_| found("127.0.0.1")));
        assert!(!leads_to(&listen, "tcp/node.example:7448", |_| found("192.0.2.1")));
        assert!(!leads_to(&listen, "tcp/node.example:7448", |_| Vec::new()));
    }
}
