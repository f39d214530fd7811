//! The description of a collection, as users write it: a [`CollectionSpec`] and its captures.

use serde::{Deserialize, Serialize};

use super::capture::CaptureSpec;
use super::collection::{CollectionSpec, EventsSpec, IndexRecord, default_partitions};
use super::limits::LimitsSpec;
use super::replication::Replication;
use super::tombstones::TombstonesSpec;

/// Everything that is given when a collection is created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Fields", into = "Fields")]
pub struct CollectionDescription {
    /// All settings except the captures.
    pub spec: CollectionSpec,
    /// The existing zenoh keys that the collection stores.
    pub capture: Vec<CaptureSpec>,
}

impl From<CollectionSpec> for CollectionDescription {
    fn from(spec: CollectionSpec) -> Self {
        CollectionDescription { spec, capture: Vec::new() }
    }
}

/// The fields in one map. With `#[serde(flatten)]`, unknown keys would be ignored and errors would lose their
/// path.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename = "CollectionSpec")]
struct Fields {
    name: String,
    #[serde(default = "default_partitions")]
    partitions: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replicas: Option<u32>,
    #[serde(default)]
    replication: Replication,
    #[serde(default)]
    events: EventsSpec,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    indexes: Vec<IndexRecord>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tombstones: Option<TombstonesSpec>,
    #[serde(default, skip_serializing_if = "LimitsSpec::is_empty")]
    limits: LimitsSpec,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    capture: Vec<CaptureSpec>,
}

impl From<Fields> for CollectionDescription {
    fn from(fields: Fields) -> Self {
        let Fields { name, partitions, replicas, replication, events, indexes, tombstones, limits, capture } =
            fields;
        let spec =
            CollectionSpec { name, partitions, replicas, replication, events, indexes, tombstones, limits };
        CollectionDescription { spec, capture }
    }
}

impl From<CollectionDescription> for Fields {
    fn from(CollectionDescription { spec, capture }: CollectionDescription) -> Self {
        let CollectionSpec { name, partitions, replicas, replication, events, indexes, tombstones, limits } =
            spec;
        Fields { name, partitions, replicas, replication, events, indexes, tombstones, limits, capture }
    }
}
