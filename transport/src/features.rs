//! zenoh configuration keys that have no effect here or are harmful. zenoh accepts all keys regardless of the
//! features it was built with. The enabled features are those of `zenoh` in this workspace's `Cargo.toml`.

use serde_json::Value;

use crate::settings::ZenohSettings;

/// The built-in link protocols.
pub(crate) const PROTOCOLS: [&str; 4] = ["tcp", "tls", "quic", "udp"];

/// The values for which a key is rejected.
#[derive(Clone, Copy)]
enum Refused {
    /// Any value.
    Given,
    /// When enabled.
    On,
    /// When greater than one.
    Many,
}

const NOT_BUILT_IN: &str = "is not built into this program";
const IGNORED: &str = "has no effect since zenoh 1.9";

const KEYS: &[(&str, Refused, &str)] = &[
    ("plugins", Refused::Given, "has no effect: this program does not support zenoh plugins"),
    ("plugins_loading/enabled", Refused::On, "has no effect: this program does not support zenoh plugins"),
    ("stats", Refused::Given, NOT_BUILT_IN),
    ("routing/peer", Refused::Given, IGNORED),
    ("routing/router/peers_failover_brokering", Refused::Given, IGNORED),
    ("transport/auth/pubkey", Refused::Given, NOT_BUILT_IN),
    ("transport/link/unixpipe", Refused::Given, NOT_BUILT_IN),
    ("transport/shared_memory/enabled", Refused::On, NOT_BUILT_IN),
    ("transport/unicast/lowlatency", Refused::On, "drops messages larger than 64 KiB"),
    (
        "transport/unicast/max_links",
        Refused::Many,
        "must not exceed 1: multiple links per session are not built in",
    ),
];

/// Returns the first rejected key and the reason.
pub(crate) fn refused(config: &ZenohSettings) -> Option<(String, String)> {
    let refused =
        KEYS.iter().find(|(key, refused, _)| config.get(key).is_some_and(|value| refused.holds(value)));
    if let Some((key, _, reason)) = refused {
        return Some(((*key).to_owned(), (*reason).to_owned()));
    }
    let key = "transport/link/protocols";
    let unknown =
        |protocol: &&Value| protocol.as_str().is_some_and(|protocol| !PROTOCOLS.contains(&protocol));
    let protocol = config.get(key)?.as_array()?.iter().find(unknown)?;
    Some((
        key.to_owned(),
        format!("{protocol} {NOT_BUILT_IN}; supported protocols: {}", PROTOCOLS.join(", ")),
    ))
}

/// Returns why an endpoint's protocol cannot be used, or `None` if it can.
pub(crate) fn refused_endpoint(endpoint: &str, config: &ZenohSettings) -> Option<String> {
    let protocol = endpoint.split('/').next().unwrap_or_default();
    if !PROTOCOLS.contains(&protocol) {
        return Some(format!("{protocol} {NOT_BUILT_IN}; supported protocols: {}", PROTOCOLS.join(", ")));
    }
    let allowed = config.get("transport/link/protocols")?.as_array()?;
    let is_allowed = allowed.iter().any(|allowed| allowed == protocol);
    (!is_allowed).then(|| format!("{protocol} is not listed in config.transport.link.protocols"))
}

impl Refused {
    fn holds(self, value: &Value) -> bool {
        match self {
            Refused::Given => is_non_empty(value),
            Refused::On => *value == true,
            Refused::Many => value.as_u64().is_some_and(|links| links > 1),
        }
    }
}

/// Returns whether the value is non-empty, searching nested maps.
fn is_non_empty(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Object(fields) => fields.values().any(is_non_empty),
        Value::Array(items) => !items.is_empty(),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn key(config: Value) -> Option<String> {
        let Value::Object(config) = config else { panic!("not a map") };
        refused(&ZenohSettings::new(&config)).map(|(key, _)| key)
    }

    #[test]
    fn unsupported_or_harmful_settings_are_rejected_by_name() {
        for (config, expected) in [
            (json!({"plugins": {"rest": {"http_port": 8000}}}), "plugins"),
            (json!({"plugins_loading": {"enabled": true}}), "plugins_loading/enabled"),
            (json!({"transport": {"auth": {"pubkey": {"key_size": 512}}}}), "transport/auth/pubkey"),
            (
                json!({"transport": {"unicast": {"lowlatency": true, "qos": {"enabled": false}}}}),
                "transport/unicast/lowlatency",
            ),
            (json!({"transport": {"unicast": {"max_links": 2}}}), "transport/unicast/max_links"),
            (json!({"transport": {"shared_memory": {"enabled": true}}}), "transport/shared_memory/enabled"),
            (json!({"transport": {"link": {"protocols": ["tcp", "ws"]}}}), "transport/link/protocols"),
            (json!({"routing": {"peer": {"mode": "linkstate"}}}), "routing/peer"),
            (json!({"stats": {"filters": [{"key": "a"}]}}), "stats"),
            (json!({"transport/unicast/lowlatency": "true"}), "transport/unicast/lowlatency"),
        ] {
            assert_eq!(key(config).as_deref(), Some(expected));
        }
    }

    #[test]
    fn disabled_or_supported_settings_are_accepted() {
        for config in [
            json!({"plugins": {}, "plugins_loading": {"enabled": false}, "stats": {"filters": []}}),
            json!({"transport": {"unicast": {"lowlatency": false, "max_links": 1, "compression": {"enabled": true}}}}),
            json!({"transport": {"shared_memory": {"enabled": false, "mode": "lazy"}, "auth": {"pubkey": {"key_size": null}}}}),
            json!({"transport": {"auth": {"usrpwd": {"user": "a", "password": "b"}}, "link": {"protocols": ["tls"]}}}),
        ] {
            assert_eq!(key(config), None);
        }
    }

    #[test]
    fn an_endpoint_needs_a_protocol_that_is_built_in_and_allowed() {
        let Value::Object(tls) = json!({"transport": {"link": {"protocols": ["tls"]}}}) else {
            panic!("not a map")
        };
        let (tls, none) = (ZenohSettings::new(&tls), ZenohSettings::default());
        assert_eq!(refused_endpoint("tcp/127.0.0.1:1", &none), None);
        assert!(refused_endpoint("ws/127.0.0.1:1", &none).unwrap().contains("ws is not built"));
        assert_eq!(refused_endpoint("tls/127.0.0.1:1", &tls), None);
        assert!(refused_endpoint("tcp/127.0.0.1:1", &tls).unwrap().contains("protocols"));
    }
}
