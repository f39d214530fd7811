//! The specification of a collection.

use std::collections::HashSet;
use std::time::Duration;

use odgm_shard_protocol::protocol::Cause;
use serde::{Deserialize, Serialize};

use super::capture::CaptureSpec;
pub use super::error::SpecError;
use super::limits::LimitsSpec;
pub use super::replication::Replication;
use odgm_shard_protocol::object::{CollectionName, EntryName};
use odgm_shard_protocol::quantity::{Period, Size};

use super::tombstones::{MAX_AGE, TombstonesSpec};
use crate::state::{IndexSource, IndexSpec, Retain, Settings};

/// Whether changes are published, and how many are retained for replay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct EventsSpec {
    /// Whether to publish and retain every committed change.
    pub enabled: bool,
    /// The retention limits.
    pub retain: RetainSpec,
}

impl Default for EventsSpec {
    fn default() -> Self {
        EventsSpec { enabled: true, retain: RetainSpec::default() }
    }
}

/// History retention of each partition: the newest changes within all three limits are kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RetainSpec {
    /// Maximum number of changes, at least 1.
    pub count: u64,
    /// Maximum size in bytes, at least 1. The last change is kept regardless of its size.
    pub bytes: Size,
    /// Maximum age, at least 1s.
    pub age: Period,
}

impl Default for RetainSpec {
    fn default() -> Self {
        let Retain { count, bytes, age_ms } = Retain::default();
        RetainSpec { count, bytes: Size(bytes), age: Period::from_millis(age_ms) }
    }
}

impl RetainSpec {
    fn validate(&self) -> Result<(), SpecError> {
        let wrong = |what: &str| Err(SpecError::Invalid(format!("events.retain.{what}")));
        if self.count == 0 {
            return wrong("count is 0, must be at least 1");
        }
        if self.bytes.bytes() == 0 {
            return wrong("bytes is 0, must be at least 1");
        }
        let age = self.age.duration();
        if age < Duration::from_secs(1) || age > MAX_AGE {
            return wrong(&format!("age is {}, must be 1s to 36500d", self.age));
        }
        Ok(())
    }
}

/// Default number of partitions of a collection.
pub const DEFAULT_PARTITIONS: u32 = 4;
/// Maximum number of partitions of a collection.
pub const MAX_PARTITIONS: u32 = 1024;
/// Maximum number of indexes of a collection.
pub const MAX_INDEXES: usize = 16;
/// Maximum number of replicas of a partition.
pub const MAX_REPLICAS: u32 = 7;

/// A secondary index: `{name, path}` or `{name, entry}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IndexRecord {
    /// The name used in queries: `[a-z0-9][a-z0-9_-]{0,62}`.
    pub name: String,
    /// A JSON pointer (RFC 6901) into the object's own value, such as `/age`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The entry whose value is indexed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entry: Option<String>,
}

impl IndexRecord {
    fn spec(&self) -> Result<IndexSpec, SpecError> {
        let wrong = |what: String| SpecError::Invalid(format!("index {:?} {what}", self.name));
        CollectionName::parse(&self.name).map_err(|_| wrong("must match [a-z0-9][a-z0-9_-]{0,62}".into()))?;
        let source = match (&self.path, &self.entry) {
            (Some(path), None) if is_pointer(path) => IndexSource::Path(path.clone()),
            (Some(path), None) => {
                return Err(wrong(format!("has path {path:?}, must be a JSON pointer such as /age")));
            }
            (None, Some(entry)) => {
                IndexSource::Entry(EntryName::parse(entry).map_err(|error| wrong(format!("has: {error}")))?)
            }
            _ => return Err(wrong("must have one of path, entry".into())),
        };
        Ok(IndexSpec { name: self.name.clone(), source })
    }
}

/// Checks RFC 6901 syntax: empty, or a sequence of names that each follow a `/` and in which `~` occurs only
/// as `~0` or `~1`.
fn is_pointer(path: &str) -> bool {
    let escapes = path.split('~').skip(1).all(|behind| behind.starts_with(['0', '1']));
    escapes && (path.is_empty() || path.starts_with('/'))
}

/// The specification of a collection, given at its creation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CollectionSpec {
    /// The name.
    pub name: String,
    /// Number of partitions, 1..=1024.
    #[serde(default = "default_partitions")]
    pub partitions: u32,
    /// Number of replicas per partition, 1..=7 and at most the number of nodes. If omitted, it grows with
    /// the cluster up to 3; 1 for replication `none`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u32>,
    /// The replication kind.
    #[serde(default)]
    pub replication: Replication,
    /// Change event settings.
    #[serde(default)]
    pub events: EventsSpec,
    /// Secondary indexes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub indexes: Vec<IndexRecord>,
    /// Retention of deletions; only for replication `eventual`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tombstones: Option<TombstonesSpec>,
    /// The limits of the collection.
    #[serde(default, skip_serializing_if = "LimitsSpec::is_empty")]
    pub limits: LimitsSpec,
}

pub(super) fn default_partitions() -> u32 {
    DEFAULT_PARTITIONS
}

/// An update of a collection. Omitted fields are unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct CollectionUpdate {
    /// The name. If given, it must equal the current name.
    pub name: Option<String>,
    /// If given, it must equal the current value. A [repartition](super::repartition) changes it.
    pub partitions: Option<u32>,
    /// Number of replicas per partition.
    pub replicas: Option<u32>,
    /// Fixed at creation. If given, it must equal the current value.
    pub replication: Option<Replication>,
    /// Event settings, replaced as a whole.
    pub events: Option<EventsSpec>,
    /// The complete list of indexes. Indexes that are not listed are dropped.
    pub indexes: Option<Vec<IndexRecord>>,
    /// Retention of deletions, replaced as a whole.
    pub tombstones: Option<TombstonesSpec>,
    /// Limits, replaced as a whole. An omitted limit reverts to the node's limit.
    pub limits: Option<LimitsSpec>,
    /// The complete list of captures. The objects of a capture that is not listed are kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capture: Option<Vec<CaptureSpec>>,
}

impl CollectionUpdate {
    /// Returns the specification of the collection after this update.
    ///
    /// # Errors
    /// Names the field that cannot change, or the invalid value.
    pub fn apply(self, to: &CollectionSpec) -> Result<CollectionSpec, SpecError> {
        if self.name.as_ref().is_some_and(|name| *name != to.name) {
            return Err(SpecError::Invalid(format!("the name of collection {} cannot change", to.name)));
        }
        if self.partitions.is_some_and(|partitions| partitions != to.partitions) {
            return Err(SpecError::Invalid(format!(
                "an update cannot change partitions, which is {}; use `odgm collection repartition`",
                to.partitions
            )));
        }
        if self.replication.is_some_and(|replication| replication != to.replication) {
            return Err(SpecError::Invalid("replication is fixed at creation".into()));
        }
        let after = CollectionSpec {
            replicas: self.replicas.or(to.replicas),
            events: self.events.unwrap_or_else(|| to.events.clone()),
            indexes: self.indexes.unwrap_or_else(|| to.indexes.clone()),
            tombstones: self.tombstones.or_else(|| to.tombstones.clone()),
            limits: self.limits.unwrap_or_else(|| to.limits.clone()),
            ..to.clone()
        };
        after.validate()?;
        Ok(after)
    }
}

impl CollectionSpec {
    /// Validates everything that does not depend on the cluster, and returns the parsed name.
    ///
    /// # Errors
    /// Names the invalid value and the allowed values.
    pub fn validate(&self) -> Result<CollectionName, SpecError> {
        let name =
            CollectionName::parse(&self.name).map_err(|refused| SpecError::Invalid(refused.to_string()))?;
        if !(1..=MAX_PARTITIONS).contains(&self.partitions) {
            return Err(SpecError::Invalid(format!(
                "partitions is {}, must be 1 to {MAX_PARTITIONS}",
                self.partitions
            )));
        }
        if let Some(replicas) = self.replicas
            && !(1..=MAX_REPLICAS).contains(&replicas)
        {
            return Err(SpecError::Invalid(format!("replicas is {replicas}, must be 1 to {MAX_REPLICAS}")));
        }
        if let (Replication::None, Some(replicas @ 2..)) = (self.replication, self.replicas) {
            return Err(SpecError::Invalid(format!(
                "replicas is {replicas}, must be 1 for replication none"
            )));
        }
        self.events.retain.validate()?;
        if let Some(tombstones) = &self.tombstones {
            tombstones.validate(self.replication)?;
        }
        if self.indexes.len() > MAX_INDEXES {
            let count = self.indexes.len();
            return Err(SpecError::Invalid(format!(
                "{count} indexes are defined, but at most {MAX_INDEXES} are allowed"
            )));
        }
        let mut names = HashSet::new();
        for index in &self.indexes {
            let name = index.spec()?.name;
            if !names.insert(name.clone()) {
                return Err(SpecError::Invalid(format!("index {name:?} is given twice")));
            }
        }
        self.limits.validate()?;
        Ok(name)
    }

    /// Returns the settings for the state of each partition.
    pub fn settings(&self) -> Settings {
        let RetainSpec { count, bytes, age } = &self.events.retain;
        let age_ms = u64::try_from(age.duration().as_millis()).unwrap_or(u64::MAX);
        let retain = Retain { count: *count, bytes: bytes.bytes(), age_ms };
        let indexes = self.indexes.iter().filter_map(|index| index.spec().ok()).collect();
        Settings { history: self.events.enabled.then_some(retain), indexes }
    }

    /// Returns the configured or default retention of deletions, or `None` if their retention is not
    /// time-based.
    pub fn tombstones(&self) -> Option<TombstonesSpec> {
        let is_eventual = self.replication == Replication::Eventual;
        is_eventual.then(|| self.tombstones.clone().unwrap_or_default())
    }

    /// Returns the number of replicas per partition in a cluster of `nodes` nodes.
    ///
    /// # Errors
    /// Fails if more replicas are requested than there are nodes.
    pub fn replicas_on(&self, nodes: usize) -> Result<usize, SpecError> {
        let usual = if self.replication == Replication::None { 1 } else { 3 };
        let replicas = self.replicas.map_or_else(|| nodes.min(usual), |asked| asked as usize);
        if replicas == 0 || replicas > nodes {
            return Err(SpecError::Invalid(Cause::TooFewNodes { replicas, nodes }.to_string()));
        }
        Ok(replicas)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(json: &str) -> Result<CollectionSpec, String> {
        serde_json::from_str(json).map_err(|error| error.to_string())
    }

    #[test]
    fn a_name_alone_is_enough() {
        let users = spec(r#"{"name":"users"}"#).unwrap();
        assert_eq!(users.validate().unwrap().as_str(), "users");
        assert_eq!((users.partitions, users.replicas_on(5)), (4, Ok(3)));
        assert_eq!(users.replicas_on(1), Ok(1));
    }

    #[test]
    fn invalid_values_are_reported() {
        for (json, expected) in [
            (r#"{"name":"Users"}"#, "must match"),
            (r#"{"name":"u","partitions":0}"#, "partitions is 0"),
            (r#"{"name":"u","partitions":4096}"#, "1 to 1024"),
            (r#"{"name":"u","replicas":9}"#, "replicas is 9"),
            (r#"{"name":"u","replication":"none","replicas":2}"#, "must be 1 for replication none"),
            (r#"{"name":"u","events":{"retain":{"count":0}}}"#, "events.retain.count is 0"),
            (r#"{"name":"u","events":{"retain":{"age":"10ms"}}}"#, "events.retain.age is 10ms"),
            (
                r#"{"name":"u","replication":"eventual","tombstones":{"retain":"10ms"}}"#,
                "tombstones.retain is 10ms",
            ),
            (r#"{"name":"u","replication":"mst","tombstones":{}}"#, "until every replica has seen it"),
            (r#"{"name":"u","tombstones":{"retain":"2d"}}"#, "only replication eventual"),
            (r#"{"name":"u","indexes":[{"name":"a"}]}"#, "one of path, entry"),
            (r#"{"name":"u","indexes":[{"name":"a","path":"/a","entry":"a"}]}"#, "one of path, entry"),
            (r#"{"name":"u","indexes":[{"name":"a","path":"a"}]}"#, "JSON pointer"),
            (r#"{"name":"u","indexes":[{"name":"a","path":"/a~2"}]}"#, "JSON pointer"),
            (r#"{"name":"u","indexes":[{"name":"a","path":"/a~"}]}"#, "JSON pointer"),
            (r#"{"name":"u","indexes":[{"name":"a","entry":"*"}]}"#, "must not contain"),
            (r#"{"name":"u","indexes":[{"name":"A","path":"/a"}]}"#, "must match"),
            (r#"{"name":"u","indexes":[{"name":"a","path":"/a"},{"name":"a","path":"/b"}]}"#, "given twice"),
        ] {
            let error = spec(json).unwrap().validate().unwrap_err().to_string();
            assert!(error.contains(expected), "{json}: {error}");
        }
        assert!(spec(r#"{"name":"u","size":1}"#).unwrap_err().contains("size"));
        assert!(spec(r#"{"name":"u","replication":"paxos"}"#).unwrap_err().contains("paxos"));
    }

    #[test]
    fn retention_is_parsed_from_readable_units_and_passed_to_the_state() {
        let kept =
            spec(r#"{"name":"u","events":{"retain":{"count":10,"bytes":"1MiB","age":"90s"}}}"#).unwrap();
        kept.validate().unwrap();
        let retain = Retain { count: 10, bytes: 1 << 20, age_ms: 90_000 };
        assert_eq!(kept.settings(), Settings { history: Some(retain), indexes: vec![] });
        let again = serde_json::to_string(&kept).unwrap();
        assert_eq!(spec(&again).unwrap(), kept);
        let off = spec(r#"{"name":"u","events":{"enabled":false}}"#).unwrap();
        assert_eq!(off.settings().history, None);
        assert!(spec(r#"{"name":"u","events":{"retain":{"bytes":"many"}}}"#).unwrap_err().contains("size"));
    }

    #[test]
    fn time_based_retention_keeps_deletions_for_a_day_or_as_configured() {
        let retain = |json: &str| spec(json).unwrap().tombstones().map(|tombstones| tombstones.retain);
        assert_eq!(retain(r#"{"name":"u","replication":"eventual"}"#), Some(Period::from_secs(86_400)));
        assert_eq!(retain(r#"{"name":"u","replication":"mst"}"#), None);
        let before = spec(r#"{"name":"u","replication":"eventual","tombstones":{"retain":"2d"}}"#).unwrap();
        before.validate().unwrap();
        let again = serde_json::to_string(&before).unwrap();
        assert_eq!(
            (spec(&again).unwrap(), retain(&again)),
            (before.clone(), Some(Period::from_secs(172_800)))
        );
        let update = |json: &str| serde_json::from_str::<CollectionUpdate>(json).unwrap().apply(&before);
        assert_eq!(update(r#"{"events":{}}"#).unwrap().tombstones, before.tombstones);
        let after = update(r#"{"tombstones":{"retain":"1h"}}"#).unwrap();
        assert_eq!(after.tombstones().unwrap().retain, Period::from_secs(3600));
        assert!(update(r#"{"tombstones":{"retain":"0s"}}"#).is_err());
    }

    #[test]
    fn update_changes_only_the_given_mutable_fields() {
        let before = spec(r#"{"name":"u","replicas":1,"indexes":[{"name":"a","path":"/a"}]}"#).unwrap();
        let update = |json: &str| serde_json::from_str::<CollectionUpdate>(json).unwrap().apply(&before);
        assert_eq!(update("{}").unwrap(), before);
        let after = update(r#"{"events":{"enabled":false},"partitions":4}"#).unwrap();
        assert_eq!((after.events.enabled, &after.indexes), (false, &before.indexes));
        let after = update(r#"{"indexes":[{"name":"b","entry":"b"}]}"#).unwrap();
        let source = IndexSource::Entry(EntryName::parse("b").unwrap());
        assert_eq!(after.settings().indexes, [IndexSpec { name: "b".into(), source }]);
        for (json, expected) in [
            (r#"{"partitions":8}"#, "odgm collection repartition"),
            (r#"{"replication":"none"}"#, "fixed at creation"),
            (r#"{"replicas":9}"#, "must be 1 to 7"),
            (r#"{"name":"v"}"#, "cannot change"),
            (r#"{"indexes":[{"name":"b"}]}"#, "one of path, entry"),
        ] {
            let error = update(json).unwrap_err().to_string();
            assert!(error.contains(expected), "{json}: {error}");
        }
    }

    #[test]
    fn more_replicas_than_nodes_are_refused() {
        let three = spec(r#"{"name":"u","replicas":3}"#).unwrap();
        assert!(three.replicas_on(2).unwrap_err().to_string().contains("2 nodes"));
    }
}
