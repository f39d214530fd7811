//! Session options and the zenoh configuration built from them.
//!
//! This crate's options are applied first, and raw zenoh keys (`config`) override them. A key or value that
//! zenoh does not know is rejected with its path before anything is opened.

mod between;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use zenoh::config::EndPoint;

use crate::bandwidth::{LARGEST_REQUEST, WAIT_BEFORE_CLOSE, WAIT_BESIDE_NODES};
use crate::endpoint::LOCAL_PROTOCOL;
use crate::node_identity::NodeIdentity;
use crate::redact::strip_source_locations;
use crate::settings::ZenohSettings;
use crate::{Error, Result, endpoint, features, observer, redact, spelling};

/// The role of a session in the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// A member of a full mesh; serves the clients that connect to it.
    #[default]
    Peer,
    /// Connected to a single node, which routes its messages.
    Client,
    /// Relays messages for other sessions.
    Router,
}

impl Mode {
    fn name(self) -> &'static str {
        match self {
            Mode::Peer => "peer",
            Mode::Client => "client",
            Mode::Router => "router",
        }
    }
}

/// Default limit on the number of sessions that a node serves.
pub const MOST_SESSIONS: usize = 10_000;

/// Options for opening a session.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SessionOptions {
    /// `peer`, `client` or `router`. Default `peer`.
    pub mode: Mode,
    /// Endpoints to listen on, such as `tcp/0.0.0.0:7447`; must be empty for a client. Default none.
    pub listen: Vec<String>,
    /// Endpoints to connect to. Endpoints that refer to `listen` are skipped, so all nodes can use the same
    /// list. Default none.
    pub connect: Vec<String>,
    /// Whether peers connect to this session even though `connect` lists none.
    #[serde(skip)]
    pub is_dialed: bool,
    /// Maximum number of concurrently connected sessions; further ones are refused. Default 10,000.
    pub sessions: usize,
    /// Raw zenoh configuration as nested maps or paths, merged over the defaults of this crate. Read it through
    /// [`SessionOptions::settings`].
    pub config: Map<String, Value>,
    /// Accepted names in peer certificates. If empty, any name is accepted, and so is a peer without one.
    #[serde(skip)]
    pub certified: Vec<String>,
    /// The node identities of a cluster with access control, this node's first; empty for any other session.
    /// Nodes use them to authenticate each other over TLS and QUIC.
    #[serde(skip)]
    pub identities: Vec<NodeIdentity>,
    /// Opening fails if no endpoint of `connect` responds within this time. With `None`, the session opens
    /// immediately and keeps retrying in the background.
    #[serde(skip)]
    pub connect_timeout: Option<Duration>,
}

impl Default for SessionOptions {
    fn default() -> Self {
        SessionOptions {
            mode: Mode::Peer,
            listen: Vec::new(),
            connect: Vec::new(),
            is_dialed: false,
            sessions: MOST_SESSIONS,
            config: Map::new(),
            certified: Vec::new(),
            identities: Vec::new(),
            connect_timeout: None,
        }
    }
}

impl SessionOptions {
    /// Returns options for a client application, which connects to the first endpoint of `connect` that
    /// responds within 5 s.
    pub fn client(connect: Vec<String>) -> Self {
        SessionOptions {
            mode: Mode::Client,
            connect,
            connect_timeout: Some(Duration::from_secs(5)),
            ..Self::default()
        }
    }

    /// Returns options for the session between the nodes of a cluster: a mesh of only the given endpoints,
    /// with a 1 MiB receive buffer for bulk traffic, which would be too large for a client session with
    /// thousands of links. A frozen node is considered alive for 2 s.
    pub fn cluster(listen: Vec<String>, connect: Vec<String>) -> Self {
        let config = json!({
            "scouting": {"gossip": {"enabled": false}},
            "transport": {"link": {
                "rx": {"buffer_size": 1 << 20, "max_message_size": 64 << 20},
                "tx": {"lease": 2_000, "queue": {"congestion_control": {"block": {"wait_before_close": 5_000_000}}}},
            }},
        });
        let Value::Object(config) = config else { unreachable!("the literal is an object") };
        SessionOptions { listen, connect, config, ..Self::default() }
    }

    /// Sets a raw zenoh key, `a/b/c`, replacing any existing value.
    pub fn set(&mut self, key: &str, value: Value) {
        // An ambiguous key stays as it is, for `validate` to report.
        if let Some(settings) = Some(self.settings()).filter(|settings| settings.fault().is_none()) {
            self.config.clone_from(settings.tree());
        }
        let (outer, last) = key.rsplit_once('/').unwrap_or(("", key));
        let mut map = &mut self.config;
        for step in outer.split('/').filter(|step| !step.is_empty()) {
            let inner = map.entry(step).or_insert_with(|| json!({}));
            if !inner.is_object() {
                *inner = json!({});
            }
            let Value::Object(inner) = inner else { unreachable!("the value was just set to an object") };
            map = inner;
        }
        map.insert(last.to_owned(), value);
    }

    /// Returns the raw zenoh keys in the form in which they are read.
    pub fn settings(&self) -> ZenohSettings {
        ZenohSettings::new(&self.config)
    }

    /// Returns a raw zenoh key that may have a separate value for each mode.
    pub(crate) fn own_setting(&self, key: &str) -> Option<Value> {
        let value = self.settings().get(key)?.clone();
        let is_by_mode = ["router", "peer", "client"].iter().any(|mode| value.get(mode).is_some());
        if is_by_mode { value.get(self.mode.name()).cloned() } else { Some(value) }
    }

    /// Makes a peer open at once. By default, zenoh waits up to `scouting/delay`, half a second, for the endpoints
    /// in `connect`. An explicit setting is kept.
    #[must_use]
    pub fn without_waiting(mut self) -> Self {
        const KEY: &str = "open/return_conditions/connect_scouted";
        if self.settings().get(KEY).is_none() {
            self.set(KEY, json!(false));
        }
        self
    }

    /// Marks a client that only reads the status, which a node admits even while it turns its clients away.
    #[must_use]
    pub fn observing(mut self) -> Self {
        self.set(observer::SETTING, json!(true));
        self
    }

    /// Returns the endpoints of `connect` that do not refer to `listen`.
    pub(crate) fn others(&self) -> impl Iterator<Item = &String> {
        self.connect.iter().filter(|to| !endpoint::is_own(&self.listen, to))
    }

    /// Whether only nodes may connect: see [`SessionOptions::between`].
    pub(crate) fn is_between_nodes(&self) -> bool {
        !self.certified.is_empty() && !self.identities.is_empty()
    }

    /// Returns the maximum number of concurrent handshakes.
    pub(crate) fn pending_handshakes(&self) -> usize {
        (self.sessions / 4).clamp(1, 1_000)
    }

    /// Returns the connection timeout for one endpoint. A client reserves time for its other endpoints.
    pub(crate) fn open_timeout(&self) -> Duration {
        match (self.mode, self.connect_timeout) {
            (Mode::Client, Some(limit)) => {
                limit / u32::try_from(self.others().count()).unwrap_or(u32::MAX).max(1)
            }
            _ => Duration::from_secs(10),
        }
    }

    /// Checks that zenoh accepts these options.
    ///
    /// # Errors
    /// [`Error::Configuration`] with the key and the reason.
    pub fn validate(&self) -> Result<()> {
        self.to_zenoh().map(drop)
    }

    /// Returns the certificate and key files that a listener reads when the session opens.
    ///
    /// # Errors
    /// As [`SessionOptions::validate`].
    pub fn certificate_files(&self) -> Result<Vec<String>> {
        let config = self.to_zenoh()?;
        let file = |name: &&str| {
            let value = config.get_json(&format!("transport/link/tls/{name}")).ok()?;
            serde_json::from_str::<Option<String>>(&value).ok()?
        };
        Ok(["root_ca_certificate", "listen_certificate", "listen_private_key"]
            .iter()
            .filter_map(file)
            .collect())
    }

    /// Builds the complete zenoh configuration, with the endpoints as given.
    pub(crate) fn to_zenoh(&self) -> Result<zenoh::Config> {
        self.to_zenoh_at(self.listen.clone(), self.others().cloned().collect())
    }

    /// Builds the zenoh configuration with the endpoints that zenoh itself listens on and dials.
    pub(crate) fn to_zenoh_at(&self, listen: Vec<String>, connect: Vec<String>) -> Result<zenoh::Config> {
        let settings = self.settings();
        for (key, endpoints) in [("listen", &self.listen), ("connect", &self.connect)] {
            for endpoint in endpoints {
                endpoint.parse::<EndPoint>().map_err(|error| refused(key, &json!(endpoint), &error))?;
                if let Some(reason) = features::refused_endpoint(endpoint, &settings) {
                    return Err(refused(key, &json!(endpoint), &reason));
                }
            }
        }
        if self.mode == Mode::Client && !self.listen.is_empty() {
            return Err(Error::Configuration("listen: not allowed in client mode".into()));
        }
        let fault = settings.fault().map(|(key, reason)| (key.to_owned(), reason.to_owned()));
        if let Some((key, reason)) = fault.or_else(|| features::refused(&settings)) {
            return Err(Error::Configuration(format!("config.{}: {reason}", dotted(&key))));
        }
        let mut config = zenoh::Config::default();
        // Without the relay, gossip must not make zenoh dial a Unix socket.
        let is_relayed = !self.identities.is_empty()
            || listen.iter().chain(&connect).any(|endpoint| endpoint.starts_with(LOCAL_PROTOCOL));
        let id = settings.get(observer::SETTING).map(|_| ("id", json!(observer::new_id())));
        for (key, value) in self.defaults(listen, connect).into_iter().chain(id) {
            config.insert_json5(key, &value.to_string()).map_err(|error| refused(key, &value, &error))?;
        }
        for (key, value) in settings.tree() {
            merge(&mut config, key, value)?;
        }
        let key = "transport/link/protocols";
        let mut protocols = settings.get(key).cloned().unwrap_or_else(|| json!(features::PROTOCOLS));
        if let Some(protocols) = protocols.as_array_mut().filter(|_| is_relayed) {
            protocols.push(LOCAL_PROTOCOL.into());
        }
        merge(&mut config, key, &protocols)?;
        Ok(config)
    }

    /// Returns overrides for the zenoh defaults that do not suit a node.
    fn defaults(&self, listen: Vec<String>, connect: Vec<String>) -> Vec<(&'static str, Value)> {
        // Both peers dial each other within the first second of their transport
        // (`zenoh/workarounds/links.rs`), even if one of them was down for a long time.
        let retry = json!({
            "period_init_ms": 100, "period_max_ms": 400, "period_increase_factor": 2,
        });
        let millis = |limit: Duration| i64::try_from(limit.as_millis()).unwrap_or(i64::MAX);
        let timeout_ms = match (self.mode, self.connect_timeout) {
            // With a timeout, zenoh never tries a client's second endpoint, so `ZenohSession::open` retries
            // instead.
            (Mode::Client, Some(_)) => 0,
            (_, limit) => limit.map_or(-1, millis),
        };
        let is_beside_nodes = self.mode != Mode::Client && (self.is_dialed || !connect.is_empty());
        let wait = if is_beside_nodes { WAIT_BESIDE_NODES } else { WAIT_BEFORE_CLOSE };
        vec![
            ("mode", json!(self.mode.name())),
            ("listen/endpoints", json!(listen)),
            ("listen/exit_on_failure", json!(true)),
            ("listen/timeout_ms", json!(0)),
            ("connect/endpoints", json!(connect)),
            ("connect/timeout_ms", json!(timeout_ms)),
            ("connect/exit_on_failure", json!(self.connect_timeout.is_some())),
            ("connect/retry", retry),
            // Nodes are listed in the configuration. Gossip completes the mesh, which is required because
            // peers never relay.
            ("scouting/multicast/enabled", json!(false)),
            ("scouting/gossip/enabled", json!(self.mode != Mode::Client)),
            // odgm assigns commit times itself and does not use per-hop timestamps.
            ("timestamping/enabled", json!(false)),
            // zenoh's default. The remote side closes the connection after reading nothing for this long,
            // even if its own process was just busy, and a list in progress then ends without an error.
            ("transport/link/tx/lease", json!(10_000)),
            ("transport/link/tx/keep_alive", json!(4)),
            (
                "transport/link/tx/queue/size",
                json!({
                    "control": 4, "real_time": 4, "interactive_high": 8, "interactive_low": 2,
                    "data_high": 2, "data": 8, "data_low": 8, "background": 4,
                }),
            ),
            (
                "transport/link/tx/queue/congestion_control/block/wait_before_close",
                json!(u64::try_from(wait.as_micros()).unwrap_or(u64::MAX)),
            ),
            ("transport/link/rx/max_message_size", json!(LARGEST_REQUEST)),
            ("transport/unicast/open_timeout", json!(millis(self.open_timeout()))),
            ("transport/unicast/max_sessions", json!(self.sessions)),
            ("transport/unicast/accept_pending", json!(self.pending_handshakes())),
        ]
    }
}

/// Sets a value recursively, so that keys that are not given keep their defaults. A map that zenoh treats as
/// a single value (`{peer: …, router: …}`) is set as a whole.
fn merge(config: &mut zenoh::Config, key: &str, value: &Value) -> Result<()> {
    let own = |child: &str| matches!((key, child), ("listen" | "connect", "endpoints"));
    if matches!(key, "mode" | "listen/endpoints" | "connect/endpoints")
        || value.as_object().is_some_and(|children| children.keys().any(|child| own(child)))
    {
        return Err(Error::Configuration(format!(
            "config.{}: not allowed here; use the dedicated option",
            dotted(key)
        )));
    }
    let whole = |config: &mut zenoh::Config| {
        let inserted = config.insert_json5(key, &value.to_string());
        inserted.map_err(|error| misspelled(config, key).unwrap_or_else(|| refused(key, value, &error)))
    };
    let Value::Object(children) = value else { return whole(config) };
    let mut merged = config.clone();
    for (child, value) in children {
        if let Err(error) = merge(&mut merged, &format!("{key}/{child}"), value) {
            // Report the child that zenoh rejects, unless the map is valid as a single value.
            return whole(config).map_err(|_| error);
        }
    }
    *config = merged;
    Ok(())
}

/// Returns the error for an unknown key that resembles one of the keys beside it.
fn misspelled(config: &zenoh::Config, key: &str) -> Option<Error> {
    let (parent, given) = key.rsplit_once('/').unwrap_or(("", key));
    let beside =
        if parent.is_empty() { serde_json::to_string(config).ok()? } else { config.get_json(parent).ok()? };
    let beside: Map<String, Value> = serde_json::from_str(&beside).ok()?;
    let intended =
        spelling::intended(given, beside.keys().map(String::as_str)).filter(|name| *name != given)?;
    // What follows a separator may be a password.
    let key = dotted(key.split([':', '=', ' ']).next().unwrap_or_default());
    Some(Error::Configuration(format!("{key}: unknown key; did you mean {intended}?")))
}

fn refused(key: &str, value: &Value, reason: &dyn std::fmt::Display) -> Error {
    let (key, value) = (dotted(key), value.to_string());
    // zenoh's reason may quote the value.
    if [&key, &value].iter().any(|text| redact::names_secret(text) || redact::is_key_material(text)) {
        return Error::Configuration(format!(
            "{key}: unknown key or invalid value (not shown: it may be secret)"
        ));
    }
    Error::Configuration(format!("{key}: invalid value {value}: {}", strip_source_locations(reason)))
}

fn dotted(key: &str) -> String {
    key.replace('/', ".")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bandwidth::{CLIENT_BITS_PER_SECOND, time_for};

    fn options(config: Value) -> SessionOptions {
        let Value::Object(config) = config else { panic!("not a map") };
        SessionOptions { config, ..SessionOptions::default() }
    }

    fn value(options: &SessionOptions, key: &str) -> String {
        options.to_zenoh().unwrap().get_json(key).unwrap()
    }

    #[test]
    fn zenoh_setting_is_merged_over_the_defaults() {
        let options = options(json!({"transport": {"link": {"tx": {"lease": 777}}}}));
        assert_eq!(value(&options, "transport/link/tx/lease"), "777");
        assert_eq!(value(&options, "transport/unicast/max_sessions"), "10000");
        assert_eq!(value(&options, "scouting/multicast/enabled"), "false");
    }

    #[test]
    fn a_number_in_quotes_is_a_number_and_text_stays_text() {
        let options = options(json!({
            "transport": {"link": {"tx": {"lease": "777"}}, "auth": {"usrpwd": {"user": "1", "password": "2"}}},
        }));
        assert_eq!(value(&options, "transport/link/tx/lease"), "777");
        assert_eq!(value(&options, "transport/auth/usrpwd/user"), "\"1\"");
    }

    #[test]
    fn zenoh_setting_overrides_the_session_limit() {
        let bounded = SessionOptions { sessions: 256, ..SessionOptions::default() };
        assert_eq!(value(&bounded, "transport/unicast/max_sessions"), "256");
        let config = options(json!({"transport": {"unicast": {"max_sessions": 7}}})).config;
        let given = SessionOptions { config, ..bounded };
        assert_eq!(value(&given, "transport/unicast/max_sessions"), "7");
    }

    #[test]
    fn a_batch_takes_less_than_the_lease_on_the_slowest_link() {
        let lease: u64 = value(&SessionOptions::default(), "transport/link/tx/lease").parse().unwrap();
        assert!(time_for(1 << 16, CLIENT_BITS_PER_SECOND) * 2 < Duration::from_millis(lease));
    }

    #[test]
    fn a_map_that_is_one_value_is_set_as_a_whole() {
        let options = options(json!({"timestamping": {"enabled": {"router": true, "peer": true}}}));
        assert!(value(&options, "timestamping/enabled").contains("true"));
    }

    #[test]
    fn an_unknown_key_is_refused_with_its_path() {
        let error = options(json!({"transport": {"link": {"tx": {"leese": 1}}}})).validate().unwrap_err();
        assert!(error.to_string().contains("transport.link.tx.leese"), "{error}");
        let error = options(json!({"transprot": 1})).validate().unwrap_err();
        assert!(error.to_string().contains("transprot"), "{error}");
    }

    #[test]
    fn invalid_value_is_rejected_with_its_path() {
        let error =
            options(json!({"transport": {"link": {"tx": {"lease": "long"}}}})).validate().unwrap_err();
        assert!(error.to_string().contains("transport.link.tx.lease"), "{error}");
    }

    #[test]
    fn setting_with_a_dedicated_option_is_rejected_in_config() {
        for config in [json!({"mode": "client"}), json!({"listen": {"endpoints": []}})] {
            assert!(matches!(options(config).validate(), Err(Error::Configuration(_))));
        }
    }

    #[test]
    fn local_address_is_omitted_from_the_connect_list() {
        let options = SessionOptions {
            listen: vec!["tcp/127.0.0.1:7447".into()],
            connect: vec!["tcp/127.0.0.1:7447#x=1".into(), "tcp/127.0.0.1:7448".into()],
            ..SessionOptions::default()
        };
        assert_eq!(value(&options, "connect/endpoints"), r#"["tcp/127.0.0.1:7448"]"#);
    }

    #[test]
    fn invalid_endpoint_is_rejected() {
        let options = SessionOptions { connect: vec!["127.0.0.1".into()], ..SessionOptions::default() };
        let error = options.validate().unwrap_err();
        assert!(error.to_string().contains("connect"), "{error}");
    }
}
