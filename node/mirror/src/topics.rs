//! Carries the marks of a collection's ROS topics to a copy of it. Without them, the copy would fetch a deleted map from
//! its publisher again, and record a latched topic as volatile.

use std::collections::{BTreeMap, HashSet};

use odgm_shard_client::{ClientError, GridClient};
use odgm_shard_protocol::model::MarkedTopic;
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::protocol::Code;
use serde_json::json;

use crate::end::End;

/// The number of marks in one request, whose payload is limited to 64 KiB.
const BATCH: usize = 32;

/// Returns the marks of all partitions. Nodes before version 0.5 have none.
///
/// # Errors
/// As [`GridClient::admin`].
pub async fn read(client: &GridClient, collection: &CollectionName) -> Result<Vec<MarkedTopic>, ClientError> {
    let mut marks = Vec::new();
    for partition in 0..Box::pin(client.meta(collection)).await?.partitions {
        let path = format!("shards/{collection}/{partition}");
        match Box::pin(client.admin(&path, Some("topics"), &[], None)).await {
            Err(error) if error.code() == Some(Code::InvalidParameter) => {}
            reply => marks.extend(
                serde_json::from_value::<Vec<MarkedTopic>>(reply?)
                    .map_err(|error| ClientError::Malformed(format!("invalid list of topics: {error}")))?,
            ),
        }
    }
    Ok(marks)
}

/// Gives a collection the marks of its source, which may have other partitions.
///
/// # Errors
/// As [`GridClient::admin`].
pub async fn adopt(
    client: &GridClient,
    collection: &CollectionName,
    marks: &[MarkedTopic],
) -> Result<(), ClientError> {
    if marks.is_empty() {
        return Ok(());
    }
    let meta = Box::pin(client.meta(collection)).await?;
    let mut partitions = BTreeMap::<_, Vec<_>>::new();
    for mark in marks {
        let partition = meta.partitioner().partition(&mark.key.object, meta.partitions.max(1));
        partitions.entry(partition).or_default().push(mark);
    }
    for (partition, marks) in partitions {
        let path = format!("shards/{collection}/{partition}");
        for batch in marks.chunks(BATCH) {
            Box::pin(client.admin(&path, Some("mark"), &[], Some(json!(batch).to_string().into()))).await?;
        }
    }
    Ok(())
}

/// Gives a standby the marks that are not in `copied`, and adds them to it.
pub(crate) async fn copy(
    source: &End,
    target: &End,
    copied: &mut HashSet<MarkedTopic>,
) -> Result<(), ClientError> {
    if source.identity.capture.is_empty() {
        return Ok(());
    }
    let marks = read(&source.client, &source.name).await?;
    let new = Vec::from_iter(marks.iter().filter(|mark| !copied.contains(mark)).cloned());
    adopt(&target.client, &target.name, &new).await?;
    *copied = marks.into_iter().collect();
    Ok(())
}
