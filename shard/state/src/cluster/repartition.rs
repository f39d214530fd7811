//! The transactions that change the number of partitions of a collection.
//!
//! The record holds both layouts until the repartition ends, and its [`Phase`] prescribes the [`Mode`](crate::state::Mode) of each:
//!
//! | phase | old partitions | new partitions |
//! |---|---|---|
//! | `Copying` | open | filling |
//! | `Sealing` | sealed | filling |
//! | `Switched` | sealed | sealed |
//! | `Retiring` | retired | sealed |
//! | ended | deleted | open |
//!
//! The step to `Switched` swaps the layouts in one transaction, so the collection always has exactly one.

use super::collection::CollectionSpec;
use super::error::Refused;
use super::map::Revised;
use super::program::APPLICATION_COMMANDS;
use super::records::{self, hexadecimal, replica_incarnation, txn};
pub use super::records::{Phase, Repartition};
use odgm_shard_protocol::object::CollectionName;

use super::{ClusterMap, CollectionRecord, Replication, formats, layout};
use crate::state::Operation;

/// Number of earlier layouts whose incarnations commands may still name.
const INHERITED_LAYOUTS: usize = 4;

/// Starts a repartition. With the collection's present number of partitions, cancels one that has not switched.
/// Returns `None` if there is nothing to do.
///
/// # Errors
/// Fails if the number is invalid, the collection is being restored or repartitioned to another number, a node
/// is too old, or a node could not hold the replicas of both layouts.
pub fn begin(
    map: &ClusterMap,
    name: &CollectionName,
    partitions: u32,
    incarnation: [u8; 16],
    replicas_per_node: usize,
) -> Result<Option<Operation>, Refused> {
    let collection =
        map.collections.get(name).ok_or_else(|| Refused::NoCollection(name.as_str().to_owned()))?;
    let mut record = collection.record.clone();
    let present = record.spec.partitions;
    CollectionSpec { partitions, ..record.spec.clone() }.validate()?;
    match record.repartitioning() {
        Some(running) if running.phase >= Phase::Switched && partitions == present => return Ok(None),
        Some(running) if running.phase >= Phase::Switched => return Err(switching(name)),
        Some(_) if partitions == present => return Ok(Some(end(name, collection))),
        Some(running) if running.shards.len() == partitions as usize => return Ok(None),
        Some(running) => {
            return Err(Refused::Invalid(format!(
                "collection {name} is being repartitioned to {} partitions; wait, or cancel that by requesting {present}",
                running.shards.len()
            )));
        }
        None if partitions == present => return Ok(None),
        None => {}
    }
    if record.is_restoring() {
        return Err(Refused::Invalid(format!("collection {name} is being restored")));
    }
    formats::require(map, APPLICATION_COMMANDS, "a repartition")?;
    let counters = map.counters.as_ref().ok_or(Refused::NotBootstrapped)?;
    let (mut next, replicas) = (counters.record.clone(), record.spec.replicas_on(map.nodes.len())?);
    let shards = layout::place(map, name, (partitions, replicas), &mut next, replicas_per_node)?;
    let running = Repartition { phase: Phase::Copying, incarnation: hexadecimal(incarnation), shards };
    record.repartition.get_or_insert_default().running = Some(running);
    let (counters_key, key) = (records::counters_key(), records::collection_key(name));
    Ok(Some(txn(
        vec![
            records::unchanged(counters_key.clone(), Some(counters.revision)),
            records::unchanged(key.clone(), Some(collection.revision)),
        ],
        vec![records::put(counters_key, &next), records::put(key, &record)],
    )))
}

/// Moves a repartition to another phase, provided that the record is unchanged.
pub fn enter(name: &CollectionName, collection: &Revised<CollectionRecord>, phase: Phase) -> Operation {
    let mut record = collection.record.clone();
    let incarnations = shard_incarnations(&record);
    if let Some(repartition) = &mut record.repartition
        && let Some(running) = &mut repartition.running
    {
        if running.phase < Phase::Switched && phase >= Phase::Switched {
            record.origin.get_or_insert_with(|| record.incarnation.clone());
            std::mem::swap(&mut running.shards, &mut record.shards);
            std::mem::swap(&mut running.incarnation, &mut record.incarnation);
            record.spec.partitions = record.shards.len() as u32;
            repartition.inherited.push(incarnations);
            repartition.inherited.drain(..repartition.inherited.len().saturating_sub(INHERITED_LAYOUTS));
        }
        running.phase = phase;
    }
    records::replace(name, collection.revision, &record)
}

/// Drops the layout that is not the collection's own, provided that the record is unchanged.
pub fn end(name: &CollectionName, collection: &Revised<CollectionRecord>) -> Operation {
    let mut record = collection.record.clone();
    record.end_repartition();
    records::replace(name, collection.revision, &record)
}

pub(super) fn switching(name: &CollectionName) -> Refused {
    Refused::NotNow(format!("collection {name} is switching to new partitions"))
}

/// Returns the incarnations that commands with a condition may name.
fn shard_incarnations(record: &CollectionRecord) -> Vec<String> {
    let replicas = record.shards.iter().flat_map(|shard| &shard.replicas);
    match record.spec.replication {
        Replication::Raft => vec![record.incarnation.clone()],
        Replication::None => replicas
            .map(|one| hexadecimal(replica_incarnation(record.incarnation_bytes(), one.replica)))
            .collect(),
        Replication::Mst | Replication::Eventual => Vec::new(),
    }
}
