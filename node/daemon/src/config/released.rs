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

/// Declares a struct with some of the fields of another, and the conversions between them.
macro_rules! part {
    ($(#[$meta:meta])* $part:ident of $whole:ident { $($field:ident: $type:ty $(= $narrow:path)?,)* }) => {
        $(#[$meta])*
        pub struct $part {
            $(
                #[doc = concat!("See [`", stringify!($whole), "::", stringify!($field), "`].")]
                pub $field: $type,
            )*
        }

        impl $part {
            fn part_of(whole: $whole) -> Self {
                $part { $($field: $($narrow)?(whole.$field),)* }
            }
        }

        impl Default for $part {
            fn default() -> Self {
                $part::part_of($whole::default())
            }
        }

        impl From<$part> for $whole {
            fn from(part: $part) -> Self {
                $whole { $($field: part.$field.into(),)* ..$whole::default() }
            }
        }
    };
}

part! {
    /// The settings of a [`Configuration`] that version 0.2.0 had. Convert it with `into` to change later ones.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    #[serde(try_from = "Configuration", into = "Configuration")]
    NodeConfig of Configuration {
        node: NodeOptions,
        cluster: ClusterOptions = ClusterOptions::part_of,
        zenoh: ZenohOptions,
        access: Option<AccessOptions>,
        http: HttpOptions = HttpOptions::part_of,
        storage: StorageOptions,
        raft: RaftOptions,
        limits: LimitOptions,
        collections: Vec<CollectionSpec>,
        captures: BTreeMap<String, Vec<CaptureSpec>>,
    }
}

part! {
    /// The part of [`ClusterSection`] in a [`NodeConfig`].
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    ClusterOptions of ClusterSection {
        name: String,
        root: String,
        listen: Vec<String>,
        peers: Vec<String>,
        expected_nodes: u32,
        bootstrap: String,
        auto_join: bool,
        secret_file: String,
        check_interval: Period,
    }
}

part! {
    /// The part of [`HttpSection`] in a [`NodeConfig`].
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    HttpOptions of HttpSection {
        listen: String,
        token_file: String,
        data: Option<bool>,
        hosts: Vec<String>,
        certificate_file: String,
        key_file: String,
    }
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
