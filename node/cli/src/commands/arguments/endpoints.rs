//! The spellings of an endpoint in `--connect` and in contexts.

use std::net::Ipv6Addr;

use odgm_transport::endpoint;

const DEFAULT_PORT: u16 = 7447;
const PROTOCOLS: [&str; 4] = ["tcp", "tls", "quic", "udp"];

/// Like [`endpoint::complete`], but also accepts `PROTOCOL://`, and a host without a port.
pub(super) fn complete(text: &str) -> Result<String, &'static str> {
    let url = text.split_once("://").map(|(protocol, rest)| (protocol, rest.trim_end_matches('/')));
    match url.or_else(|| text.split_once('/')) {
        Some((protocol, address)) if PROTOCOLS.contains(&protocol) => {
            Ok(format!("{protocol}/{}", with_port(address)))
        }
        Some(_) => endpoint::complete(text),
        None => endpoint::complete(&with_port(text)),
    }
}

fn with_port(address: &str) -> String {
    let bracketed = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let is_name = address.chars().all(|letter| letter.is_ascii_alphanumeric() || "-._".contains(letter));
    // A number alone was meant as a port.
    let is_host = bracketed.is_some_and(|ip| ip.parse::<Ipv6Addr>().is_ok())
        || (is_name && !address.chars().all(|letter| letter.is_ascii_digit()));
    if is_host { format!("{address}:{DEFAULT_PORT}") } else { address.to_owned() }
}
