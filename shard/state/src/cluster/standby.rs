//! The transaction that demotes a collection to a standby, or promotes it.

use odgm_shard_protocol::model::CollectionRole;
use odgm_shard_protocol::object::CollectionName;

use super::error::Refused;
use super::program::MARKED_LOCKS;
use super::records::{self, StandbyRecord};
use super::{ClusterMap, CollectionRecord, formats};
use crate::state::Operation;

/// Gives a collection a role. Repeating it changes nothing.
///
/// # Errors
/// Fails if the collection does not exist or is being restored, or if a node would ignore the role.
pub fn set_role(map: &ClusterMap, name: &CollectionName, role: CollectionRole) -> Result<Operation, Refused> {
    let collection =
        map.collections.get(name).ok_or_else(|| Refused::NoCollection(name.as_str().to_owned()))?;
    formats::require(map, MARKED_LOCKS, "a standby")?;
    if collection.record.is_restoring() {
        return Err(Refused::Invalid(format!("collection {name} is being restored")));
    }
    let before = collection.record.standby.unwrap_or_default();
    let promotions = before.promotions + u64::from(role == CollectionRole::Promoted && before.role != role);
    let record =
        CollectionRecord { standby: Some(StandbyRecord { role, promotions }), ..collection.record.clone() };
    Ok(records::replace(name, collection.revision, &record))
}
