//! `odgm import`: checks a whole file, then reads it again and writes its keys. A refused file changes nothing.

pub(super) mod cell;
pub(super) mod column;
mod exported;
mod field;
mod footer;
mod header;
mod id;
mod json;
mod keys;
pub(super) mod members;
mod numbered;
pub(super) mod objects;
mod plain;
mod record;
mod recording;
mod rows;
mod shape;
pub(super) mod source;
mod spreadsheet;
pub(super) mod target;
mod text;

use std::io::IsTerminal;
use std::time::Instant;

use odgm_shard_client::GridClient;
use odgm_shard_client::copy::{CopyOptions, Loader, Write};
use odgm_shard_server::cluster::capture::{CaptureSpec, CapturedNames};
use odgm_shard_server::cluster::collection::EventsSpec;
use odgm_shard_server::cluster::limits::LimitsSpec;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use self::numbered::{NewRows, Numbered};
use self::objects::Grouper;
use self::record::{MAX_VALUE_BYTES, Problem};
use self::source::{Contents, Source};
use super::arguments::{Common, Import, ImportHistory};
use super::progress::{self, Stream, Unit, counted};
use super::session;
use crate::output::{self, Failure, Format};

/// Size at which the writes that were read are passed to the loader, and the number of such chunks in between.
const CHUNK_BYTES: usize = 256 << 10;
const READ_AHEAD: usize = 4;

pub(super) async fn run(common: &Common, arguments: Import) -> Result<(), Failure> {
    if arguments.file.as_os_str() == "-" && std::io::stdin().is_terminal() {
        return Err(Failure::Usage("standard input is a terminal; name a file, or use a pipe".into()));
    }
    session::run(common, async |client| import(client, common.output, arguments).await).await
}

async fn import(client: &GridClient, format: Format, arguments: Import) -> Result<(), Failure> {
    let (started, collection, is_dry_run) = (Instant::now(), arguments.collection.clone(), arguments.dry_run);
    let name = match arguments.file.display().to_string() {
        name if name == "-" => "standard input".to_owned(),
        name => name,
    };
    client.meta(&collection).await?;
    // A login without `admin` may not read the description.
    let described =
        client.admin(&format!("collections/{collection}"), None, &[], None).await.unwrap_or_default();
    let (limit, history) = (value_limit(&described), arguments.history);
    let captures: Vec<CaptureSpec> = Box::pin(client.captures(&collection)).await?;
    let names = CapturedNames::new(&captures);
    let series =
        arguments.series.as_ref().map(|key| recording::find(&names, &collection, key)).transpose()?;
    let is_recording = series.is_some();
    let checking = tokio::task::spawn_blocking(move || {
        let mut source = Source::open(&arguments)?;
        (source.series, source.names) = (series, names);
        let contents = source.check(limit)?;
        let numbered = (arguments.id_from_row && !arguments.overwrite)
            .then(|| Numbered::read(&mut source, arguments.id_prefix.unwrap_or_default()))
            .transpose()?;
        Ok((source, contents, numbered))
    });
    let (source, contents, numbered) = joined(checking)
        .await
        .map_err(|problem| Failure::Refused(format!("{name}: {problem}. Nothing was imported")))?;
    let new_rows = match numbered {
        Some(numbered) => Some(Box::pin(numbered.check(client, &collection)).await?),
        None => None,
    };
    let say = |note: &str| {
        if format == Format::Text {
            output::say(note);
        }
    };
    contents.notes.iter().for_each(|note| say(&format!("{name}: {note}")));
    if let Some(key) = &contents.hidden {
        output::say(&format!(
            "warning: {key} is a series, whose samples hide an imported value; --series imports samples"
        ));
    }

    let mut expired = 0;
    let mut dropped = 0;
    if !is_dry_run {
        let mut options = CopyOptions::default();
        // The role of a robot may cover only its own objects.
        options.per_key = is_recording;
        options.history = match history {
            ImportHistory::Auto if !is_recording && exceeds_history(&described, &contents) => {
                say(
                    "the file is larger than the collection's history, which is therefore discarded; see --history",
                );
                false
            }
            history => history != ImportHistory::Never,
        };
        let mut loader = Loader::new(client, &collection, options).await?;
        expired =
            load(&mut loader, source, contents.keys, new_rows.as_ref()).await.inspect_err(|failure| {
                if loader.stored() > 0 || !matches!(failure, Failure::Refused(_)) {
                    let stored = counted(loader.stored(), "key");
                    say(&format!(
                        "the import is incomplete after at least {stored}; it is safe to run it again"
                    ));
                }
            })?;
        if let Some(new_rows) = &new_rows {
            Box::pin(new_rows.verify()).await;
        }
        dropped = loader.dropped();
    }
    let mut what = counted(contents.objects, "object");
    if is_recording {
        what = counted(contents.keys.saturating_sub(dropped), "sample");
    } else if contents.keys != contents.objects {
        what += &format!(" with {}", counted(contents.keys, "key"));
    }
    let text = match expired {
        _ if is_dry_run => format!("checked {what} for {collection}"),
        0 => format!("imported {what} into {collection}"),
        _ => format!("imported {what} into {collection}, except {},", counted(expired, "expired key")),
    };
    let fields = json!({
        "collection": collection.as_str(),
        "objects": contents.objects,
        "keys": contents.keys,
        "expired": expired,
        "dropped": dropped,
        "dry_run": is_dry_run,
        "notes": contents.notes,
    });
    progress::summary(format, Stream::Stdout, started, &text, fields)?;
    if dropped > 0 {
        let dropped = counted(dropped, "sample");
        return Err(Failure::Refused(format!(
            "the series dropped {dropped} older than its retention or over a minute ahead, and stored the others"
        )));
    }
    Ok(())
}

/// Returns the size limit of the collection's values.
fn value_limit(described: &Value) -> u64 {
    let limit = LimitsSpec::deserialize(&described["limits"]).ok().and_then(|limits| limits.value_bytes);
    limit.map_or(u64::MAX, |size| size.bytes()).min(MAX_VALUE_BYTES as u64)
}

/// Returns whether the changes of an import would displace the collection's whole history.
fn exceeds_history(described: &Value, contents: &Contents) -> bool {
    let events = EventsSpec::deserialize(&described["events"]).ok().filter(|events| events.enabled);
    events.zip(described["partitions"].as_u64().filter(|count| *count > 0)).is_some_and(
        |(events, partitions)| {
            contents.keys / partitions > events.retain.count
                || contents.bytes / partitions > events.retain.bytes.bytes()
        },
    )
}

/// Writes the keys of a checked source. Returns the number of those that were skipped because they had expired.
async fn load(
    loader: &mut Loader,
    source: Source,
    keys: u64,
    new_rows: Option<&NewRows<'_>>,
) -> Result<u64, Failure> {
    let bar = progress::bar("importing", Some(keys), Unit::Items);
    let is_recording = source.series.is_some();
    let (sender, mut chunks) = mpsc::channel::<Vec<Write>>(READ_AHEAD);
    let reading = tokio::task::spawn_blocking(move || send_chunks(source, keys, &sender));
    while let Some(mut chunk) = chunks.recv().await {
        if let Some(new_rows) = new_rows {
            new_rows.reserve(&mut chunk).await?;
        }
        if is_recording {
            // The loader would not split the writes of one object to suit a slow link.
            for write in chunk {
                loader.write([write]).await?;
            }
        } else {
            loader.write(chunk).await?;
        }
        bar.set_position(loader.stored());
    }
    let expired = joined(reading)
        .await
        .map_err(|problem| Failure::Refused(format!("failed to read the file again: {problem}")))?;
    loader.flush().await?;
    Ok(expired)
}

/// Reads a source in chunks of whole objects. Returns the number of expired keys.
fn send_chunks(mut source: Source, keys: u64, sender: &mpsc::Sender<Vec<Write>>) -> Result<u64, Problem> {
    let send = |chunk| sender.blocking_send(chunk).map_err(|_| Problem::File("the import has ended".into()));
    let (mut grouper, mut chunk, mut bytes, mut read) = (Grouper::default(), Vec::new(), 0, 0);
    source.read(&indicatif::ProgressBar::hidden(), &mut |_, write| {
        read += 1;
        if let Some(piece) = grouper.push(write) {
            bytes += piece.bytes;
            chunk.extend(piece.writes);
        }
        if bytes >= CHUNK_BYTES {
            bytes = 0;
            send(std::mem::take(&mut chunk))?;
        }
        Ok(())
    })?;
    if read != keys {
        return Err(Problem::File("it has changed since it was checked".into()));
    }
    chunk.extend(grouper.finish().into_iter().flat_map(|piece| piece.writes));
    send(chunk)?;
    Ok(grouper.expired())
}

async fn joined<T>(task: JoinHandle<Result<T, Problem>>) -> Result<T, Problem> {
    task.await.unwrap_or_else(|error| Err(Problem::Io(error.into())))
}
