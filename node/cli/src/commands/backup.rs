//! `odgm backup`.

mod cluster;
mod record;
mod stopped;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::time::Instant;

use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::arguments::{Backup, Common};
use super::progress::{self, Stream, Unit, counted};
use super::session;
use super::signals::Signals;
use crate::backup::{Catalog, Destination, Header, Location, NewBackup, Section, Tally, blocking};
use crate::output::{self, Failure, Format};

/// Only the JSON output names this, for programs that must also allow for a very large queue.
const QUEUE_ORDER: &str = "queue order";
/// What no backup contains.
const OMITTED: [&str; 6] =
    ["event history", "revisions", QUEUE_ORDER, "lock waiters", "users", "node configuration"];

pub(super) async fn run(common: &Common, arguments: Backup) -> Result<(), Failure> {
    let (started, place, stop) = (Instant::now(), &arguments.file, CancellationToken::new());
    if arguments.keep.is_some() && !place.is_directory() {
        return Err(Failure::Usage("--keep requires a directory".into()));
    }
    let _signals = stop_on_signal(stop.clone())?;
    let listed = match place.is_directory() {
        true => until(&stop, Catalog::read(place)).await?,
        false => Ok(Catalog::default()),
    };
    // Credentials that may only write still get their backup.
    let (mut catalog, listed) = match listed {
        Ok(catalog) => (catalog, Ok(())),
        Err(error) if error.kind() == ErrorKind::TimedOut => return Err(failed(place)(error)),
        Err(error) => (Catalog::default(), Err(error)),
    };
    let header = Header::new(catalog.next_order());
    let file =
        if place.is_directory() { catalog.next_file(place, header.created_unix_ms) } else { place.clone() };
    let (header, sections, bytes) =
        Box::pin(take(common, &arguments, &file, header, &mut catalog, &stop)).await?;

    let mut fields = describe(&header, &sections);
    (fields["file"], fields["file_bytes"]) = (json!(file.to_string()), json!(bytes));
    fields["encrypted"] = json!(!arguments.encrypt_to.is_empty());
    let record = Box::pin(record::record(common, &header, |name| tally_of(&sections, name).objects));
    fields["recorded"] = json!(arguments.data.is_none() && until(&stop, record).await.unwrap_or(false));
    report_omissions(common.output, &header, &mut fields);
    let mut text =
        format!("backed up {} to {file} ({})", contents(&header, &sections), progress::size(bytes));
    if let Some(count) = arguments.keep {
        let unpruned =
            |error| Failure::Refused(format!("{text}, but failed to delete older backups: {error}"));
        listed.map_err(unpruned)?;
        let pruned = until(&stop, catalog.prune(&header, count as usize)).await;
        let pruned = pruned.unwrap_or_else(|_| Err(ErrorKind::Interrupted.into())).map_err(unpruned)?;
        fields["deleted"] = pruned.deleted.iter().map(Location::to_string).collect();
        report_protected(common.output, &pruned.protected, &mut fields);
        text += &format!(" and deleted {}", counted(pruned.deleted.len() as u64, "older backup"));
    }
    let stream = if *place == Location::Standard { Stream::Stderr } else { Stream::Stdout };
    progress::summary(common.output, stream, started, &text, fields)
}

/// Writes a backup, and returns its contents and its size. After a failure, nothing of it remains.
async fn take(
    common: &Common,
    arguments: &Backup,
    file: &Location,
    header: Header,
    catalog: &mut Catalog,
    stop: &CancellationToken,
) -> Result<(Header, Vec<Section>, u64), Failure> {
    let destination = until(stop, Destination::create(file)).await?.map_err(failed(file))?;
    let output = destination.output().map_err(failed(file))?;
    let backup = NewBackup { header, output, recipients: arguments.encrypt_to.clone() };
    let (writer, header, sections) = match &arguments.data {
        Some(data) => stopped::copy(data, &arguments.collections, backup, stop).await?,
        None => {
            let to_prune = arguments.keep.map(|_| catalog);
            let copy =
                async |client: &_| cluster::copy(client, &arguments.collections, backup, to_prune).await;
            until(stop, Box::pin(session::run(common, copy))).await??
        }
    };
    let bytes = until(stop, blocking(|| writer.finish())).await?.map_err(failed(file))?;
    let bar = progress::bar("storing", Some(bytes), Unit::Bytes);
    destination.commit(stop, |bytes| bar.inc(bytes)).await.map_err(failed(file))?;
    Ok((header, sections, bytes))
}

fn stop_on_signal(stop: CancellationToken) -> Result<AbortOnDropHandle<()>, Failure> {
    let mut signals =
        Signals::new().map_err(|error| Failure::Refused(format!("failed to handle signals: {error}")))?;
    Ok(AbortOnDropHandle::new(tokio::spawn(async move {
        signals.next().await;
        stop.cancel();
    })))
}

/// Runs a cancel-safe step until a signal arrives.
async fn until<T>(stop: &CancellationToken, step: impl Future<Output = T>) -> Result<T, Failure> {
    stop.run_until_cancelled(step).await.ok_or_else(|| Failure::Refused("interrupted".into()))
}

/// Names what a backup lacks.
pub(super) fn report_omissions(format: Format, header: &Header, fields: &mut Value) {
    (fields["omitted"], fields["left_out"]) = (json!(OMITTED), json!(header.left_out));
    fields["lost"] = json!(header.lost);
    if !header.refilling.is_empty() {
        fields["refilling"] = json!(header.refilling);
    }
    if format == Format::Text {
        output::say(&format!(
            "not part of a backup: {}",
            Vec::from_iter(OMITTED.into_iter().filter(|it| *it != QUEUE_ORDER)).join(", ")
        ));
        for lost in &header.lost {
            output::say(&format!("warning: the data was damaged: {lost}"));
        }
        for (name, partitions) in &header.refilling {
            warn_of_refills("backup", name, partitions);
        }
        for name in &header.left_out {
            output::say(&format!("warning: the backup lacks collection {name}, which was being restored"));
        }
    }
}

/// Warns that a copy has read partitions from replicas that started empty.
pub(super) fn warn_of_refills(copy: &str, collection: &str, partitions: &[u32]) {
    output::say(&format!(
        "warning: the {copy} may lack objects of {collection}, because the partitions {partitions:?} were read from \
         replicas that started empty"
    ));
}

fn report_protected(format: Format, protected: &[(Location, &str)], fields: &mut Value) {
    let describe = |(file, reason): &(Location, _)| json!({"file": file.to_string(), "reason": reason});
    fields["protected"] = protected.iter().map(describe).collect();
    if format == Format::Text {
        for (reason, newest) in BTreeMap::from_iter(protected.iter().map(|(file, reason)| (reason, file))) {
            let count = protected.iter().filter(|(_, other)| other == reason).count() as u64;
            output::say(&format!("kept {} (newest: {newest}): {reason}", counted(count, "more backup")));
        }
    }
}

/// Returns the tally of one collection of a backup.
pub(super) fn tally_of(sections: &[Section], collection: &str) -> Tally {
    Tally::sum(
        sections.iter().filter(|section| section.collection == collection).map(|section| &section.tally),
    )
}

/// Describes a backup in a few words.
pub(super) fn contents(header: &Header, sections: &[Section]) -> String {
    let objects = sections.iter().map(|section| section.tally.objects).sum();
    format!("{} of {}", counted(objects, "object"), counted(header.collections.len() as u64, "collection"))
}

/// Describes a backup as JSON.
pub(super) fn describe(header: &Header, sections: &[Section]) -> Value {
    let collections = header.collections.iter().map(|collection| {
        let mut described = json!(tally_of(sections, &collection.name));
        described["name"] = json!(collection.name);
        described["replication"] = json!(collection.replication);
        described["partitions"] = json!(collection.partitions);
        described
    });
    json!({
        "id": header.id,
        "sources": header.sources,
        "created_unix_ms": header.created_unix_ms,
        "objects": sections.iter().map(|section| section.tally.objects).sum::<u64>(),
        "collections": Vec::from_iter(collections),
    })
}

/// Names a location in its error.
pub(super) fn failed(location: &Location) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::Refused(format!("{location}: {error}"))
}
