//! Validates the values of a configuration beyond what their types enforce.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use figment::Figment;
use figment::providers::Serialized;
use odgm_shard_protocol::object::ObjectId;
use odgm_shard_protocol::protocol::Keys;
use odgm_shard_server::cluster::capture;
use odgm_transport::node_identity::NodeIdentity;
use odgm_transport::options::SessionOptions;

use super::convert::ORDINAL;
use super::endpoints::{MUTUAL_TLS, is_encrypted, is_endpoint, is_loopback, mutual_tls_slip};
use super::error::Fault;
use super::memory::BACKLOG;
use super::placeholders::Expansions;
use super::provenance::Provenance;
use super::{
    Compression, ConfigErrors, Configuration, DataBackend, FixedRoles, LogBackend, Period, Size,
    SnapshotBackend, WithoutMajority, ZenohMode,
};

struct Faults(Vec<Fault>);

impl Faults {
    fn add(&mut self, key: &str, problem: impl Into<String>) {
        self.0.push(Fault { path: key.split('.').map(str::to_owned).collect(), problem: problem.into() });
    }

    fn between<T: Ord + Display>(&mut self, key: &str, value: T, least: T, most: T) {
        if value < least || value > most {
            self.add(key, format!("must be between {least} and {most}"));
        }
    }

    fn name(&mut self, key: &str, value: &str) {
        let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
        if value.is_empty() || value.len() > 63 || !value.bytes().all(plain) {
            self.add(key, "must consist of 1 to 63 letters, digits, dots, underscores and hyphens");
        }
    }

    fn endpoints(&mut self, key: &str, values: &[String]) {
        for (n, value) in values.iter().enumerate() {
            if !is_endpoint(value) {
                self.add(
                    &format!("{key}.{n}"),
                    "must be tcp|tls|quic|udp/host:port, such as tcp/127.0.0.1:7447",
                );
            } else if let Some(problem) = mutual_tls_slip(value) {
                self.add(&format!("{key}.{n}"), problem);
            }
        }
        let distinct: BTreeSet<_> = values.iter().collect();
        if distinct.len() < values.len() {
            self.add(key, "contains a duplicate endpoint");
        }
    }
}

const DAY: u64 = 24 * 3600;

impl Configuration {
    /// Validates a configuration that was built programmatically. [`Configuration::load`] does this
    /// automatically.
    ///
    /// # Errors
    /// Returns all invalid values, each with the allowed values.
    pub fn validate(&self) -> Result<(), ConfigErrors> {
        let figment = Figment::from(Serialized::defaults(self));
        let expansions = Expansions::default();
        let provenance = Provenance::new(&figment, None, &expansions);
        let wrong: Vec<_> = self
            .check()
            .into_iter()
            .map(|fault| super::ConfigError { source: None, ..provenance.error(&fault.path, fault.problem) })
            .collect();
        if wrong.is_empty() { Ok(()) } else { Err(ConfigErrors(wrong)) }
    }

    pub(super) fn check(&self) -> Vec<Fault> {
        let mut faults = Faults(Vec::new());
        self.check_identity(&mut faults);
        self.check_network(&mut faults);
        self.check_client_port(&mut faults);
        self.check_http(&mut faults);
        self.check_storage(&mut faults);
        self.check_limits(&mut faults);
        self.check_collections(&mut faults);
        self.check_captures(&mut faults);
        for (key, problem) in self.problems_of_copies() {
            faults.add(&key, problem);
        }
        match self.access_section() {
            Some(access) => faults.0.extend(access.check(self)),
            None if self.fixed_roles == FixedRoles::default() => {}
            None => faults.add("access", "is required for listeners and routers with fixed roles"),
        }
        faults.0
    }

    fn check_identity(&self, faults: &mut Faults) {
        faults.name("node.name", &self.node.name);
        if self.node.data_dir.as_os_str().is_empty() {
            faults.add("node.data_dir", "must be the path of a directory");
        }
        for (key, text) in [("node.zone", &self.node.zone), ("node.installation", &self.node.installation)] {
            if text.len() > 255 || text.chars().any(char::is_control) {
                faults.add(key, "must be at most 255 bytes without control characters");
            }
        }
        faults.name("cluster.name", &self.cluster.name);
        if self.cluster.root.len() > Keys::MAX_ROOT_BYTES {
            faults.add("cluster.root", format!("must be at most {} bytes", Keys::MAX_ROOT_BYTES));
        }
        if self.cluster.root.split('/').any(|chunk| ObjectId::parse(chunk).is_err()) {
            faults.add(
                "cluster.root",
                "must be a key without * $ ? # and without segments that are empty or begin with @",
            );
        }
        faults.between("cluster.expected_nodes", self.cluster.expected_nodes, 1, 1000);
        faults.name("cluster.bootstrap", &self.cluster.bootstrap);
        let alone = self.cluster.expected_nodes == 1 && self.cluster.peers.is_empty();
        if alone && self.cluster.bootstrap != self.node.name {
            faults.add(
                "cluster.bootstrap",
                format!(
                    "must be this node's name {:?}: a node without peers bootstraps its own cluster",
                    self.node.name
                ),
            );
        }
    }

    fn check_client_port(&self, faults: &mut Faults) {
        if (Size(1)..BACKLOG.0).contains(&self.client_port.backlog_bytes) {
            faults.add("zenoh.backlog_bytes", format!("must be 0, or at least {}", BACKLOG.0));
        }
        if self.client_port.without_majority == WithoutMajority::Close
            && self.expects_peers()
            && let Some(endpoint) = self.relayed_session().unrelayed_listeners(self.relays_tcp()).first()
        {
            let endpoint = endpoint.split('#').next().unwrap_or_default();
            faults.add(
                "zenoh.without_majority",
                format!("close requires the relay, which does not serve {endpoint}: see \"The relay\" in the network guide"),
            );
        }
    }

    /// Returns the options from which the relay chooses its endpoints.
    fn relayed_session(&self) -> SessionOptions {
        let mut session = self.client_session();
        // Any identity will do: it only signals that access control is enabled.
        session.identities.extend(self.access.as_ref().map(|_| NodeIdentity::derive(b"")));
        session
    }

    fn check_network(&self, faults: &mut Faults) {
        faults.endpoints("cluster.listen", &self.cluster.listen);
        faults.endpoints("cluster.peers", &self.cluster.peers);
        faults.endpoints("zenoh.listen", &self.zenoh.listen);
        faults.endpoints("zenoh.connect", &self.zenoh.connect);
        for (key, endpoints) in
            [("cluster.peers", &self.cluster.peers), ("zenoh.connect", &self.zenoh.connect)]
        {
            let numbered = endpoints.iter().position(|endpoint| endpoint.contains(ORDINAL));
            if let (Some(at), None) = (numbered, self.ordinal()) {
                faults.add(
                    &format!("{key}.{at}"),
                    format!("{ORDINAL} requires a node.name that ends in a number from 0 to 1000"),
                );
            }
        }
        if self.cluster.listen.is_empty() {
            faults.add("cluster.listen", "must contain at least one endpoint");
        }
        match self.zenoh.mode {
            ZenohMode::Client if !self.zenoh.listen.is_empty() => {
                faults.add("zenoh.listen", "must be [] in client mode");
            }
            ZenohMode::Client if self.zenoh.connect.is_empty() => {
                faults.add("zenoh.connect", "must contain at least one endpoint in client mode");
            }
            _ => {}
        }
        if let Err(error) = self.client_session().validate()
            && !faults.0.iter().any(|fault| fault.path.first().is_some_and(|section| section == "zenoh"))
        {
            let (key, problem) = self.in_zenoh_config(error);
            faults.add(&key, problem);
        }
        let others = !self.client_session().connect.is_empty() || self.cluster.expected_nodes > 1;
        let settings = self.zenoh_settings();
        let has_login = |key: &str| settings.get(&format!("transport/auth/usrpwd/{key}")).is_some();
        if others && has_login("dictionary_file") && !has_login("user") {
            faults.add(
                "zenoh.config.transport.auth.usrpwd",
                "dictionary_file requires the user and password of one of its entries, because the nodes \
                 also log in to each other",
            );
        }
        if settings
            .get("transport/link/tls")
            .is_some_and(|tls| tls.get("enable_mtls").is_some_and(|on| on.is_null()))
        {
            faults.add("zenoh.config.transport.link.tls.enable_mtls", "must be true or false");
        }
    }

    fn check_http(&self, faults: &mut Faults) {
        let mut limits = self.http.limits;
        for (key, count) in limits.counts() {
            faults.between(key, *count, 1, 1_000_000);
        }
        faults.between("http.limits.body_bytes", limits.body_bytes, Size::mib(1), Size::mib(1 << 20));
        faults.between("http.limits.response_bytes", limits.response_bytes, Size::mib(1), Size::mib(1 << 20));
        let port = self.http.listen.rsplit_once(':').filter(|(host, _)| !host.is_empty());
        if port.is_none_or(|(_, port)| port.parse::<u16>().is_err()) {
            faults.add("http.listen", "must be host:port, such as 127.0.0.1:8090");
        }
        if self.http.certificate_file.is_empty() != self.http.key_file.is_empty() {
            faults.add("http.key_file", "must be set together with http.certificate_file");
        }
        if self.http.hosts.iter().any(|host| host.is_empty() || host.contains([':', '/', '*', ' '])) {
            faults
                .add("http.hosts", "must be host names without a scheme or a port, such as grid.example.org");
        }
        if !self.http.origins.iter().all(|origin| super::http::is_origin(origin)) {
            faults.add(
                "http.origins",
                "must be origins such as https://dash.example or http://localhost:3000, without *, a path, a \
                 final slash or the default port",
            );
        }
    }

    /// Returns warnings about settings that are valid but may not behave as expected.
    pub(super) fn warnings(&self) -> Vec<String> {
        [
            self.open_password(),
            self.tls_link(),
            self.unused_mutual_tls(),
            self.unused_rules(),
            self.lone_founder(),
        ]
        .into_iter()
        .flatten()
        .chain(self.sync.iter().filter_map(|sync| sync.remote().warning("sync", &sync.collection)))
        .chain(self.mirror.iter().filter_map(|mirror| mirror.remote().warning("mirror", &mirror.collection)))
        .collect()
    }

    /// Returns a warning for the first endpoint on which `enable_mtls` has no effect.
    fn unused_mutual_tls(&self) -> Option<String> {
        self.zenoh_settings().flag(MUTUAL_TLS).filter(|is_on| *is_on)?;
        let endpoint =
            self.zenoh.listen.iter().find(|endpoint| !is_encrypted(endpoint))?.split('#').next()?;
        Some(format!(
            "zenoh.listen: {endpoint} requires no client certificate: enable_mtls applies only to tls/ and quic/"
        ))
    }

    /// Returns a warning if this node, with an empty directory, would form a second cluster beside its silent peers.
    fn lone_founder(&self) -> Option<String> {
        let (cluster, name) = (&self.cluster, &self.node.name);
        let is_other = |peer: &String| {
            !peer.contains(ORDINAL) && !odgm_transport::endpoint::is_own(&cluster.listen, peer)
        };
        (cluster.expected_nodes == 1 && cluster.bootstrap == *name && cluster.peers.iter().any(is_other)).then(|| {
            format!(
                "cluster.peers lists other nodes, but cluster.expected_nodes is 1: without data, {name} forms a cluster \
                 of its own if none of them responds. Set expected_nodes to the size of the cluster"
            )
        })
    }

    /// Returns a warning for access rules of zenoh that were written but not turned on.
    fn unused_rules(&self) -> Option<String> {
        let settings = self.zenoh_settings();
        let has_rules = ["rules", "default_permission"]
            .iter()
            .any(|key| settings.get(&format!("access_control/{key}")).is_some());
        (has_rules && settings.get("access_control/enabled").is_none())
            .then(|| "zenoh.config.access_control has no effect without enabled: true".to_owned())
    }

    /// Returns a warning for the first TLS endpoint that bypasses the relay.
    fn tls_link(&self) -> Option<String> {
        let session = self.relayed_session();
        let listen = session.unrelayed_listeners(self.relays_tcp());
        // With access control, a second session without a gateway dials.
        let has_tunnels = self.access.is_none() && listen.len() < session.listen.len();
        let mut connect = session.unrelayed_endpoints().1;
        connect.retain(|endpoint| !(has_tunnels && session.can_tunnel(endpoint)));
        let endpoint = listen.into_iter().chain(connect).find(|endpoint| endpoint.starts_with("tls/"))?;
        Some(format!(
            "{}: zenoh's own TLS link serves this endpoint, and can crash the node under load (zenoh issue 2557). See \
             \"The relay\" in the network guide for the settings that cause this",
            endpoint.split('#').next().unwrap_or_default()
        ))
    }

    /// Returns a warning for the first endpoint that exposes passwords and values to eavesdroppers.
    fn open_password(&self) -> Option<String> {
        self.access.as_ref()?;
        let is_open = |endpoint: &&String| !is_encrypted(endpoint) && !is_loopback(endpoint);
        let endpoint = self.zenoh.listen.iter().find(is_open)?;
        Some(format!(
            "zenoh.listen: {endpoint} is not encrypted: an eavesdropper can read all values and guess \
             weak passwords. Use tls/… for encryption"
        ))
    }

    /// Splits a zenoh configuration error into the odgm name of its leading key, and the problem.
    fn in_zenoh_config(&self, error: odgm_transport::Error) -> (String, String) {
        let message = match error {
            odgm_transport::Error::Configuration(message) => message,
            other => other.to_string(),
        };
        let all = "zenoh.config".to_owned();
        let Some((key, problem)) = message.split_once(": ") else { return (all, message) };
        let key = key.strip_prefix("config.").unwrap_or(key);
        let (mut steps, settings) = (key.split('.'), self.zenoh_settings());
        let first = steps.next().and_then(|step| settings.tree().get(step));
        match steps.try_fold(first, |value, step| Some(value?.get(step))) {
            Some(Some(_)) => (format!("{all}.{key}"), problem.to_owned()),
            _ => (all, message),
        }
    }

    fn check_storage(&self, faults: &mut Faults) {
        let storage = &self.storage;
        let segment = storage.log.segment_bytes;
        faults.between("storage.log.segment_bytes", segment, Size::mib(1), Size::mib(1024));
        faults.between("storage.log.max_entries", storage.log.max_entries, 1000, u64::MAX);
        faults.between("storage.log.cache_bytes", storage.log.cache_bytes, Size::mib(1), Size::mib(1 << 30));

        let snapshot = &storage.snapshot;
        match snapshot.compression {
            Compression::Zstd if !(1..=19).contains(&snapshot.level) => {
                faults.add("storage.snapshot.level", "must be between 1 and 19");
            }
            Compression::Gzip if !(1..=9).contains(&snapshot.level) => {
                faults.add("storage.snapshot.level", "must be between 1 and 9 for gzip");
            }
            Compression::Zstd | Compression::Gzip | Compression::Lz4 | Compression::None => {}
        }
        faults.between("storage.snapshot.retain.count", snapshot.retain.count, 1, 1000);
        let age = (Period::from_secs(1), Period::from_secs(36_500 * DAY));
        faults.between("storage.snapshot.retain.age", snapshot.retain.age, age.0, age.1);
        let bytes = (Size::mib(1), Size::mib(1 << 30));
        faults.between("storage.snapshot.retain.bytes", snapshot.retain.bytes, bytes.0, bytes.1);

        let data = &storage.data;
        // At startup, in-memory data is restored from the stored snapshot and the log that follows it.
        if data.backend == DataBackend::Memory
            && snapshot.backend == SnapshotBackend::MemorySnapshot
            && storage.log.backend != LogBackend::MemoryLog
        {
            let problem = "must be compressed_file with data in memory and a log on disk: a restart requires the stored snapshot";
            faults.add("storage.snapshot.backend", problem);
        }
        faults.between("storage.data.cache_bytes", data.cache_bytes, Size::mib(1), bytes.1);
        faults.between("storage.data.write_buffer_bytes", data.write_buffer_bytes, Size::mib(8), bytes.1);
        faults.between("storage.data.max_bytes", data.max_bytes, Size::mib(1), bytes.1);
        if self.memory_bytes != Size(0) {
            faults.between("storage.memory_bytes", self.memory_bytes, Size::mib(1), bytes.1);
        }
        let health = (Period::from_millis(100), Period::from_secs(DAY));
        faults.between("storage.health_interval", storage.health_interval, health.0, health.1);
    }

    fn check_limits(&self, faults: &mut Faults) {
        let raft = &self.raft;
        faults.between("raft.heartbeat", raft.heartbeat, Period::from_millis(10), Period::from_secs(10));
        let least = Duration::saturating_mul(raft.heartbeat.duration(), 2);
        if raft.election.min.duration() < least || raft.election.max <= raft.election.min {
            faults.add(
                "raft.election",
                format!(
                    "must be an increasing range that starts at two heartbeats ({}) or more",
                    Period(least)
                ),
            );
        } else if raft.election.max > Period::from_secs(60) {
            faults.add("raft.election", "must be at most 60s");
        }
        let limits = &self.limits;
        faults.between("limits.value_bytes", limits.value_bytes, Size(1), Size::mib(8));
        faults.between(
            "limits.inflight_bytes",
            limits.inflight_bytes,
            limits.value_bytes,
            Size::mib(1 << 20),
        );
        faults.between("limits.rid_window", limits.rid_window, Period::from_secs(1), Period::from_secs(DAY));
        faults.between("limits.replicas_per_node", limits.replicas_per_node, 1, 65_536);
        faults.between("files.grace", self.files.grace, Period::from_secs(1), Period::from_secs(30 * DAY));
    }

    fn check_collections(&self, faults: &mut Faults) {
        let mut names = BTreeSet::new();
        for (n, collection) in self.collections.iter().enumerate() {
            if let Err(error) = collection.validate() {
                faults.add(&format!("collections.{n}"), error.to_string());
            }
            if !names.insert(&collection.name) {
                faults.add(&format!("collections.{n}.name"), "duplicate collection name");
            }
            let nodes = self.cluster.expected_nodes.max(1);
            if collection.replicas.is_some_and(|replicas| replicas > nodes) {
                let problem = format!("must not exceed cluster.expected_nodes ({nodes})");
                faults.add(&format!("collections.{n}.replicas"), problem);
            }
        }
    }

    fn check_captures(&self, faults: &mut Faults) {
        let all = self.descriptions();
        for (n, own) in all.iter().enumerate() {
            let mut pairs =
                own.capture.iter().flat_map(|spec| all[..n].iter().map(move |other| (spec, other)));
            let checked = capture::resolve(&own.capture, &[])
                .and_then(|_| capture::check_root(&own.capture, &self.cluster.root))
                .and_then(|()| capture::check_indexes(&own.capture, own.spec.indexes.len()))
                .and_then(|()| {
                    pairs.try_for_each(|(spec, other)| {
                        capture::check_disjoint(
                            spec,
                            &other.capture,
                            &format!("collection {}", other.spec.name),
                        )
                    })
                });
            if let Err(error) = checked {
                faults.add(&format!("collections.{n}.capture"), error.to_string());
            }
        }
        for name in self.captures.keys().filter(|name| all.iter().all(|it| it.spec.name != **name)) {
            faults.add("collections", format!("must contain {name:?}, which has captures"));
        }
    }
}
