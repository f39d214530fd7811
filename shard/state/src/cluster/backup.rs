//! The transaction that records a backup of a collection.

use odgm_shard_protocol::object::CollectionName;

use super::error::Refused;
use super::records::{self, BackupRecord};
use super::{ClusterMap, CollectionRecord};
use crate::state::Operation;

/// Records the last backup of the data with this [origin](CollectionRecord::origin).
///
/// # Errors
/// Fails if the collection does not exist, or holds other data by now.
pub fn record(
    map: &ClusterMap,
    name: &CollectionName,
    origin: &str,
    backup: BackupRecord,
) -> Result<Operation, Refused> {
    let collection =
        map.collections.get(name).ok_or_else(|| Refused::NoCollection(name.as_str().to_owned()))?;
    // The command line of 0.3.0 sends the incarnation, because its plain read returns no origin.
    if ![collection.record.origin(), &collection.record.incarnation].contains(&origin) {
        return Err(Refused::Invalid(format!("id is not the origin of collection {name}")));
    }
    let record = CollectionRecord { backup: Some(backup), ..collection.record.clone() };
    Ok(records::replace(name, collection.revision, &record))
}
