//! Applies the description of a collection from a file. Only what has changed in the file since it was last applied
//! takes effect, so neither a restart nor an older file reverts a later change.

mod fields;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use odgm_shard_protocol::object::{CollectionName, NodeId};
use serde::Serialize;
use serde_json::{Value, json};

use self::fields::{Fields, Hashes, hash};
use self::rules::Obstacle;
use super::collection::CollectionUpdate;
use super::description::CollectionDefinition;
use super::error::Refused;
use super::moves::PlacementLimits;
use super::program::APPLIED_FILES;
use super::records::{AppliedFile, AppliedFiles};
use super::{ClusterMap, CollectionRecord, capture, formats, transaction};
use crate::state::Operation;

/// The number of earlier files that are recognized as older.
const REMEMBERED_FILES: usize = 16;

/// Where a description comes from.
#[derive(Debug, Clone, Copy)]
pub enum Source<'a> {
    /// The configuration of a node.
    Node(NodeId),
    /// A request, with the description as it was written. All clients count as one file.
    Client(&'a Value),
}

/// A field in which a file differs from its collection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Difference {
    /// Its path, such as `limits.objects` or `indexes[battery].path`.
    pub field: String,
    /// The value of the collection, or null.
    pub from: Value,
    /// The value of the file, or null.
    pub to: Value,
    /// Why it is not applied.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// What applies it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub remedy: String,
}

/// What a description does to an existing collection.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The differences that are applied.
    pub changes: Vec<Difference>,
    /// Those that need a command.
    pub unapplied: Vec<Difference>,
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
        if let Source::Node(_) = source {
            record.applied.seen.push(hash(&json!(fields)));
            record.applied.latest = Some(fields.clone());
        }
        record.applied.files.insert(source.name(), AppliedFile { fields, unapplied: BTreeSet::new() });
    })
}

impl Source<'_> {
    fn name(self) -> String {
        if let Source::Node(node) = self { node.to_string() } else { String::new() }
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
        let (file, mut files) = (source.hashes(&wanted), record.applied.clone());
        let (edited, mut next) = edits(&files, source, &file);
        // An open count is fixed even by the present number.
        if *wanted.get("replicas") != record.replicas() {
            current.set("replicas", record.replicas().into());
        }
        let mut merged = current.clone();
        edited.iter().for_each(|path| merged.set(path, wanted.get(path).clone()));
        let removed =
            current.paths().filter(|path| wanted.get(path).is_null() && !is_chosen_by_cluster(path));
        let differing = wanted.paths().chain(removed).filter(|path| current.get(path) != wanted.get(path));
        let mut found = Vec::new();
        for path in differing {
            if edited.contains(path) && !(merged.is_orphan(path) && current.is_orphan(path)) {
                found.push((path, Obstacle::of(path, &current, wanted.get(path))));
            } else if next.unapplied.contains(path) {
                let deletes = Obstacle::of(path, &current, wanted.get(path))
                    .filter(|it| matches!(it, Obstacle::Deletes(_)));
                found.push((path, deletes.or(Some(Obstacle::NotEdited))));
            }
        }
        let is_capture = |path: &str| path.starts_with("capture[");
        let holds_captures =
            found.iter().any(|(path, it)| is_capture(path) && it.is_some_and(|it| it != Obstacle::NotEdited));
        let (mut changes, mut unapplied, mut after) =
            (Vec::new(), Vec::new(), Fields::of(&record.definition()));
        let (before, mut settled) = (files.files.remove(&source.name()).unwrap_or_default(), edited);
        next.unapplied.clear();
        for (path, obstacle) in found {
            let obstacle =
                obstacle.or_else(|| (holds_captures && is_capture(path)).then_some(Obstacle::OtherCapture));
            let to = wanted.get(path);
            match obstacle {
                None => after.set(path, to.clone()),
                // As an edit, it would override a command that goes further.
                Some(Obstacle::NotEdited | Obstacle::Deletes(_)) => {
                    settled.remove(path);
                    next.unapplied.insert(path.clone());
                }
                // It stays an edit until a command makes the change.
                Some(_) => {
                    settled.remove(path);
                    copy(path, &before.fields, &mut next.fields);
                }
            }
            let (reason, remedy) = obstacle.map(|it| it.explain(&record.spec.name, to)).unwrap_or_default();
            let difference = Difference {
                field: path.clone(),
                from: brief(current.get(path)),
                to: brief(to),
                reason,
                remedy,
            };
            if obstacle.is_none() { &mut changes } else { &mut unapplied }.push(difference);
        }
        if let Source::Node(_) = source {
            remember(&mut files, &file, &settled);
        }
        files.files.insert(source.name(), next);
        Plan { changes, unapplied, after, files }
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

/// Returns the paths that the file is entitled to change, and its next record.
fn edits(files: &AppliedFiles, source: Source<'_>, file: &Hashes) -> (BTreeSet<String>, AppliedFile) {
    let latest = |path: &String| files.latest.as_ref()?.get(path);
    let own = match (files.files.get(&source.name()), source) {
        (Some(own), _) => own.clone(),
        (None, Source::Client(_)) => AppliedFile::default(),
        // Nothing tells whether its file is newer than the collection.
        (None, Source::Node(_)) => {
            let unapplied = file.keys().filter(|path| file.get(*path) != latest(path)).cloned().collect();
            AppliedFile { fields: file.clone(), unapplied }
        }
    };
    let is_older = files.seen.contains(&hash(&json!(file)));
    // Another node may have applied the edit. A node that was up to date returns to an older file on purpose.
    let is_due = |path: &&String| {
        matches!(source, Source::Client(_))
            || file.get(*path) != latest(path) && (!is_older || own.fields.get(*path) == latest(path))
    };
    let edited = file.keys().chain(own.fields.keys()).filter(|path| file.get(*path) != own.fields.get(*path));
    // Withdrawing a value that was never applied changes nothing.
    let edited = edited.filter(|path| file.contains_key(*path) || !own.unapplied.contains(*path));
    let unapplied =
        own.unapplied.iter().filter(|path| file.get(*path) == own.fields.get(*path)).cloned().collect();
    (edited.filter(is_due).cloned().collect(), AppliedFile { fields: file.clone(), unapplied })
}

/// Records the edits of a node's file that are in force.
fn remember(files: &mut AppliedFiles, file: &Hashes, settled: &BTreeSet<String>) {
    let id = hash(&json!(file));
    if (files.latest.is_none() || !settled.is_empty()) && !files.seen.contains(&id) {
        files.seen.insert(0, id);
        files.seen.truncate(REMEMBERED_FILES);
    }
    let latest = files.latest.get_or_insert_with(|| file.clone());
    settled.iter().for_each(|path| copy(path, file, latest));
}

fn copy(path: &str, from: &Hashes, to: &mut Hashes) {
    to.remove(path);
    to.extend(from.get(path).map(|hash| (path.to_owned(), *hash)));
}

/// Returns whether omitting the field keeps its value.
fn is_chosen_by_cluster(path: &str) -> bool {
    path == "replicas" || path.ends_with("].strip_prefix")
}

/// Leaves out the definition of a ROS type.
fn brief(value: &Value) -> Value {
    value.get("name").unwrap_or(value).clone()
}
