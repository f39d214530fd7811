//! `odgm watch` and `odgm history`.

use odgm_shard_client::{ClientError, Event, GridClient, Seen};
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::protocol::Code;
use serde_json::json;

use super::arguments::{History, WatchArguments};
use super::messages;
use crate::output::{self, Failure, Format};

pub(super) async fn watch(
    client: &GridClient,
    format: Format,
    mut watch: WatchArguments,
) -> Result<(), Failure> {
    if watch.raw {
        watch.pattern.names.remove_types();
    }
    let collection = &watch.pattern.collection;
    let chunks = match (&watch.pattern.pattern, watch.pattern.key()) {
        (None, _) => "**".to_owned(),
        (Some(object), Some(key)) if key.key.entry.is_none() => format!("{object}/**"),
        (Some(pattern), _) => pattern.clone(),
    };
    let (given, chunks) = (chunks.clone(), watch.pattern.requested(chunks));
    let mut events = match watch.from {
        Some(from) => client.resume(collection, &chunks, None, from).await?,
        None if watch.initial => client.collection(collection.as_str())?.watch_with_values(&chunks).await?,
        None => client.collection(collection.as_str())?.watch_from_now(&chunks).await?,
    };
    let given = watch.pattern.names.wanted_topic().map_or(given.as_str(), |topic| &topic[1..]);
    output::say(&format!("watching {collection}/{given}"));
    let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
    let (mut left, mut warned) = (watch.count.unwrap_or(u64::MAX), None);
    while left > 0 {
        let next = tokio::select! {
            next = events.next() => next,
            _ = &mut interrupted => return Ok(()),
        };
        let (seen, mut event) = match next {
            Ok(next) => next.ok_or_else(closed)?,
            Err(error) => {
                let Some(consequence) = consequence(&error).filter(|_| watch.from.is_none()) else {
                    return Err(error.into());
                };
                if warned.replace(consequence) != Some(consequence) {
                    output::say(&format!("warning: {consequence}: {error}"));
                }
                continue;
            }
        };
        if !watch.pattern.selects(&event.key) {
            continue;
        }
        (left, warned) = (left - 1, None);
        let decoded = messages::decode_event(&watch.pattern.names, format, &mut event);
        match format {
            Format::Text if watch.time => {
                output::line(watch.pattern.renamed(&event.key, "", timed_line(collection, &event)))?
            }
            Format::Text => {
                output::line(watch.pattern.renamed(&event.key, "", output::event_line(collection, &event)))?
            }
            Format::Json => {
                let mut shown = watch.pattern.named(&event.key, output::event_json(collection, &event));
                if watch.from.is_some() || watch.initial {
                    shown["seen"] = json!(match seen {
                        Seen::Live => "live",
                        Seen::Replayed => "replayed",
                        Seen::Listed => "listed",
                    });
                }
                if watch.time {
                    shown["time"] = json!(output::event_time(&event));
                }
                output::line(decoded.annotate(shown).to_string())?;
            }
        }
    }
    Ok(())
}

/// Returns what an error means for a watch that continues after it, or `None` if the watch must end.
fn consequence(error: &ClientError) -> Option<&'static str> {
    match (error, error.code()) {
        (_, Some(Code::Compacted)) => Some("changes may have been missed"),
        (_, Some(Code::NoCollection)) => Some("waiting for the collection"),
        (ClientError::Unknown { .. }, _) => Some("retrying"),
        _ => None,
    }
}

pub(super) async fn history(client: &GridClient, format: Format, history: History) -> Result<(), Failure> {
    let History { mut key, limit, since, until, raw, .. } = history;
    if raw {
        key.names.remove_types();
    }
    let mut events = client.history(&key.collection, &key.key).await?;
    let oldest = events.first().filter(|oldest| since.is_some() && oldest.found.committed() > since);
    if oldest.is_some_and(|oldest| oldest.found.version != 1) {
        output::say("warning: earlier changes may no longer be retained; see events.retain");
    }
    events.retain(|event| {
        since <= event.found.committed() && (until.is_none() || event.found.committed() < until)
    });
    let newest = &events[events.len().saturating_sub(limit.unwrap_or(usize::MAX))..];
    match format {
        Format::Text if events.is_empty() => output::say(&format!("no change of {key} is retained")),
        Format::Text => {
            for mut event in newest.iter().cloned() {
                messages::decode_event(&key.names, format, &mut event);
                let line = timed_line(&key.collection, &event);
                output::line(messages::renamed(&key.names, (&key.collection, &event.key), "", line))?;
            }
        }
        Format::Json => {
            for (number, mut event) in newest.iter().cloned().enumerate() {
                let decoded = messages::decode_event(&key.names, format, &mut event);
                let mut shown = decoded.annotate(output::event_json(&key.collection, &event));
                shown["time"] = json!(output::event_time(&event));
                output::raw(format!("{}\n{shown}", if number == 0 { '[' } else { ',' }).as_bytes())?;
            }
            output::line(if newest.is_empty() { "[]" } else { "\n]" })?;
        }
    }
    Ok(())
}

fn closed() -> Failure {
    Failure::Unreachable(odgm_transport::Error::Session("closed".into()))
}

fn timed_line(collection: &CollectionName, event: &Event) -> Vec<u8> {
    [
        output::event_time(event).as_deref().unwrap_or("-").as_bytes(),
        b"\t",
        &output::event_line(collection, event),
    ]
    .concat()
}
