//! Reads the parts of an endpoint, `protocol/host:port?metadata#options`, that decide who can use it.

use std::net::IpAddr;

use odgm_transport::settings::ZenohSettings;
use odgm_transport::spelling::{slips, squashed};

/// The setting that makes a listener require client certificates.
pub(super) const MUTUAL_TLS: &str = "transport/link/tls/enable_mtls";
/// The setting that makes zenoh require logins.
pub(super) const DICTIONARY: &str = "transport/auth/usrpwd/dictionary_file";
const MUTUAL_OPTION: &str = "enable_mtls";

/// Returns the host of an endpoint, or of `host:port`.
pub(super) fn host(endpoint: &str) -> &str {
    let locator = endpoint.split(['?', '#']).next().unwrap_or_default();
    let address = locator.split_once('/').map_or(locator, |(_, address)| address);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

pub(super) fn port(endpoint: &str) -> Option<u16> {
    endpoint.split(['?', '#']).next()?.rsplit_once(':')?.1.parse().ok()
}

/// Returns whether two listeners need the same socket.
pub(super) fn collide(one: &str, other: &str) -> bool {
    let is_udp = |endpoint: &str| endpoint.starts_with("udp/") || endpoint.starts_with("quic/");
    let covers = |any: &str, other: &str| any == "::" || any == "0.0.0.0" && !other.contains(':');
    let (first, second) = (host(one), host(other));
    port(one) == port(other)
        && is_udp(one) == is_udp(other)
        && (first == second || covers(first, second) || covers(second, first))
}

pub(super) fn is_multicast(endpoint: &str) -> bool {
    host(endpoint).parse::<IpAddr>().is_ok_and(|ip| ip.is_multicast())
}

pub(super) fn is_loopback(endpoint: &str) -> bool {
    let host = host(endpoint);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}

pub(super) fn is_encrypted(endpoint: &str) -> bool {
    endpoint.starts_with("tls/") || endpoint.starts_with("quic/")
}

/// Returns whether a listener requires client certificates. As in zenoh, its own option overrides the setting.
pub(super) fn is_mutual(endpoint: &str, settings: &ZenohSettings) -> bool {
    let own = options(endpoint).find(|(name, _)| *name == MUTUAL_OPTION).map(|(_, value)| value == "true");
    is_encrypted(endpoint) && own.or_else(|| settings.flag(MUTUAL_TLS)) == Some(true)
}

/// Returns why an endpoint that mentions mutual TLS would not require it. zenoh ignores options that it does not know.
pub(super) fn mutual_tls_slip(endpoint: &str) -> Option<&'static str> {
    let resembles = |name: &str| {
        let last = name.rsplit(['/', '.']).next().unwrap_or(name);
        slips(last, MUTUAL_OPTION).is_some() || squashed(last) == "mtls"
    };
    let names = endpoint.split(['?', '#', ';', '&', ',', ' ']).skip(1);
    let mentions = names.filter(|item| resembles(item.split(['=', ':']).next().unwrap_or_default())).count();
    let own: Vec<_> = options(endpoint).filter(|(name, _)| *name == MUTUAL_OPTION).collect();
    match own.as_slice() {
        [] if mentions == 0 => None,
        [(_, "true")] if !is_encrypted(endpoint) => {
            Some("must be a tls/ or quic/ endpoint, or enable_mtls has no effect")
        }
        [(_, "true" | "false")] if mentions == 1 => None,
        _ => Some(
            "must have the option as #enable_mtls=true, with ; between options; zenoh ignores other spellings",
        ),
    }
}

fn options(endpoint: &str) -> impl Iterator<Item = (&str, &str)> {
    let options = endpoint.split_once('#').map_or("", |(_, options)| options);
    options.split(';').map(|option| option.split_once('=').unwrap_or((option, "")))
}

pub(super) fn is_endpoint(text: &str) -> bool {
    let Some((protocol, rest)) = text.split_once('/') else { return false };
    let address = rest.split(['?', '#']).next().unwrap_or_default();
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    matches!(protocol, "tcp" | "tls" | "quic" | "udp")
        && !host.is_empty()
        && !host.contains(|c: char| c.is_whitespace() || c == '/')
        && port.parse::<u16>().is_ok()
}
