//! `odgm watch`.

use odgm_shard_client::{ClientError, GridClient};
use odgm_shard_protocol::protocol::Code;

use super::arguments::WatchArguments;
use super::changes::Printer;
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
    let printer = Printer::new(client, &watch.pattern, format);
    let mut printer = if watch.time { printer.timed() } else { printer };
    if watch.previous {
        printer.add_previous(&chunks)?;
    }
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
        let (seen, event) = match next {
            Ok(next) => next.ok_or_else(closed)?,
            Err(error) => {
                let Some(consequence) = consequence(&error).filter(|_| watch.from.is_none()) else {
                    return Err(error.into());
                };
                if warned.replace(consequence) != Some(consequence) {
                    output::say(&format!("warning: {consequence}: {}", cause(client, &error)));
                }
                continue;
            }
        };
        if !watch.pattern.selects(&event.key) {
            continue;
        }
        (left, warned) = (left - 1, None);
        let seen = (watch.from.is_some() || watch.initial).then_some(seen);
        loop {
            let text = tokio::select! {
                text = printer.text(event.clone(), seen) => text,
                _ = &mut interrupted => return Ok(()),
            };
            match text {
                Err(error @ ClientError::Unknown { .. }) => {
                    output::say(&format!("warning: retrying: {error}"))
                }
                text => break output::line(text?)?,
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

fn cause(client: &GridClient, error: &ClientError) -> String {
    match error {
        ClientError::Unknown { last: None, .. } if client.session().connections() == 0 => {
            "the connection is lost: the node is unreachable, or no longer accepts the login".to_owned()
        }
        _ => error.to_string(),
    }
}

fn closed() -> Failure {
    Failure::Unreachable(odgm_transport::Error::Session("closed".into()))
}
