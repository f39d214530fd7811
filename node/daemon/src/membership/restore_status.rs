//! Status of a restored data directory, and of replicas that are rebuilt after a fork.

use odgm_shard_protocol::object::GroupId;
use odgm_shard_server::cluster::ClusterMap;
use odgm_shard_server::replication::volume::RecoveryState;
use serde_json::{Value, json};

/// Returns the reason why the node is not ready during recovery.
pub(crate) fn failure(recovery: &RecoveryState) -> Option<String> {
    let reason = recovery
        .incident
        .as_ref()
        .map_or("a replica is being rebuilt from the others", |incident| &incident.reason);
    (!recovery.is_complete()).then(|| format!("recovery is in progress: {reason}"))
}

/// Returns the `restore` field of the status: the last incident, or null.
pub(crate) fn status(recovery: &RecoveryState, map: &ClusterMap) -> Value {
    let Some(incident) = &recovery.incident else { return Value::Null };
    let system = incident.lost.contains(&GroupId::SYSTEM).then(|| "@system/0".to_owned());
    let shards = map.shards().filter(|(.., shard)| incident.lost.contains(&shard.group));
    let lost: Vec<String> = system
        .into_iter()
        .chain(shards.map(|(name, _, partition, _)| format!("{name}/{partition}")))
        .collect();
    json!({
        "state": if recovery.is_complete() { "recovered" } else { "recovering" },
        "reason": incident.reason,
        "detected_unix_ms": incident.unix_ms,
        "may_have_lost_writes": lost,
    })
}
