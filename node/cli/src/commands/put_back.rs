//! `odgm put-back`: returns failed items to their work queue.

use futures_util::{StreamExt, stream};
use odgm_shard_client::{Collection, GridClient};
use odgm_shard_protocol::object::ObjectId;
use odgm_shard_protocol::protocol::Code;
use serde_json::json;

use super::arguments::PutBack;
use crate::output::{self, Failure, Format};

/// Maximum number of requests in flight.
const CONCURRENCY: usize = 32;

pub(super) async fn run(client: &GridClient, format: Format, arguments: PutBack) -> Result<(), Failure> {
    let count = match (arguments.item, arguments.all) {
        (Some((name, object)), _) => {
            if !one(&client.collection(name.as_str())?, &object).await? {
                return Err(Failure::Refused(format!("{name}/{object} is not a failed item")));
            }
            1
        }
        (None, Some(name)) => all(&client.collection(name.as_str())?).await?,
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

/// Lists the items first, so that one that fails again is not put back twice.
async fn all(queue: &Collection<'_>) -> Result<u64, Failure> {
    let failed = Box::pin(queue.failed()).await?;
    let mut results =
        stream::iter(&failed).map(|(object, _)| one(queue, object)).buffer_unordered(CONCURRENCY);
    let mut count = 0;
    while let Some(result) = results.next().await {
        if result.is_err() && count > 0 {
            output::say(&format!(
                "put back at least {count} of {}; repeat the command for the rest",
                failed.len()
            ));
        }
        count += u64::from(result?);
    }
    Ok(count)
}
