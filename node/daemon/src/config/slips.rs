//! Recognizes environment variables that were meant to protect a port, and would be ignored as they are written.
//!
//! An unknown key in the file is an error. An unknown variable cannot be one, because Kubernetes and users set
//! their own variables with the same prefix.

use std::net::IpAddr;

use odgm_transport::spelling::{slips, squashed};

/// The keys that decide who can use a port, each with the shorter names that are likely to be written for it.
const PROTECTING: &[(&str, &[&str])] = &[
    ("access", &[]),
    ("cluster.listen", &[]),
    ("cluster.secret_file", &["secret_file", "cluster.secret", "cluster.secret_path"]),
    ("http.certificate_file", &["http.certificate", "http.cert_file", "http.cert"]),
    ("http.data", &[]),
    ("http.key_file", &["http.key"]),
    ("http.listen", &[]),
    (
        "http.token_file",
        &["token_file", "http.token", "http.token_path", "http.auth_token", "http.bearer_token"],
    ),
    ("http.trust_localhost", &["trust_localhost"]),
    ("zenoh.config", &[]),
    ("zenoh.config.transport.auth.usrpwd.dictionary_file", &[]),
    ("zenoh.config.transport.link.tls.enable_mtls", &[]),
    ("zenoh.listen", &[]),
];
/// The sections whose keys all protect the client port.
const SECTIONS: [&str; 6] = [
    "access.users",
    "access.certificates",
    "access.roles",
    "access.listeners",
    "access.routers",
    "zenoh.config.access_control",
];

/// Returns the protecting key or section that an ignored variable was probably meant to set.
pub(super) fn intended_key(name: &str, value: &str) -> Option<&'static str> {
    let name = squashed(name);
    // An empty variable would protect nothing under any name.
    let fits = |key: &&str| !value.is_empty() && (!key.ends_with("listen") || value.contains(':'));
    if let Some(rest) = name.strip_prefix("odgm") {
        return resembled_key(rest, value).filter(fits);
    }
    // Other programs have similar prefixes, so a slip in the prefix must be the only one.
    let splits = (3..=5).filter_map(|at| name.split_at_checked(at));
    let mut rests = splits.filter(|(prefix, _)| slips(prefix, "odgm").is_some()).map(|(_, rest)| rest);
    let keys = PROTECTING.iter().map(|(key, _)| *key).filter(|key| key.contains('.'));
    rests
        .find_map(|rest| {
            keys.clone()
                .find(|key| squashed(key) == rest)
                .or_else(|| SECTIONS.into_iter().find(|key| rest.starts_with(&squashed(key))))
        })
        .filter(fits)
}

/// Returns the key that the name of a variable resembles. `name` is squashed, and has no prefix.
fn resembled_key(name: &str, value: &str) -> Option<&'static str> {
    let distance = |key: &str, aliases: &[&str]| {
        let is_alias = aliases.iter().any(|alias| squashed(alias) == name)
            || key.ends_with("mtls") && name.ends_with("mtls");
        // `ODGM_HTTP=token_file:/x` is text, where a map was meant.
        let is_in_value = key.split_once('.').is_some_and(|(section, inner)| {
            section == name && inner.contains('_') && squashed(value).contains(&squashed(inner))
        });
        slips(name, key).or_else(|| (is_alias || is_in_value).then_some(0))
    };
    let begins_like = |section: &&str| {
        (1..=name.len()).any(|end| slips(&name[..end], section).is_some_and(|slips| slips <= 1))
    };
    let closest = PROTECTING.iter().filter_map(|(key, aliases)| Some((distance(key, aliases)?, *key))).min();
    closest.map(|(_, key)| key).or_else(|| SECTIONS.into_iter().find(begins_like))
}

/// Returns the protecting key that an unknown key was probably meant to be, whatever its place in the file.
pub(super) fn misplaced_key(key: &str) -> Option<&'static str> {
    let key = key.split([':', '=', ' ']).next().unwrap_or(key);
    let names = |known: &&str| {
        let last = known.rsplit('.').next().filter(|last| last.contains('_') || *last == "access");
        slips(key, known).is_some() || last.is_some_and(|last| slips(key, last).is_some())
    };
    PROTECTING.iter().map(|(known, _)| *known).chain(SECTIONS).find(names)
}

/// Returns whether Kubernetes sets this variable for a service, whatever the service is called.
pub(super) fn is_service_link(name: &str, value: &str) -> bool {
    let is_address = ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme));
    match name {
        _ if value.parse::<IpAddr>().is_ok() => name.ends_with("_SERVICE_HOST") || name.ends_with("P_ADDR"),
        _ if value.parse::<u16>().is_ok() => {
            name.contains("_SERVICE_PORT") || name.contains("_PORT_") && name.ends_with("P_PORT")
        }
        _ => is_address && name.contains("_PORT") || name.ends_with("P_PROTO"),
    }
}

/// Returns the variable that sets a key.
pub(super) fn variable_of(key: &str) -> String {
    format!("ODGM_{}", key.replace('.', "__").to_ascii_uppercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slips_are_told_from_unrelated_variables() {
        for (name, value, expected) in [
            ("ODGM_HTTP_TOKEN_FILE", "", Some("http.token_file")),
            ("ODGM_HTTP_TOKN_FILE", "", Some("http.token_file")),
            ("odgm_http__token_file", "", Some("http.token_file")),
            ("OGDM_HTTP__TOKEN_FILE", "", Some("http.token_file")),
            ("ODGM_TOKEN_FILE", "", Some("http.token_file")),
            ("ODGM_HTTP", "token_file:/x", Some("http.token_file")),
            ("ODGM_CLUSTER_SECRET", "", Some("cluster.secret_file")),
            ("ODGM_ACESS", "", Some("access")),
            ("ODGM_ACCESS_USERS_A_PASSWORD", "", Some("access.users")),
            ("ODGM_ZENOH_CONFIG_TRANSPORT_LINK_TLS_ENABLE_MTLS", "", Some(PROTECTING[11].0)),
            ("ODGM_HTTP", "http://grid:8090", None),
            ("ODG_HTTP__TOKEN_FILE", "", Some("http.token_file")),
            ("ODGM_ACESS_USERS_A_PASSWORD", "", Some("access.users")),
            ("ODGM_TLS_ENABLE_MTLS", "", Some(PROTECTING[11].0)),
            ("ODGM_CLUSTER_LIST", "a,b", None),
            ("ODGM_HTTP_PORT", "8090", None),
            ("ODGM_LOCK_TOKEN", "7", None),
            ("ODGM_NODE_NAME", "a", None),
            ("ODGM_ACCESS_LOG", "a", None),
            ("ODOO_HTTP_LISTEN", "", None),
            ("HTTP_TOKEN_FILE", "", None),
            ("Ö", "", None),
        ] {
            assert_eq!(intended_key(name, if value.is_empty() { "a:1" } else { value }), expected, "{name}");
            assert_eq!(intended_key(name, ""), None);
        }
    }
}
