//! `odgm export`: writes all keys of a collection to stdout, in a form that `odgm import` reads back equal, or as
//! a recording.

mod fields;
pub(super) mod jsonl;
mod latched;
mod mcap_file;
mod merge;
mod recording;
pub(super) mod table;

use std::collections::BTreeSet;
use std::time::Instant;

use indicatif::ProgressBar;
use odgm_shard_client::copy::Write;
use odgm_shard_client::{GridClient, Identity};
use odgm_shard_protocol::object::CollectionName;
use serde_json::json;
use tokio::task::{JoinHandle, spawn_blocking};

use self::merge::Merge;
use self::table::Table;
use super::arguments::{Common, Export, ExportFormat, RecordFormat};
use super::backup::warn_of_refills;
use super::progress::{self, Stream, Unit, counted};
use super::session;
use crate::output::{self, Failure, Format};

pub(super) async fn run(common: &Common, arguments: Export) -> Result<(), Failure> {
    let kind = match arguments.format {
        ExportFormat::Mcap => {
            let export = async |client: &GridClient| {
                Box::pin(recording::export(&client.at(arguments.at), common.output, &arguments)).await
            };
            return session::run(common, export).await;
        }
        _ if arguments.since.is_some() || arguments.until.is_some() || arguments.json_as_string => {
            return Err(Failure::Usage("--since, --until and --json-as-string require --format mcap".into()));
        }
        _ if !arguments.latched.is_empty() => {
            return Err(Failure::Usage("--latched requires --format mcap".into()));
        }
        ExportFormat::Jsonl => RecordFormat::Jsonl,
        ExportFormat::Csv => RecordFormat::Csv,
    };
    session::run(common, async |client| {
        export(&client.at(arguments.at), common.output, &arguments, kind).await
    })
    .await
}

async fn export(
    client: &GridClient,
    format: Format,
    arguments: &Export,
    kind: RecordFormat,
) -> Result<(), Failure> {
    let (started, collection) = (Instant::now(), &arguments.collection);
    let before = client.identity(collection, None).await?;
    Box::pin(client.check_moment(collection, "**")).await?;
    // A bar would garble data that goes to the same terminal.
    let bar_of = |activity, total| match std::io::IsTerminal::is_terminal(&std::io::stdout()) {
        true => ProgressBar::hidden(),
        false => progress::bar(activity, Some(total), Unit::Items),
    };
    let bar = bar_of("exporting", 0);
    if !bar.is_hidden() {
        bar.set_length(client.collection(collection.as_str())?.list("**").totals().await?.count);
    }

    let mut merge = Merge::new(client, collection, before.meta.partitions);
    let mut writing = spawn_blocking(move || Sink::new(kind));
    while let Some(chunk) = merge.next_chunk().await? {
        bar.inc(chunk.len() as u64);
        let sink = joined(writing).await?;
        writing = spawn_blocking(move || sink.add(&chunk));
    }
    let sink = joined(writing).await?;
    drop(bar);
    let refilling = check_source(client, format, collection, before).await?;
    if let Sink::Table(table) = sink {
        let bar = bar_of("writing", merge.keys);
        joined(spawn_blocking(move || table.print(&bar, output::raw))).await?;
    }

    let interrupted = Vec::from_iter(merge.interrupted.iter().map(|partition| partition.0));
    if format == Format::Text && !interrupted.is_empty() {
        output::say(&format!(
            "the partitions {interrupted:?} were read from more than one view, because another replica began \
             serving or the output was stalled; they may reflect only some of the concurrent changes"
        ));
    }
    let mut what = counted(merge.objects, "object");
    if merge.keys != merge.objects {
        what += &format!(" with {}", counted(merge.keys, "key"));
    }
    let mut fields = json!({
        "collection": collection.as_str(),
        "objects": merge.objects,
        "keys": merge.keys,
        "interrupted_partitions": interrupted,
    });
    if !refilling.is_empty() {
        fields["refilling"] = json!(refilling);
    }
    progress::summary(format, Stream::Stderr, started, &format!("exported {what} from {collection}"), fields)
}

/// Compares the collection with its state before the export. Returns the partitions that may have lacked objects.
async fn check_source(
    client: &GridClient,
    format: Format,
    collection: &CollectionName,
    before: Identity,
) -> Result<Vec<u32>, Failure> {
    let now = client.identity(collection, None).await?;
    // The partitions of a collection that was created again or repartitioned hold other objects.
    if now.meta.incarnation != before.meta.incarnation {
        let cause = format!("collection {collection} got a new incarnation during the export; run it again");
        return Err(Failure::Refused(cause));
    }
    let refilling = Vec::from_iter(BTreeSet::from_iter(before.refilling.into_iter().chain(now.refilling)));
    if format == Format::Text && !refilling.is_empty() {
        warn_of_refills("export", collection.as_str(), &refilling);
    }
    Ok(refilling)
}

/// Where the keys go. All calls block.
enum Sink {
    Lines,
    Table(Box<Table>),
}

impl Sink {
    fn new(format: RecordFormat) -> Result<Self, Failure> {
        match format {
            RecordFormat::Jsonl => Ok(Sink::Lines),
            RecordFormat::Csv => Ok(Sink::Table(Box::new(Table::new()?))),
        }
    }

    fn add(mut self, chunk: &[Write]) -> Result<Self, Failure> {
        match &mut self {
            Sink::Lines => output::raw(&jsonl::lines(chunk))?,
            Sink::Table(table) => table.add(chunk)?,
        }
        Ok(self)
    }
}

async fn joined<T>(task: JoinHandle<Result<T, Failure>>) -> Result<T, Failure> {
    task.await.unwrap_or_else(|error| Err(Failure::Refused(error.to_string())))
}
