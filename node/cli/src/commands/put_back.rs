//! `odgm put-back`: returns failed items to their work queue.

use futures_util::{StreamExt, stream};
use odgm_shard_client::{Collection, Consistency, GridClient, Selected};
use odgm_shard_protocol::model::ClaimEntry;
use odgm_shard_protocol::object::{ObjectId, Partition};
use odgm_shard_protocol::protocol::Code;
use serde_json::json;

use super::arguments::PutBack;
use crate::output::{self, Failure, Format};

/// Maximum number of partitions in progress, and of the requests in flight to each.
const CONCURRENCY: usize = 16;

pub(super) async fn run(client: &GridClient, format: Format, arguments: PutBack) -> Result<(), Failure> {
    let count = match (arguments.item, arguments.all) {
        (Some(item), _) => {
            if item.key.entry.is_some() {
                return Err(Failure::Usage(format!("{item} is an entry; expected collection/object")));
            }
            if !one(&client.collection(item.collection.as_str())?, &item.key.object).await? {
                return Err(Failure::Refused(format!("{item} is not a failed item")));
            }
            1
        }
        (None, Some(name)) => all(client, &client.collection(name.as_str())?).await?,
        (None, None) => return Err(Failure::Usage("no item given".into())),
    };
    Ok(output::line(format.select(format!("put back {count}"), &json!({"put_back": count})))?)
}

/// Returns whether the item was set aside.
async fn one(queue: &Collection<'_>, object: &ObjectId) -> Result<bool, Failure> {
    match Box::pin(queue.put_back(object.as_str())).await {
        Ok(()) => Ok(true),
        Err(error) if error.code() == Some(Code::NotFound) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// An unavailable partition does not stop the others.
async fn all(client: &GridClient, queue: &Collection<'_>) -> Result<u64, Failure> {
    let partitions = (0..client.meta(queue.name()).await?.partitions).map(Partition);
    let mut results =
        stream::iter(partitions).map(|it| Box::pin(all_in(client, queue, it))).buffer_unordered(CONCURRENCY);
    let mut count = 0;
    let mut failure = None;
    while let Some(result) = results.next().await {
        match result {
            Ok(more) => count += more,
            Err(error) => failure = Some(error),
        }
    }
    if failure.is_some() && count > 0 {
        output::say(&format!("put back at least {count}; repeat the command for the rest"));
    }
    failure.map_or(Ok(count), Err)
}

/// Each page continues after the last id, so an item that fails again is not put back twice.
async fn all_in(client: &GridClient, queue: &Collection<'_>, partition: Partition) -> Result<u64, Failure> {
    let mut lister = client.list(Selected {
        collection: queue.name().clone(),
        pattern: format!("*/{}", ClaimEntry::Failed.name()),
        partition: Some(partition),
        values: false,
        consistency: Consistency::Strongest,
        page: 1000,
        find: None,
    });
    let mut count = 0;
    while let Some(page) = Box::pin(lister.next_page()).await? {
        let failed = page.objects.iter().filter(|listed| listed.key.entry.is_some());
        let mut results =
            stream::iter(failed).map(|it| one(queue, &it.key.object)).buffer_unordered(CONCURRENCY);
        while let Some(result) = results.next().await {
            count += u64::from(result?);
        }
    }
    Ok(count)
}
