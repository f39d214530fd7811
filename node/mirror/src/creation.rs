//! Creates the collections that a mirror or a sync lacks.

use odgm_shard_client::{ClientError, GridClient};
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::protocol::Code;
use serde_json::{Value, json};

use crate::end::End;
use crate::problem::{At, Problem, Side};
use crate::status::Status;

/// The settings that a new target takes from its source. Captures, quotas and the number of replicas belong to
/// the source's cluster.
const INHERITED: [&str; 6] = ["partitions", "partition_by", "replication", "events", "indexes", "tombstones"];

/// Returns the description of a collection for records and locks.
pub(crate) fn for_records() -> Value {
    json!({"partitions": 1, "events": {"enabled": false}})
}

/// Returns the description for a new target. Without the permission `admin`, only `@meta` is known.
pub(crate) async fn description_of(source: &End) -> Result<Value, Problem> {
    let described = match source.client.admin(&format!("collections/{}", source.name), None, &[], None).await
    {
        Err(error) if error.code() == Some(Code::Forbidden) => {
            let (mut meta, partition_by) = (json!(source.identity.meta), source.identity.meta.partitioner());
            if !partition_by.is_default() {
                meta["partition_by"] = json!(partition_by);
            }
            meta
        }
        described => described.at(source.side)?,
    };
    let inherited = INHERITED.into_iter().filter_map(|field| Some((field, described.get(field)?.clone())));
    Ok(inherited.collect())
}

pub(crate) async fn exists(
    (client, side): (&GridClient, Side),
    name: &CollectionName,
) -> Result<bool, Problem> {
    match client.meta(name).await {
        Err(error) if error.code() == Some(Code::NoCollection) => Ok(false),
        meta => meta.map(|_| true).at(side),
    }
}

pub(crate) async fn create(
    (client, side): (&GridClient, Side),
    name: &CollectionName,
    description: &Value,
    status: &Status,
) -> Result<(), Problem> {
    let (path, body) = (format!("collections/{name}"), description.to_string());
    match client.admin(&path, Some("create"), &[], Some(body.into())).await {
        Ok(_) => status.note(format!("created collection {name} in the {} cluster", side.name())),
        Err(error) if error.code() == Some(Code::Exists) => {}
        Err(error) => return Err(failed_to(side, &format!("create collection {name}"), error)),
    }
    Ok(())
}

pub(crate) fn failed_to(side: Side, action: &str, mut error: ClientError) -> Problem {
    if let ClientError::Refused(refused) = &mut error {
        refused.message = format!("failed to {action}: {}", refused.message);
    }
    side.failed(error)
}
