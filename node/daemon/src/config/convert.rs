//! Converts the configuration to the options of each component.

use std::time::Duration;

use odgm_shard_protocol::protocol::parameters::MAX_TIMEOUT;
use odgm_shard_server::cluster::CollectionSpec;
use odgm_shard_server::replication::WriteOptions;
use odgm_shard_server::replication::raft::RaftShardOptions;
use odgm_shard_server::shard::Limits;
use odgm_storage::composite::{CompositeOptions, DataLayer, LogLayer, SnapshotLayer};
use odgm_storage::data::{DataStoreOptions, Durability};
use odgm_storage::log::{AppendLogOptions, FjallLogOptions};
use odgm_storage::snapshot::{RetainPolicy, SnapshotStoreOptions};
use odgm_transport::endpoint;
use odgm_transport::options::{Mode, SessionOptions};
use odgm_transport::settings::ZenohSettings;

use super::endpoints::is_loopback;
use super::{Configuration, DataSync, LogBackend, RetainOptions, RetainStrategy, ZenohMode};

/// Time after which a replica abandons a request. Longer than any deadline that a client can set.
const LAST_DEADLINE: Duration = MAX_TIMEOUT.saturating_add(Duration::from_secs(10));

/// Placeholder in an endpoint for the ordinal of another node.
pub(crate) const ORDINAL: &str = "{ordinal}";
/// Upper bound on the number of nodes in a cluster.
const MAX_ORDINAL: u32 = 1000;

impl Configuration {
    /// Returns the options of the client session.
    pub fn client_session(&self) -> SessionOptions {
        let mode = match self.zenoh.mode {
            ZenohMode::Peer => Mode::Peer,
            ZenohMode::Client => Mode::Client,
            ZenohMode::Router => Mode::Router,
        };
        SessionOptions {
            mode,
            listen: self.zenoh.listen.clone(),
            connect: self.others(&self.zenoh.connect),
            // The node with the lowest ordinal opens no connections; the other nodes connect to it.
            is_dialed: self.zenoh.connect.iter().any(|endpoint| endpoint.contains(ORDINAL))
                || self.discovers_client_endpoints() && self.expects_peers(),
            config: self.zenoh.config.clone(),
            ..SessionOptions::default()
        }
    }

    /// Returns whether the relay serves plain TCP even in `peer` mode without access control.
    pub(crate) fn relays_tcp(&self) -> bool {
        self.client_port
            .relay_tcp
            .unwrap_or_else(|| self.needs_relay() && odgm_transport::relay::is_available())
    }

    /// Returns whether the gateway connects the client session to those of other nodes in `peer` mode.
    pub(crate) fn splices_peers(&self) -> bool {
        self.access.is_some() && self.client_session().can_splice_peers()
    }

    /// Returns whether the client port has neighbors, or accepts TCP from other machines.
    pub(crate) fn needs_relay(&self) -> bool {
        let is_remote = |endpoint: &String| endpoint.starts_with("tcp/") && !is_loopback(endpoint);
        self.has_neighbors() || self.zenoh.listen.iter().any(is_remote)
    }

    /// Returns whether the client port connects to other nodes or to routers.
    pub(crate) fn has_neighbors(&self) -> bool {
        self.expects_peers() || !self.zenoh.connect.is_empty()
    }

    /// Returns `zenoh.config` in the form in which it is read.
    pub(crate) fn zenoh_settings(&self) -> ZenohSettings {
        ZenohSettings::new(&self.zenoh.config)
    }

    /// Returns the options of the inter-node session.
    pub fn cluster_session(&self) -> SessionOptions {
        SessionOptions::cluster(self.cluster.listen.clone(), self.others(&self.cluster.peers))
    }

    /// Whether this node is the only one of its cluster: it has no peers except itself. May resolve host names, which
    /// can take seconds.
    pub(crate) fn is_alone(&self) -> bool {
        let own = |peer: &String| endpoint::is_own_by_name(&self.cluster.listen, peer);
        self.cluster.expected_nodes == 1 && self.others(&self.cluster.peers).iter().all(own)
    }

    /// Returns the number at the end of the node name, as in the pod names of a StatefulSet.
    pub(super) fn ordinal(&self) -> Option<u32> {
        ordinal_of(&self.node.name)
    }

    /// Returns the client endpoints of another node, if its ordinal is higher than this node's and
    /// `zenoh.connect` contains [`ORDINAL`].
    pub(crate) fn later_nodes(&self, name: &str) -> Vec<String> {
        let later = ordinal_of(name).filter(|ordinal| self.ordinal().is_some_and(|own| own < *ordinal));
        let Some(later) = later else { return Vec::new() };
        let patterns = self.zenoh.connect.iter().filter(|endpoint| endpoint.contains(ORDINAL));
        patterns.map(|endpoint| endpoint.replace(ORDINAL, &later.to_string())).collect()
    }

    /// Returns the endpoints of the other nodes. All nodes may share one list: an entry refers to this node
    /// if its host is the node name or a domain name that starts with it. An entry with [`ORDINAL`] expands
    /// to the nodes with lower ordinals, so that one node of each pair connects to the other.
    fn others(&self, endpoints: &[String]) -> Vec<String> {
        let lower = 0..self.ordinal().unwrap_or(0);
        let endpoints = endpoints.iter().flat_map(|endpoint| match endpoint.contains(ORDINAL) {
            true => lower.clone().map(|n| endpoint.replace(ORDINAL, &n.to_string())).collect(),
            false => vec![endpoint.clone()],
        });
        endpoints.filter(|endpoint| !self.names_this_node(endpoint)).collect()
    }

    fn names_this_node(&self, endpoint: &str) -> bool {
        let host = endpoint.split_once('/').map_or(endpoint, |(_, address)| address);
        let host = host.rsplit_once(':').map_or(host, |(host, _)| host);
        host == self.node.name || host.split('.').next() == Some(self.node.name.as_str())
    }

    /// Returns the entry of `cluster.peers` that refers to this node by its name or ordinal.
    pub(crate) fn own_peer_entry(&self) -> Option<String> {
        self.cluster.peers.iter().find_map(|peer| match peer.contains(ORDINAL) {
            true => Some(peer.replace(ORDINAL, &self.ordinal()?.to_string())),
            false => self.names_this_node(peer).then(|| peer.clone()),
        })
    }

    /// Whether this node learns the client endpoints of the other nodes from them. Disabling zenoh's gossip
    /// means that only configured connections are wanted.
    pub(crate) fn discovers_client_endpoints(&self) -> bool {
        self.zenoh.connect.is_empty() && self.zenoh_settings().flag("scouting/gossip/enabled") != Some(false)
    }

    /// Whether the configuration provides for other nodes.
    pub(crate) fn expects_peers(&self) -> bool {
        let cluster = &self.cluster;
        !cluster.peers.is_empty() || cluster.expected_nodes > 1 || !cluster.secret_file.is_empty()
    }

    /// Returns the options of all storage layers.
    pub fn storage_options(&self) -> CompositeOptions {
        let (log, snapshot, data) = (&self.storage.log, &self.storage.snapshot, &self.storage.data);
        CompositeOptions {
            log: LogLayer {
                backend: log.backend,
                options: AppendLogOptions {
                    sync: log.sync,
                    // The size must be a multiple of the block size, which 1GB is not.
                    segment_bytes: log.segment_bytes.bytes() & !0xfff,
                    cache_bytes: log.cache_bytes.bytes(),
                    ..AppendLogOptions::default()
                },
                fjall: FjallLogOptions {
                    sync: log.sync,
                    cache_bytes: log.cache_bytes.bytes(),
                    ..FjallLogOptions::default()
                },
                max_entries: log.max_entries,
            },
            snapshot: SnapshotLayer {
                backend: snapshot.backend,
                options: SnapshotStoreOptions { compression: snapshot.compression, level: snapshot.level },
                retain: snapshot.retain.policy(),
            },
            data: DataLayer {
                backend: data.backend,
                options: DataStoreOptions {
                    cache_bytes: data.cache_bytes.bytes(),
                    write_buffer_bytes: data.write_buffer_bytes.bytes(),
                    max_bytes: data.max_bytes.bytes(),
                    ..DataStoreOptions::default()
                },
            },
        }
    }

    /// Returns the limits on client requests.
    pub fn shard_limits(&self) -> Limits {
        let mut limits = Limits::default();
        limits.value_bytes = self.limits.value_bytes.bytes();
        limits.file_grace = self.files.grace.duration();
        limits
    }

    /// Returns the options of each Raft shard.
    pub fn raft_options(&self) -> RaftShardOptions {
        RaftShardOptions {
            heartbeat: self.raft.heartbeat.duration(),
            election_min: self.raft.election.min.duration(),
            election_max: self.raft.election.max.duration(),
            reads: self.raft.reads,
            inflight_bytes: self.limits.inflight_bytes.bytes(),
            rid_window: self.limits.rid_window.duration(),
            request_deadline: LAST_DEADLINE,
            ..self.log_growth()
        }
    }

    /// Returns the snapshot thresholds of a shard. `memory_log` holds a limited number of entries, so a
    /// snapshot starts at a quarter of that limit. The remainder is for entries written during the snapshot
    /// and for lagging followers.
    fn log_growth(&self) -> RaftShardOptions {
        let defaults = RaftShardOptions::default();
        if self.storage.log.backend != LogBackend::MemoryLog {
            return defaults;
        }
        let most = self.storage.log.max_entries;
        RaftShardOptions {
            snapshot_entries: defaults.snapshot_entries.min(most / 4),
            keep_entries: defaults.keep_entries.min(most / 8),
            ..defaults
        }
    }

    /// Returns the options of shards without a log.
    pub fn write_options(&self) -> WriteOptions {
        let durability = match self.storage.data.sync {
            DataSync::Always => Durability::Now,
            DataSync::None => Durability::Later,
        };
        WriteOptions {
            durability,
            inflight_bytes: self.limits.inflight_bytes.bytes(),
            rid_window: self.limits.rid_window.duration(),
            deadline: LAST_DEADLINE,
            ..WriteOptions::default()
        }
    }

    /// Returns the collections that must exist once the node is ready.
    pub fn collection_specs(&self) -> Vec<CollectionSpec> {
        self.collections.clone()
    }
}

fn ordinal_of(name: &str) -> Option<u32> {
    let number = &name[name.trim_end_matches(|c: char| c.is_ascii_digit()).len()..];
    number.parse().ok().filter(|ordinal| *ordinal <= MAX_ORDINAL)
}

impl RetainOptions {
    fn policy(&self) -> RetainPolicy {
        let (count, age) = (self.count as usize, self.age.duration());
        match self.strategy {
            RetainStrategy::Latest => RetainPolicy::Latest { count },
            RetainStrategy::Age => RetainPolicy::Age { age },
            RetainStrategy::Both => RetainPolicy::Both { count, age },
            RetainStrategy::Size => RetainPolicy::Size { bytes: self.bytes.bytes() },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_replica_times_out_before_its_caller() {
        let config = Configuration::default();
        assert!(config.raft_options().request_deadline > MAX_TIMEOUT);
        assert!(config.write_options().deadline > MAX_TIMEOUT);
    }

    #[test]
    fn a_node_does_not_connect_to_itself() {
        let mut config = Configuration::default();
        config.node.name = "odgm-1".into();
        config.cluster.peers =
            ["tcp/odgm-0.odgm.ns.svc:7448", "tcp/odgm-1.odgm.ns.svc:7448", "tcp/odgm-10:7448"]
                .map(String::from)
                .to_vec();
        let expected = ["tcp/odgm-0.odgm.ns.svc:7448", "tcp/odgm-10:7448"];
        assert_eq!(config.cluster_session().connect, expected);
        config.zenoh.connect = vec!["tcp/odgm-1:7447".into(), "tcp/10.0.0.1:7447".into()];
        assert_eq!(config.client_session().connect, ["tcp/10.0.0.1:7447"]);
    }

    #[test]
    fn node_connects_to_peers_with_lower_numbers() {
        let mut config = Configuration::default();
        config.cluster.peers = vec!["tcp/odgm-{ordinal}.odgm.ns.svc:7448".into(), "tcp/other:7448".into()];
        let mut connect = |name: &str| {
            config.node.name = name.into();
            config.cluster_session().connect
        };
        assert_eq!(connect("odgm-0"), ["tcp/other:7448"]);
        let lower = ["tcp/odgm-0.odgm.ns.svc:7448", "tcp/odgm-1.odgm.ns.svc:7448", "tcp/other:7448"];
        assert_eq!(connect("odgm-2"), lower);
        assert_eq!(connect("odgm-10").len(), 11);
        config.cluster.peers.truncate(1);
        config.node.name = "odgm-0".into();
        assert!(config.is_alone());
        assert_eq!(config.validate(), Ok(()));
        for unnumbered in ["odgm", "odgm-", "odgm-5000000000", "odgm-2b"] {
            config.node.name = unnumbered.into();
            let refused = config.validate().unwrap_err().to_string();
            assert!(
                refused.contains("cluster.peers[0]") && refused.contains("ends in a number"),
                "{refused}"
            );
        }
    }

    #[test]
    fn a_node_whose_only_peer_is_itself_is_alone() {
        let mut config = Configuration::default();
        config.node.name = "grid-odgm-0".into();
        config.cluster.listen = vec!["tcp/0.0.0.0:7448".into()];
        for own in ["tcp/grid-odgm-0.grid-odgm-nodes.default.svc.cluster.local:7448", "tcp/127.0.0.1:7448"] {
            config.cluster.peers = vec![own.into()];
            assert!(config.is_alone(), "{own}");
        }
        config.cluster.peers = vec!["tcp/127.0.0.1:7449".into()];
        assert!(!config.is_alone());
        config.cluster.peers.clear();
        config.cluster.expected_nodes = 3;
        assert!(!config.is_alone());
    }
}
