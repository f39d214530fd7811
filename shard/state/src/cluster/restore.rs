//! The transactions that begin and end the restore of a collection from a backup.

use odgm_shard_protocol::model::CollectionRole;
use odgm_shard_protocol::object::CollectionName;

use super::collection::CollectionUpdate;
use super::description::{CollectionDefinition, CollectionDescription};
use super::error::Refused;
use super::moves::PlacementLimits;
use super::program::APPLICATION_COMMANDS;
use super::records::{self, RestoreRecord};
use super::{ClusterMap, CollectionRecord, formats, transaction};
use crate::state::Operation;

/// Closes a collection to clients, and creates it first if it does not exist. It gets its captures at
/// [`finish`], except for a series, whose samples are stored differently.
///
/// # Errors
/// Fails if the collection cannot be created, if a capture is taken, or if a node would not close its shards.
pub fn begin(
    map: &ClusterMap,
    description: &CollectionDescription,
    source: &str,
    incarnation: [u8; 16],
    replicas_per_node: usize,
) -> Result<Operation, Refused> {
    begin_defined(map, &description.clone().into(), source, incarnation, replicas_per_node)
}

/// Like [`begin`], with all settings.
///
/// # Errors
/// See [`begin`].
pub fn begin_defined(
    map: &ClusterMap,
    description: &CollectionDefinition,
    source: &str,
    incarnation: [u8; 16],
    replicas_per_node: usize,
) -> Result<Operation, Refused> {
    formats::require(map, APPLICATION_COMMANDS, "a restore")?;
    let name = description.spec.validate()?;
    let restore = Some(RestoreRecord { source: source.to_owned(), complete: false });
    let Some(existing) = map.collections.get(&name) else {
        // A capture that is taken must fail now, not after the data was copied.
        transaction::create_defined(map, description, incarnation, replicas_per_node)?;
        return transaction::create(
            map,
            &CollectionDefinition {
                capture: description.capture.iter().filter(|it| it.series.is_some()).cloned().collect(),
                ..description.clone()
            },
            incarnation,
            replicas_per_node,
            |record| record.restore = restore,
        );
    };
    let mut replaced = map.clone();
    replaced.collections.remove(&name);
    transaction::claim_keys(&replaced, &name, &description.capture)?;
    if existing.record.repartitioning().is_some() {
        return Err(Refused::Exists(format!("collection {name}, which is being repartitioned,")));
    }
    if existing.record.role() == CollectionRole::Standby {
        return Err(Refused::Exists(format!("collection {name}, which is a standby,")));
    }
    let origin = Some(records::hexadecimal(incarnation));
    Ok(records::replace(
        &name,
        existing.revision,
        &CollectionRecord { restore, origin, ancestors: Vec::new(), ..existing.record.clone() },
    ))
}

/// Opens a collection to clients, and updates it in the same step. With a `source`, records that the restore
/// from it is complete; without one, abandons the restore.
///
/// # Errors
/// Fails if the collection is not being restored from that source, or if the update is invalid.
pub fn finish(
    map: &ClusterMap,
    name: &CollectionName,
    source: Option<&str>,
    update: CollectionUpdate,
    limits: &PlacementLimits<'_>,
) -> Result<Operation, Refused> {
    let mut map = map.clone();
    let is_ours = |restore: &RestoreRecord| source.is_none_or(|source| source == restore.source);
    let collection =
        map.collections.get_mut(name).filter(|it| it.record.restore.as_ref().is_some_and(is_ours));
    let collection = collection.ok_or_else(|| Refused::NotFound(format!("restore of collection {name}")))?;
    collection.record.restore =
        source.map(|source| RestoreRecord { source: source.to_owned(), complete: true });
    collection.record.rewound = true;
    collection.record.changed_retentions.clear();
    let captures = update.capture.as_ref().unwrap_or(&collection.record.capture);
    collection.record.has_permanent_samples |= captures.iter().any(|capture| capture.series.is_some());
    if source.is_some() && update.capture.is_some() {
        // The objects have the layout of the backup's captures, whatever the collection captured before.
        collection.record.capture.clear();
    }
    transaction::update_collection(&map, name, update, limits)
}
