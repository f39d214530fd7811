//! `odgm backup`.

mod cluster;
mod stopped;

use std::time::Instant;

use serde_json::{Value, json};

use super::arguments::{Backup, Common};
use super::progress::{self, Stream, counted};
use super::session::Connected;
use crate::backup::{BackupWriter, Header, Location, Section, Tally};
use crate::output::Failure;

pub(super) async fn run(common: &Common, arguments: Backup) -> Result<(), Failure> {
    if arguments.keep.is_some() && !arguments.file.is_directory() {
        return Err(Failure::Usage("--keep requires a directory".into()));
    }
    let (started, file) = (Instant::now(), arguments.file.for_new_backup());
    let destination = blocking(&file, Location::create).await?;
    let (writer, header, sections) = match arguments.data.clone() {
        Some(data) => {
            let names = arguments.collections.clone();
            let copying = tokio::task::spawn_blocking(move || stopped::copy(&data, &names, destination));
            copying.await.map_err(|error| Failure::Refused(error.to_string()))??
        }
        None => {
            let copy = async |client: &_| cluster::copy(client, &arguments.collections, destination).await;
            Connected::run(common, copy).await?
        }
    };
    let bytes = blocking(&file, move |_| BackupWriter::finish(writer)).await?;
    let mut fields = describe(&header, &sections);
    (fields["file"], fields["file_bytes"]) = (json!(file.to_string()), json!(bytes));
    let mut text =
        format!("backed up {} to {file} ({})", contents(&header, &sections), progress::size(bytes));
    if let Some(count) = arguments.keep {
        let deleted =
            blocking(&arguments.file, move |directory| directory.keep_newest(count as usize, &file)).await?;
        fields["deleted"] = deleted.iter().map(Location::to_string).collect();
        text += &format!(" and deleted {}", counted(deleted.len() as u64, "older backup"));
    }
    let stream = if arguments.file == Location::Standard { Stream::Stderr } else { Stream::Stdout };
    progress::summary(common.output, stream, started, &text, fields)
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
        let (spec, mut described) = (&collection.spec, json!(tally_of(sections, &collection.spec.name)));
        described["name"] = json!(spec.name);
        (described["replication"], described["partitions"]) =
            (json!(spec.replication), json!(spec.partitions));
        described
    });
    json!({
        "id": header.id,
        "created_unix_ms": header.created_unix_ms,
        "objects": sections.iter().map(|section| section.tally.objects).sum::<u64>(),
        "collections": Vec::from_iter(collections),
    })
}

/// Runs a blocking call on a location, and names the location in its error.
pub(super) async fn blocking<T: Send + 'static>(
    location: &Location,
    call: impl FnOnce(&Location) -> std::io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    let owned = location.clone();
    let done =
        tokio::task::spawn_blocking(move || call(&owned)).await.unwrap_or_else(|error| Err(error.into()));
    done.map_err(|error| Failure::Refused(format!("{location}: {error}")))
}
