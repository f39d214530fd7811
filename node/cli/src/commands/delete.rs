//! `odgm delete`.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use odgm_shard_client::{Condition, Edit, GridClient};
use serde_json::json;

use super::arguments::{Delete, KeyArgument, PatternArgument};
use super::list::selected;
use super::objects::acknowledged;
use super::undo::offer_to_cancel;
use crate::output::{self, Failure, Format};

/// The size from which the delete of one object can be cancelled after a warning.
const LARGE_BYTES: u64 = 16 << 10;
/// How long the delete of one key waits for its size.
const SIZE_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of deletes in flight, if they remove at most `CONCURRENT_BYTES` from a partition. The history keeps only
/// 64 MiB of the values that one log entry removes.
const CONCURRENCY: usize = 128;
const CONCURRENT_BYTES: u64 = 32 << 20;

/// Checks the arguments before a request is sent.
pub(super) fn check(delete: &Delete) -> Result<(), Failure> {
    if delete.keys.len() > 1 && delete.rid.is_some() {
        return Err(Failure::Usage("--rid can only be used with a single key".into()));
    }
    for pattern in delete.keys.iter().filter(|pattern| pattern.key().is_none()) {
        if pattern.pattern.is_none() {
            return Err(Failure::Usage(
                "expected collection/object, or 'collection/*' for all objects".into(),
            ));
        }
        if !delete.yes || delete.only.condition() != Condition::None || delete.rid.is_some() {
            return Err(Failure::Usage(
                "deleting by pattern requires --yes, and cannot be combined with a condition or --rid".into(),
            ));
        }
    }
    Ok(())
}

pub(super) async fn run(client: &GridClient, format: Format, delete: Delete) -> Result<(), Failure> {
    for pattern in &delete.keys {
        let Some(KeyArgument { collection, key, .. }) = pattern.key() else {
            if delete.only.condition() != Condition::None || delete.rid.is_some() {
                return Err(Failure::Refused(
                    "a condition or --rid needs a topic with exactly one stored key".into(),
                ));
            }
            delete_all(client, format, pattern).await?;
            continue;
        };
        if key.entry.is_none() {
            check_size(client, format, pattern, key.object.as_str()).await;
        }
        let done = client
            .edit(&collection, &key, Edit::Delete, delete.only.condition(), delete.rid.as_deref())
            .await?;
        output::read_or_not(acknowledged(format, &done))?;
    }
    Ok(())
}

/// Deletes the keys that currently match a pattern. This is not atomic, and keys added
/// concurrently may remain.
async fn delete_all(client: &GridClient, format: Format, pattern: &PatternArgument) -> Result<(), Failure> {
    let chunks = pattern.pattern.clone().unwrap_or_else(|| "*".into());
    let chunks = match pattern.names.wanted_topic() {
        Some(_) => pattern.names.without_samples(),
        None => pattern.requested(chunks),
    };
    let is_small =
        check_size(client, format, pattern, &chunks).await.is_some_and(|bytes| bytes <= CONCURRENT_BYTES);
    let mut lister = client.list(selected(&pattern.collection, chunks));
    let mut deleted = 0_u64;
    while let pages @ [_, ..] = &lister.next_pages().await?[..] {
        let keys: Vec<_> = pages.iter().flat_map(|page| &page.objects).collect();
        let mut deletes = stream::iter(keys.into_iter().filter(|listed| pattern.selects(&listed.key)))
            .map(|listed| client.delete(&pattern.collection, &listed.key, None, None))
            .buffer_unordered(if is_small { CONCURRENCY } else { 1 });
        while deletes.try_next().await?.is_some() {
            deleted += 1;
        }
    }
    Ok(output::line(format.select(format!("deleted {deleted}"), &json!({"deleted": deleted})))?)
}

/// Warns if a delete cannot be undone. Returns its size in the largest partition, if it can. The delete needs no
/// answer, which a login without the permission to read or an earlier version does not give.
async fn check_size(
    client: &GridClient,
    format: Format,
    pattern: &PatternArgument,
    chunks: &str,
) -> Option<u64> {
    let collection = client.collection(pattern.collection.as_str()).ok()?;
    let timeout =
        if pattern.key().is_some() { SIZE_TIMEOUT.min(client.options().deadline) } else { Duration::MAX };
    let size = tokio::time::timeout(timeout, Box::pin(collection.delete_size(chunks))).await.ok()?.ok()?;
    let Some(obstacle) = size.obstacle else { return Some(size.bytes) };
    output::say(&format!("warning: `odgm undo` may be unable to revert this delete, because {obstacle}"));
    if pattern.key().is_none() || size.bytes > LARGE_BYTES {
        offer_to_cancel(format).await;
    }
    None
}
