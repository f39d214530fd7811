//! The description of a collection, as users write it: a [`CollectionSpec`] and its further settings.

use std::fmt;

use odgm_shard_protocol::object::Partitioner;
use odgm_shard_protocol::quantity::Size;
use serde::{Deserialize, Serialize};

use super::capture::CaptureSpec;
use super::collection::{
    CollectionSpec, CollectionUpdate, EventsSpec, IndexRecord, SpecError, default_partitions,
};
use super::limits::LimitsSpec;
use super::replication::Replication;
use super::tombstones::TombstonesSpec;

/// The default `events.retain.bytes` of a series, whose history is a second copy of its samples.
const SERIES_HISTORY: Size = Size(4 << 20);

/// Where the replicas of a collection keep its objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Storage {
    /// In the data backend of their nodes.
    #[default]
    Disk,
    /// In memory.
    Memory,
}

impl Storage {
    /// Returns whether this is the default, which earlier versions assume and must not be sent.
    pub fn is_default(&self) -> bool {
        *self == Storage::Disk
    }
}

impl fmt::Display for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// Everything that is given when a collection is created. Build it from a [`CollectionSpec`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Fields", into = "Fields")]
#[non_exhaustive]
pub struct CollectionDefinition {
    /// The settings that have no field here.
    pub spec: CollectionSpec,
    /// The existing zenoh keys that the collection stores.
    pub capture: Vec<CaptureSpec>,
    /// Where the objects are kept.
    pub storage: Storage,
    /// A character such as `:`. Ids that are equal up to its first occurrence share a partition.
    pub partition_by: Partitioner,
}

impl From<CollectionSpec> for CollectionDefinition {
    fn from(spec: CollectionSpec) -> Self {
        CollectionDescription::from(spec).into()
    }
}

impl From<CollectionDescription> for CollectionDefinition {
    fn from(CollectionDescription { spec, capture }: CollectionDescription) -> Self {
        CollectionDefinition {
            spec,
            capture,
            storage: Storage::default(),
            partition_by: Partitioner::default(),
        }
    }
}

impl From<CollectionDefinition> for CollectionDescription {
    fn from(CollectionDefinition { spec, capture, .. }: CollectionDefinition) -> Self {
        CollectionDescription { spec, capture }
    }
}

/// The part of a [`CollectionDefinition`] that version 0.2 knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "CollectionDefinition", into = "CollectionDefinition")]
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
    events: Option<EventsSpec>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    indexes: Vec<IndexRecord>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tombstones: Option<TombstonesSpec>,
    #[serde(default, skip_serializing_if = "LimitsSpec::is_empty")]
    limits: LimitsSpec,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    capture: Vec<CaptureSpec>,
    #[serde(default, skip_serializing_if = "Storage::is_default")]
    storage: Storage,
    #[serde(default, skip_serializing_if = "Partitioner::is_default")]
    partition_by: Partitioner,
}

impl From<Fields> for CollectionDefinition {
    fn from(fields: Fields) -> Self {
        let Fields { name, partitions, replicas, replication, events, indexes, tombstones, limits, .. } =
            fields;
        let events = events.unwrap_or_else(|| {
            let mut events = EventsSpec::default();
            if fields.capture.iter().any(|capture| capture.series.is_some()) {
                events.retain.bytes = SERIES_HISTORY;
            }
            events
        });
        let spec =
            CollectionSpec { name, partitions, replicas, replication, events, indexes, tombstones, limits };
        CollectionDefinition {
            spec,
            capture: fields.capture,
            storage: fields.storage,
            partition_by: fields.partition_by,
        }
    }
}

impl From<CollectionDefinition> for Fields {
    fn from(CollectionDefinition { spec, capture, storage, partition_by }: CollectionDefinition) -> Self {
        let CollectionSpec { name, partitions, replicas, replication, events, indexes, tombstones, limits } =
            spec;
        let events = Some(events);
        Fields {
            name,
            partitions,
            replicas,
            replication,
            events,
            indexes,
            tombstones,
            limits,
            capture,
            storage,
            partition_by,
        }
    }
}

/// The body of an update: a [`CollectionUpdate`], and the settings that it may only repeat.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename = "CollectionUpdate")]
pub struct UpdateBody {
    name: Option<String>,
    partitions: Option<u32>,
    replicas: Option<u32>,
    replication: Option<Replication>,
    events: Option<EventsSpec>,
    indexes: Option<Vec<IndexRecord>>,
    tombstones: Option<TombstonesSpec>,
    limits: Option<LimitsSpec>,
    capture: Option<Vec<CaptureSpec>>,
    storage: Option<Storage>,
    partition_by: Option<Partitioner>,
}

impl UpdateBody {
    /// Returns the changes.
    pub fn changes(&self) -> CollectionUpdate {
        let UpdateBody {
            name,
            partitions,
            replicas,
            replication,
            events,
            indexes,
            tombstones,
            limits,
            capture,
            ..
        } = self.clone();
        CollectionUpdate {
            name,
            partitions,
            replicas,
            replication,
            events,
            indexes,
            tombstones,
            limits,
            capture,
        }
    }

    /// Checks the settings that are fixed at creation.
    ///
    /// # Errors
    /// Names the setting that differs.
    pub fn check(&self, current: &CollectionDefinition) -> Result<(), SpecError> {
        if self.partition_by.is_some_and(|partition_by| partition_by != current.partition_by) {
            return Err(SpecError::Invalid(format!(
                "partition_by is fixed at creation, and is \"{}\"",
                current.partition_by
            )));
        }
        match self.storage.is_none_or(|storage| storage == current.storage) {
            true => Ok(()),
            false => {
                Err(SpecError::Invalid(format!("storage is fixed at creation, and is {}", current.storage)))
            }
        }
    }
}
