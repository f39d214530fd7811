//! The JSON records of a backup.

use std::collections::BTreeMap;
use std::sync::Arc;

use odgm_node_mirror::roster::Roster;
pub(crate) use odgm_shard_client::copy::Tally;
use odgm_shard_protocol::model::MarkedTopic;
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_server::cluster::collection::MAX_PARTITIONS;
use odgm_shard_server::runtime::{CoreRuntime, Runtime, unix_ms};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The first record of a backup.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Header {
    /// A random id, by which an interrupted restore recognizes its backup.
    pub(crate) id: String,
    pub(crate) created_unix_ms: u64,
    /// The version of the program that wrote the backup.
    pub(crate) version: String,
    pub(crate) collections: Vec<Settings>,
    /// Greater than the order and the time of every backup that was in the directory. Backups are sorted by the greater
    /// of their order and their time, so a wrong clock cannot reorder them.
    #[serde(default)]
    pub(crate) order: u64,
    /// The source of each collection, by name. Earlier versions recorded none.
    #[serde(default)]
    pub(crate) sources: BTreeMap<String, Source>,
    /// The lineage of the node that described the collections, if it was running and reports one.
    pub(crate) lineage: Option<String>,
    /// The collections that were left out because they were being restored.
    #[serde(default)]
    pub(crate) left_out: Vec<String>,
    /// The ranges of keys that were unreadable in the data directory of a stopped node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) lost: Vec<String>,
    /// The partitions that were read from a replica that may have lacked objects, by the name of their collection.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) refilling: BTreeMap<String, Vec<u32>>,
    /// The robots of the collections that have any, by the name of the collection.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) robots: BTreeMap<String, Roster>,
    /// Likewise, the marks of ROS topics.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) topics: BTreeMap<String, Vec<MarkedTopic>>,
}

/// The settings of a collection, as its node reported them. Only a node interprets them, so a backup also keeps those
/// that this version does not know.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) name: String,
    pub(crate) partitions: u32,
    #[serde(default = "default_replication")]
    pub(crate) replication: String,
    #[serde(flatten)]
    pub(crate) others: Map<String, Value>,
}

fn default_replication() -> String {
    "raft".to_owned()
}

impl Settings {
    /// Checks the settings that the layout of a backup depends on, and returns the name.
    pub(crate) fn validate(&self) -> Result<CollectionName, String> {
        if !(1..=MAX_PARTITIONS).contains(&self.partitions) {
            return Err(format!("partitions is {}, must be 1 to {MAX_PARTITIONS}", self.partitions));
        }
        CollectionName::parse(&self.name).map_err(|error| error.to_string())
    }

    /// Returns the body of a request that leaves out some settings.
    pub(crate) fn without(&self, names: &[&str]) -> Value {
        let mut settings = self.clone();
        settings.others.retain(|name, _| !names.contains(&name.as_str()));
        serde_json::json!(settings)
    }
}

/// The identity of a collection, and its state just before it was copied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Source {
    /// The id of the cluster. Older nodes do not report it.
    pub(crate) cluster: Option<String>,
    /// The incarnation at which the unbroken history of the collection began.
    pub(crate) origin: String,
    pub(crate) incarnation: String,
    /// The sum of the revisions of the partitions of a `raft` collection, which never falls within an incarnation.
    /// 0 for the other kinds, whose revisions belong to a replica.
    pub(crate) revisions: u64,
    pub(crate) has_objects: bool,
    /// Set for a collection that is only in memory. It keeps its origin when a restart loses its objects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) memory: Option<Memory>,
}

/// The state of a collection that is only in memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Memory {
    /// A hash of its `memory_id`, which changes when a partition loses its objects.
    pub(crate) id: u64,
    pub(crate) keys: u64,
}

impl Header {
    /// Returns a header without collections.
    pub(crate) fn new(order: u64) -> Self {
        Header {
            id: uuid::Uuid::new_v4().simple().to_string(),
            created_unix_ms: now_unix_ms(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            collections: Vec::new(),
            order,
            sources: BTreeMap::new(),
            lineage: None,
            left_out: Vec::new(),
            lost: Vec::new(),
            refilling: BTreeMap::new(),
            robots: BTreeMap::new(),
            topics: BTreeMap::new(),
        }
    }

    pub(crate) fn add_robots(&mut self, collection: &str, roster: Roster) {
        self.robots.extend((!roster.is_empty()).then(|| (collection.to_owned(), roster)));
    }

    pub(crate) fn add_topics(&mut self, collection: &str, marks: Vec<MarkedTopic>) {
        self.topics.extend((!marks.is_empty()).then(|| (collection.to_owned(), marks)));
    }

    pub(crate) fn add(&mut self, description: Settings, mut source: Source) {
        if description.replication != "raft" {
            source.revisions = 0;
        }
        self.sources.insert(description.name.clone(), source);
        self.collections.push(description);
    }
}

pub(crate) fn now_unix_ms() -> u64 {
    unix_ms(CoreRuntime::wall_clock())
}

/// The record that completes the copy of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Section {
    /// The number in the frames of its keys.
    pub(crate) number: u32,
    pub(crate) collection: String,
    pub(crate) partition: u32,
    /// The revision of the view that was copied.
    pub(crate) revision: u64,
    /// The first revision of each object, in key order. Empty if that is also the order of their creation, or if the
    /// section is too large to be sorted.
    #[serde(default, skip_serializing_if = "<[u64]>::is_empty")]
    pub(crate) created: Arc<[u64]>,
    #[serde(flatten)]
    pub(crate) tally: Tally,
}
