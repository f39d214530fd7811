//! Fills a collection with multi-object transactions, so that millions of objects take minutes instead of an
//! hour.

use std::collections::BTreeMap;
use std::time::Instant;

use futures_util::{StreamExt, TryStreamExt, stream};
use odgm_shard_protocol::object::{ObjectKey, Partition, partition_of};
use serde_json::json;

use super::report::Row;
use super::target::Target;
use crate::error::Error;

/// Maximum number of objects in a transaction.
const OBJECTS: usize = 1_000;
/// Maximum total size of the values in a transaction with more than one object.
const BYTES: usize = 1 << 20;
/// Number of transactions in flight.
const IN_FLIGHT: usize = 4;

/// Writes every object of the target once and returns the rate. The collection must support transactions.
pub(super) async fn run(target: &Target, partitions: u32) -> Result<Row, Error> {
    let mut by_partition = BTreeMap::<Partition, Vec<&ObjectKey>>::new();
    for key in target.keys() {
        by_partition.entry(partition_of(&key.object, partitions)).or_default().push(key);
    }
    let value = &*String::from_utf8_lossy(target.value());
    let each = (BYTES / value.len().max(1)).clamp(1, OBJECTS);
    let transactions =
        by_partition.iter().flat_map(|(partition, keys)| keys.chunks(each).map(|keys| (*partition, keys)));
    let started = Instant::now();
    stream::iter(transactions)
        .map(Ok)
        .try_for_each_concurrent(IN_FLIGHT, |(partition, keys)| async move {
            let puts = keys.iter().map(|key| json!({"put": {"object": key.object.as_str(), "value": value}}));
            let body = json!({"then": puts.collect::<Vec<_>>()});
            target.client().txn(target.collection(), partition, &body, None).await.map(drop)
        })
        .await
        .map_err(|error| Error::Failed(format!("failed to fill the collection: {error}")))?;
    let rate = target.keys().len() as f64 / started.elapsed().as_secs_f64();
    Ok(Row::new("load by transactions", rate, "objects/s"))
}
