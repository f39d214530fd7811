//! `odgm watch`.

use odgm_shard::client::{Event, GridClient, Seen};
use odgm_shard::object::CollectionName;
use serde_json::json;

use super::arguments::WatchArguments;
use crate::output::{self, Failure, Format};

pub(super) async fn watch(client: &GridClient, format: Format, watch: WatchArguments) -> Result<(), Failure> {
    let collection = &watch.pattern.collection;
    let chunks = match (&watch.pattern.pattern, watch.pattern.key()) {
        (None, _) => "**".to_owned(),
        (Some(object), Some(key)) if key.key.entry.is_none() => format!("{object}/**"),
        (Some(pattern), _) => pattern.clone(),
    };
    let mut left = watch.count.unwrap_or(u64::MAX);
    if let Some(from) = watch.from {
        let partition = match watch.pattern.key() {
            Some(key) => Some(client.partition(collection, &key.key.object).await?),
            None => None,
        };
        let mut events = client.resume(collection, &chunks, partition, from).await?;
        output::say(&format!("watching {collection}/{chunks}"));
        while left > 0 {
            let event = tokio::select! {
                event = events.next() => event?,
                _ = tokio::signal::ctrl_c() => return Ok(()),
            };
            let (seen, event) = event.ok_or_else(closed)?;
            left -= 1;
            show_event(format, collection, &event, Some(seen))?;
        }
        return Ok(());
    }
    let mut events = client.watch(collection, &chunks)?;
    // This request follows the subscription on the same link, so its reply proves that the node knows the
    // subscription.
    client.meta(collection).await?;
    output::say(&format!("watching {collection}/{chunks}"));
    while left > 0 {
        let event = tokio::select! {
            event = events.next() => event?,
            _ = tokio::signal::ctrl_c() => return Ok(()),
        };
        left -= 1;
        show_event(format, collection, &event.ok_or_else(closed)?, None)?;
    }
    Ok(())
}

fn closed() -> Failure {
    Failure::Unreachable(odgm_transport::Error::Session("closed".into()))
}

fn show_event(
    format: Format,
    collection: &CollectionName,
    event: &Event,
    seen: Option<Seen>,
) -> Result<(), Failure> {
    match format {
        Format::Text => output::line(output::event_line(collection, event))?,
        Format::Json => {
            let partition = Some(event.partition);
            let mut shown =
                output::found_json(collection, partition, &event.key, &event.found, !event.deleted);
            shown["kind"] = json!(if event.deleted { "delete" } else { "put" });
            if let Some(seen) = seen {
                shown["seen"] = json!(match seen {
                    Seen::Live => "live",
                    Seen::Replayed => "replayed",
                    Seen::Listed => "listed",
                });
            }
            output::line(shown.to_string())?;
        }
    }
    Ok(())
}
