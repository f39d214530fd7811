//! Applies the description of a collection from a file. Only what has changed in the file since it was last applied
//! takes effect, so neither a restart nor an older file reverts a later change.

mod edits;
mod fields;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use odgm_shard_protocol::object::{CollectionName, NodeId};
use odgm_shard_protocol::protocol::apply::FieldChange;
use serde_json::Value;

use self::edits::Edits;
use self::fields::{Fields, Hashes};
use self::rules::Obstacle;
use super::collection::CollectionUpdate;
use super::description::CollectionDefinition;
use super::error::Refused;
use super::moves::PlacementLimits;
use super::program::APPLIED_FILES;
use super::records::AppliedFiles;
use super::{ClusterMap, CollectionRecord, capture, formats, transaction};
use crate::state::Operation;

/// Where a description comes from.
#[derive(Debug, Clone, Copy)]
pub enum Source<'a> {
    /// The configuration of a node.
    Node(NodeId),
    /// A request, with the description as it was written. All clients count as one file.
    Client(&'a Value),
}

/// What a description does to an existing collection.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The differences that are applied.
    pub changes: Vec<FieldChange>,
    /// Those that need a command.
    pub unapplied: Vec<FieldChange>,
    after: Fields,
    files: AppliedFiles,
}

/// Creates a collection, and remembers the file that it comes from.
///
/// # Errors
/// See [`transaction::create_described`].
pub fn create(
    map: &ClusterMap,
    definition: &CollectionDefinition,
    source: Source<'_>,
    incarnation: [u8; 16],
    replicas_per_node: usize,
) -> Result<Operation, Refused> {
    let fields = source.hashes(&Fields::of(definition));
    transaction::create(map, definition, incarnation, replicas_per_node, |record| {
        let edits = Edits::of(&record.applied, source.node(), &fields);
        record.applied = edits.record(&BTreeSet::new(), BTreeSet::new());
    })
}

impl Source<'_> {
    fn node(self) -> Option<NodeId> {
        if let Source::Node(node) = self { Some(node) } else { None }
    }

    fn hashes(self, wanted: &Fields) -> Hashes {
        wanted.hashes(&if let Source::Client(given) = self {
            Fields::of_json(given)
        } else {
            Fields::default()
        })
    }
}

impl Plan {
    /// Compares a description with its collection, and with the files that were applied before.
    pub fn new(record: &CollectionRecord, description: &CollectionDefinition, source: Source<'_>) -> Plan {
        let (wanted, mut current) = (Fields::of(description), Fields::of(&record.definition()));
        let (file, mut after) = (source.hashes(&wanted), current.clone());
        let edits = Edits::of(&record.applied, source.node(), &file);
        // An open count is fixed even by the present number.
        if *wanted.get("replicas") != record.replicas() {
            current.set("replicas", record.replicas().into());
        }
        let found = differences(&current, &wanted, &edits);
        let mut complete = current.clone();
        found.iter().for_each(|(path, _)| complete.take_from(&wanted, path));
        let (mut changes, mut unapplied) = (Vec::new(), Vec::new());
        let (mut postponed, mut blocked) = (BTreeSet::new(), BTreeSet::new());
        for (path, obstacle) in found {
            let mut change = FieldChange::default();
            (change.field, change.from, change.to) =
                (path.clone(), brief(current.get(path)), brief(wanted.get(path)));
            let Some(obstacle) = obstacle else {
                after.set(path, wanted.get(path).clone());
                changes.push(change);
                continue;
            };
            (change.reason, change.remedy) = obstacle.explain(&record.spec.name, &complete.section(path));
            unapplied.push(change);
            // As an edit, a blocked change would override a command that goes further.
            if obstacle == Obstacle::OtherCapture { &mut postponed } else { &mut blocked }
                .insert(path.clone());
        }
        Plan { changes, unapplied, after, files: edits.record(&postponed, blocked) }
    }

    /// Returns whether the record already has all that this plan would store.
    pub fn is_stored(&self, record: &CollectionRecord) -> bool {
        self.changes.is_empty() && self.files == record.applied
    }

    /// Returns the transaction, if one is needed.
    ///
    /// # Errors
    /// Fails if the result is invalid, or the collection cannot change now.
    pub fn operation(
        &self,
        map: &ClusterMap,
        name: &CollectionName,
        limits: &PlacementLimits<'_>,
    ) -> Result<Option<Operation>, Refused> {
        formats::require(map, APPLIED_FILES, "applying a description")?;
        let Some(before) = map.collections.get(name).map(|it| &it.record).filter(|it| !self.is_stored(it))
        else {
            return Ok(None);
        };
        if !self.changes.is_empty() && (before.is_restoring() || before.repartitioning().is_some()) {
            return Err(Refused::NotNow(format!("collection {name} is being restored or repartitioned")));
        }
        let CollectionDefinition { spec, capture, .. } = self.after.definition()?;
        let update = CollectionUpdate {
            replicas: spec.replicas,
            events: Some(spec.events),
            indexes: Some(spec.indexes),
            tombstones: spec.tombstones.filter(|it| Some(it) != before.spec.tombstones().as_ref()),
            limits: Some(spec.limits),
            capture: Some(capture).filter(|capture| *capture != before.capture),
            ..CollectionUpdate::default()
        };
        let finish = |record: &mut CollectionRecord| {
            // Only a command overrides the deadlines of stored samples.
            record.changed_retentions.clone_from(&before.changed_retentions);
            record.applied = self.files.clone();
            record.applied.files.retain(|source, _| {
                source.is_empty() || map.nodes.keys().any(|node| node.to_string() == *source)
            });
        };
        transaction::update_record(map, name, update, limits, finish).map(Some)
    }
}

/// Checks a description by itself. A plan would merge two items of one name.
///
/// # Errors
/// Names the invalid value.
pub fn validate(description: &CollectionDefinition) -> Result<CollectionName, Refused> {
    capture::resolve(&description.capture, &[])?;
    Ok(description.spec.validate()?)
}

/// Returns the paths that the file wants to change, each with what prevents that.
fn differences<'a>(
    current: &'a Fields,
    wanted: &'a Fields,
    edits: &Edits<'_>,
) -> Vec<(&'a String, Option<Obstacle>)> {
    let mut merged = current.clone();
    edits.due.iter().for_each(|path| merged.set(path, wanted.get(path).clone()));
    let removed = current.paths().filter(|path| wanted.get(path).is_null() && !is_chosen_by_cluster(path));
    let mut found = Vec::new();
    for path in wanted.paths().chain(removed).filter(|path| current.get(path) != wanted.get(path)) {
        let obstacle = Obstacle::of(path, current, wanted.get(path));
        let is_due = edits.due.contains(path);
        if is_due && !(merged.is_orphan(path) && current.is_orphan(path)) {
            found.push((path, obstacle));
        } else if is_due || edits.reported.contains(path) {
            found.push((path, obstacle.or(Some(Obstacle::NotEdited))));
        }
    }
    let captures: Vec<_> = found.iter_mut().filter(|(path, _)| path.starts_with("capture[")).collect();
    if captures.iter().any(|(_, obstacle)| obstacle.is_some_and(|it| it != Obstacle::NotEdited)) {
        captures.into_iter().for_each(|(_, obstacle)| *obstacle = obstacle.or(Some(Obstacle::OtherCapture)));
    }
    found
}

/// Returns whether omitting the field keeps its value.
fn is_chosen_by_cluster(path: &str) -> bool {
    path == "replicas" || path.ends_with("].strip_prefix")
}

/// Leaves out the definition of a ROS type.
fn brief(value: &Value) -> Value {
    value.get("name").unwrap_or(value).clone()
}
