//! The configuration types of version 0.2.0.
//!
//! Programs may list all fields of these structs, so they never gain one. New settings go into [`Configuration`].

use std::collections::BTreeMap;
use std::path::Path;

use odgm_shard_server::cluster::CollectionSpec;
use odgm_shard_server::cluster::capture::CaptureSpec;
use odgm_shard_server::replication::WriteOptions;
use odgm_shard_server::replication::raft::RaftShardOptions;
use odgm_shard_server::shard::Limits;
use odgm_storage::composite::CompositeOptions;
use odgm_transport::options::SessionOptions;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    AccessOptions, ClusterSection, ConfigError, ConfigErrors, Configuration, HttpSection, LimitOptions,
    MemoryLimit, NodeOptions, Period, RaftOptions, Setting, StorageOptions, ZenohOptions,
};

/// The settings of a [`Configuration`] that version 0.2.0 had. Convert it with `into` to change later ones.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Configuration", into = "Configuration")]
pub struct NodeConfig {
    /// See [`Configuration::node`].
    pub node: NodeOptions,
    /// See [`Configuration::cluster`].
    pub cluster: ClusterOptions,
    /// See [`Configuration::zenoh`].
    pub zenoh: ZenohOptions,
    /// See [`Configuration::access`].
    pub access: Option<AccessOptions>,
    /// See [`Configuration::http`].
    pub http: HttpOptions,
    /// See [`Configuration::storage`].
    pub storage: StorageOptions,
    /// See [`Configuration::raft`].
    pub raft: RaftOptions,
    /// See [`Configuration::limits`].
    pub limits: LimitOptions,
    /// See [`Configuration::collections`].
    pub collections: Vec<CollectionSpec>,
    /// See [`Configuration::captures`].
    pub captures: BTreeMap<String, Vec<CaptureSpec>>,
}

/// A loaded and validated [`NodeConfig`].
#[derive(Debug, Clone)]
pub struct Loaded {
    /// The configuration.
    pub config: NodeConfig,
    /// Warnings for the log, such as ignored variables.
    pub warnings: Vec<String>,
}

impl NodeConfig {
    /// Merges the layers and validates the result.
    ///
    /// # Errors
    /// Fails like [`Configuration::load`], and also if a setting has no field in this type.
    pub fn load(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        settings: &[Setting],
    ) -> Result<Loaded, ConfigErrors> {
        NodeConfig::load_within(None, file, environment, settings)
    }

    /// Like [`NodeConfig::load`], but fits the memory budgets into the available memory.
    ///
    /// # Errors
    /// Fails like [`NodeConfig::load`], and also if the configured budgets do not fit.
    pub fn load_within(
        memory: Option<&MemoryLimit>,
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        settings: &[Setting],
    ) -> Result<Loaded, ConfigErrors> {
        let loaded = Configuration::load_within(memory, file, environment, settings)?;
        Ok(Loaded { config: loaded.config.try_into()?, warnings: loaded.warnings })
    }

    /// See [`Configuration::validate`].
    ///
    /// # Errors
    /// Returns all invalid values.
    pub fn validate(&self) -> Result<(), ConfigErrors> {
        Configuration::from(self.clone()).validate()
    }

    /// See [`Configuration::to_yaml`].
    pub fn to_yaml(&self) -> String {
        Configuration::from(self.clone()).to_yaml()
    }

    /// See [`Configuration::client_session`].
    pub fn client_session(&self) -> SessionOptions {
        Configuration::from(self.clone()).client_session()
    }

    /// See [`Configuration::cluster_session`].
    pub fn cluster_session(&self) -> SessionOptions {
        Configuration::from(self.clone()).cluster_session()
    }

    /// See [`Configuration::storage_options`].
    pub fn storage_options(&self) -> CompositeOptions {
        Configuration::from(self.clone()).storage_options()
    }

    /// See [`Configuration::shard_limits`].
    pub fn shard_limits(&self) -> Limits {
        Configuration::from(self.clone()).shard_limits()
    }

    /// See [`Configuration::raft_options`].
    pub fn raft_options(&self) -> RaftShardOptions {
        Configuration::from(self.clone()).raft_options()
    }

    /// See [`Configuration::write_options`].
    pub fn write_options(&self) -> WriteOptions {
        Configuration::from(self.clone()).write_options()
    }

    /// See [`Configuration::collection_specs`].
    pub fn collection_specs(&self) -> Vec<CollectionSpec> {
        Configuration::from(self.clone()).collection_specs()
    }

    fn part_of(config: Configuration) -> Self {
        let Configuration {
            node,
            cluster,
            zenoh,
            access,
            http,
            storage,
            raft,
            limits,
            collections,
            captures,
            ..
        } = config;
        let (cluster, http) = (ClusterOptions::part_of(cluster), HttpOptions::part_of(http));
        NodeConfig { node, cluster, zenoh, access, http, storage, raft, limits, collections, captures }
    }
}

impl Default for NodeConfig {
    fn default() -> Self {
        NodeConfig::part_of(Configuration::default())
    }
}

impl From<NodeConfig> for Configuration {
    fn from(config: NodeConfig) -> Self {
        let NodeConfig { node, cluster, zenoh, access, http, storage, raft, limits, collections, captures } =
            config;
        let (cluster, http) = (cluster.into(), http.into());
        Configuration {
            node,
            cluster,
            zenoh,
            access,
            http,
            storage,
            raft,
            limits,
            collections,
            captures,
            ..Configuration::default()
        }
    }
}

/// Refuses a setting that would be lost, except `http.limits`: only `odgm start` serves the requests that they limit.
impl TryFrom<Configuration> for NodeConfig {
    type Error = ConfigErrors;

    fn try_from(mut config: Configuration) -> Result<Self, ConfigErrors> {
        let part = NodeConfig::part_of(config.clone());
        let kept = Configuration::from(part.clone());
        config.http.limits = kept.http.limits;
        if config == kept {
            return Ok(part);
        }
        let [given, kept] = [config, kept].map(|it| serde_json::to_value(it).unwrap_or_default());
        let key = first_difference(&given, &kept).trim_start_matches('.').to_owned();
        let problem = "NodeConfig cannot hold this setting; the program must use Configuration".into();
        Err(ConfigError { key, value: None, source: None, problem }.into())
    }
}

/// Returns the path of the first value in `given` that differs in `kept`.
fn first_difference(given: &Value, kept: &Value) -> String {
    let step = match (given, kept) {
        (Value::Object(fields), Value::Object(_)) => {
            fields.iter().map(|(key, value)| (format!(".{key}"), value, &kept[key])).find(|(_, a, b)| a != b)
        }
        (Value::Array(given), Value::Array(kept)) => given
            .iter()
            .zip(kept)
            .enumerate()
            .map(|(at, (a, b))| (format!("[{at}]"), a, b))
            .find(|(_, a, b)| a != b),
        _ => None,
    };
    step.map(|(step, given, kept)| step + &first_difference(given, kept)).unwrap_or_default()
}

/// The part of [`ClusterSection`] in a [`NodeConfig`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterOptions {
    /// See [`ClusterSection::name`].
    pub name: String,
    /// See [`ClusterSection::root`].
    pub root: String,
    /// See [`ClusterSection::listen`].
    pub listen: Vec<String>,
    /// See [`ClusterSection::peers`].
    pub peers: Vec<String>,
    /// See [`ClusterSection::expected_nodes`].
    pub expected_nodes: u32,
    /// See [`ClusterSection::bootstrap`].
    pub bootstrap: String,
    /// See [`ClusterSection::auto_join`].
    pub auto_join: bool,
    /// See [`ClusterSection::secret_file`].
    pub secret_file: String,
    /// See [`ClusterSection::check_interval`].
    pub check_interval: Period,
}

impl ClusterOptions {
    fn part_of(section: ClusterSection) -> Self {
        let ClusterSection {
            name,
            root,
            listen,
            peers,
            expected_nodes,
            bootstrap,
            auto_join,
            secret_file,
            check_interval,
            ..
        } = section;
        ClusterOptions {
            name,
            root,
            listen,
            peers,
            expected_nodes,
            bootstrap,
            auto_join,
            secret_file,
            check_interval,
        }
    }
}

impl Default for ClusterOptions {
    fn default() -> Self {
        ClusterOptions::part_of(ClusterSection::default())
    }
}

impl From<ClusterOptions> for ClusterSection {
    fn from(options: ClusterOptions) -> Self {
        let ClusterOptions {
            name,
            root,
            listen,
            peers,
            expected_nodes,
            bootstrap,
            auto_join,
            secret_file,
            check_interval,
        } = options;
        ClusterSection {
            name,
            root,
            listen,
            peers,
            expected_nodes,
            bootstrap,
            auto_join,
            secret_file,
            check_interval,
            ..ClusterSection::default()
        }
    }
}

/// The part of [`HttpSection`] in a [`NodeConfig`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HttpOptions {
    /// See [`HttpSection::listen`].
    pub listen: String,
    /// See [`HttpSection::token_file`].
    pub token_file: String,
    /// See [`HttpSection::data`].
    pub data: Option<bool>,
    /// See [`HttpSection::hosts`].
    pub hosts: Vec<String>,
    /// See [`HttpSection::certificate_file`].
    pub certificate_file: String,
    /// See [`HttpSection::key_file`].
    pub key_file: String,
}

impl HttpOptions {
    fn part_of(section: HttpSection) -> Self {
        let HttpSection { listen, token_file, data, hosts, certificate_file, key_file, .. } = section;
        HttpOptions { listen, token_file, data, hosts, certificate_file, key_file }
    }
}

impl Default for HttpOptions {
    fn default() -> Self {
        HttpOptions::part_of(HttpSection::default())
    }
}

impl From<HttpOptions> for HttpSection {
    fn from(options: HttpOptions) -> Self {
        let HttpOptions { listen, token_file, data, hosts, certificate_file, key_file } = options;
        HttpSection { listen, token_file, data, hosts, certificate_file, key_file, ..HttpSection::default() }
    }
}
