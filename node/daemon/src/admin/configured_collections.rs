//! Creates missing configured collections whenever a node starts, except those that were explicitly deleted.
//! An existing collection that differs from the configuration is logged and left unchanged.

use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::cluster::description::CollectionDefinition;
use odgm_shard_server::cluster::{ClusterMap, CollectionSpec, capture};

use crate::member::Member;
use crate::member::system_requests::ask_system_shard;
use crate::peers::messages::NodeRequest;

/// How long to wait before the next attempt.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the refusal for a collection that the records lack. Clients retry while a configured one is being created.
pub(super) fn missing_collection(map: &ClusterMap, configured: &[CollectionSpec], name: &str) -> Refusal {
    match map.lacking(configured).any(|spec| spec.name == name) {
        true => Refusal::new(Code::Unavailable, format!("collection {name:?} has not been created yet")),
        false => Refusal::new(Code::NoCollection, format!("no collection {name:?}")),
    }
}

/// Describes the differences between the configuration and the existing collections.
fn differences(map: &ClusterMap, configured: &[CollectionDefinition]) -> Vec<String> {
    let mut found = Vec::new();
    for CollectionDefinition { spec, capture, storage, partition_by, .. } in configured {
        let Some(present) = map.collections.values().find(|present| present.record.spec.name == spec.name)
        else {
            found.push(format!(
                "collection {} was deleted; use `odgm collection create` to recreate it",
                spec.name
            ));
            continue;
        };
        let separator = present.record.partition_by;
        let (present, captured, stored) =
            (&present.record.spec, &present.record.capture, present.record.storage);
        let mut differ = |what: &str, configured: String, exists: String| {
            if configured != exists {
                found.push(format!(
                    "collection {}: {what} is {exists}, but the configuration specifies {configured}",
                    spec.name
                ));
            }
        };
        differ("partitions", spec.partitions.to_string(), present.partitions.to_string());
        // After a recovery, the count is open until enough nodes have joined.
        if let Some((configured, present)) = spec.replicas.zip(present.replicas) {
            differ("replicas", configured.to_string(), present.to_string());
        }
        differ("replication", format!("{:?}", spec.replication), format!("{:?}", present.replication));
        differ("partition_by", format!("\"{partition_by}\""), format!("\"{separator}\""));
        differ("storage", storage.to_string(), stored.to_string());
        differ("events.enabled", spec.events.enabled.to_string(), present.events.enabled.to_string());
        let retain = |spec: &CollectionSpec| serde_json::to_string(&spec.events.retain).unwrap_or_default();
        differ("events.retain", retain(spec), retain(present));
        let kept = |spec: &CollectionSpec| spec.tombstones().unwrap_or_default().retain.to_string();
        differ("tombstones.retain", kept(spec), kept(present));
        let capture = capture::resolve(capture, captured).unwrap_or_else(|_| capture.clone());
        let [capture, captured] =
            [&capture, captured].map(|it| serde_json::to_string(it).unwrap_or_default());
        differ("capture", capture, captured);
    }
    found
}

/// Asks the node that serves the system shard to create the missing collections, until all exist.
pub(crate) async fn create(member: Arc<Member>) {
    let Some(system) = member.system() else { return };
    let config = &member.config;
    let mut last_logged = None;
    let mut records = system.map();
    loop {
        let map = records.borrow_and_update().clone();
        if map.counters.is_some() {
            let collections: Vec<_> =
                map.lacking(&config.collections).map(|spec| config.description(spec)).collect();
            if collections.is_empty() {
                for difference in differences(&map, &config.descriptions()) {
                    tracing::warn!("{difference}; the configuration is not applied to a running cluster");
                }
                return;
            }
            if let Err(reason) =
                ask_system_shard(&member, NodeRequest::CreateCollections { collections }).await
                && last_logged.as_ref() != Some(&reason)
            {
                tracing::warn!(%reason, "failed to create configured collections; retrying");
                last_logged = Some(reason);
            }
        }
        tokio::select! {
            () = member.stop.cancelled() => return,
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
            changed = records.changed() => if changed.is_err() { return },
        }
    }
}
