//! Says what `odgm collection update` is about to do to the samples of a series.

use std::time::SystemTime;

use odgm_shard_client::{ClientError, GridClient, Selected};
use odgm_shard_protocol::model::series;
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_server::cluster::capture::{self, CaptureSpec, CapturedNames};
use serde::Deserialize;

use super::list::selected;
use super::progress::counted;
use super::series::ntp64;
use crate::output;

#[derive(Deserialize)]
struct Update {
    capture: Vec<CaptureSpec>,
}

/// An invalid update is left for the node to refuse.
pub(super) async fn announce(client: &GridClient, name: &CollectionName, update: &[u8]) {
    let Ok(Update { capture: wanted }) = serde_json::from_slice(update) else { return };
    let Ok(before) = client.captures(name).await else { return };
    let Ok(mut changed) = capture::resolve(&wanted, &before) else { return };
    for old in
        before.iter().filter(|old| old.series.is_some() && changed.iter().all(|new| new.keys != old.keys))
    {
        output::say(&format!(
            "warning: the samples of {} no longer expire, unless another capture matches them; `odgm delete` removes them",
            old.keys
        ));
    }
    changed.retain(|new| before.iter().any(|old| old.keys == new.keys && old.series != new.series));
    if changed.is_empty() {
        return;
    }
    let warning = match count_expired(client, name, &CapturedNames::new(&changed)).await {
        Ok(0) => return,
        Ok(count) => format!("the new retention deletes {} of {name}", counted(count, "sample")),
        Err(error) => {
            format!("failed to count the samples of {name} that the new retention deletes: {error}")
        }
    };
    output::say(&format!("warning: {warning}"));
}

async fn count_expired(
    client: &GridClient,
    name: &CollectionName,
    names: &CapturedNames,
) -> Result<u64, ClientError> {
    let (mut keys, mut count) = (client.list(selected(name, "*".to_owned())), 0);
    while let Some(page) = keys.next_page().await? {
        for listed in page.objects {
            let oldest = names
                .retention(&listed.key)
                .and_then(|kept| SystemTime::UNIX_EPOCH.elapsed().ok()?.checked_sub(kept));
            let Some(stop) = oldest
                .map(|time| ntp64(SystemTime::UNIX_EPOCH + time))
                .filter(|time| *time > 0)
                .map(series::name)
            else {
                continue;
            };
            let samples =
                Selected { partition: Some(page.partition), ..selected(name, format!("{}/*", listed.key)) };
            count += client
                .list(samples)
                .start(series::name(0).as_str())
                .stop(stop.as_str())
                .totals()
                .await?
                .count;
        }
    }
    Ok(count)
}
