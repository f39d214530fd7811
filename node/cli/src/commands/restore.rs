//! `odgm restore`: verifies a backup, closes the target collections, fills and verifies them, and opens them.
//!
//! A collection records the backup that it is restored from, so running the command again continues: a closed
//! collection is filled again, and a complete one is skipped.

mod fill;
mod target;

use std::sync::Arc;
use std::time::Instant;

use odgm_shard_client::GridClient;
use serde_json::{Value, json};

use self::target::{State, Target};
use super::arguments::{Common, Restore};
use super::backup::{blocking, contents, describe, tally_of};
use super::progress::{self, Stream, Unit, counted};
use super::session::Connected;
use crate::backup::{self, Backup, Location};
use crate::output::{self, Failure, Format};

pub(super) async fn run(common: &Common, arguments: Restore) -> Result<(), Failure> {
    let started = Instant::now();
    let file = blocking(&arguments.file, Location::newest).await?;
    let backup = Arc::new(blocking(&file, verify).await?);
    if arguments.check {
        return report_check(common.output, started, &file, &backup);
    }
    let targets = Target::select(&backup.header, &arguments)?;
    let targets = Connected::run(common, async |client| restore(client, &backup, targets).await).await?;
    let described = targets.iter().map(|(target, state)| {
        let objects = tally_of(&backup.sections, &target.source).objects;
        json!({"name": target.name.as_str(), "objects": objects, "already_restored": *state == State::Complete})
    });
    let described: Vec<Value> = described.collect();
    let objects = described.iter().filter_map(|collection| collection["objects"].as_u64()).sum();
    let (what, of) = (counted(objects, "object"), counted(targets.len() as u64, "collection"));
    let fields = json!({"file": file.to_string(), "id": backup.header.id, "objects": objects, "collections": described});
    progress::summary(
        common.output,
        Stream::Stdout,
        started,
        &format!("restored {what} of {of} from {file}"),
        fields,
    )
}

fn verify(file: &Location) -> std::io::Result<Backup> {
    let file = file.open()?;
    let bar = progress::bar("verifying the backup", Some(file.metadata()?.len()), Unit::Bytes);
    backup::verify(file, |offset| bar.set_position(offset))
}

/// Returns the targets with the states in which they were found.
async fn restore(
    client: &GridClient,
    backup: &Arc<Backup>,
    targets: Vec<Target>,
) -> Result<Vec<(Target, State)>, Failure> {
    // All collections are checked before any is changed.
    let mut found = Vec::new();
    for mut target in targets {
        let state = target.inspect(client).await?;
        if state == State::Complete {
            output::say(&format!("collection {} was already restored from this backup", target.name));
        }
        found.push((target, state));
    }
    let open: Vec<_> = found.iter().filter(|(_, state)| *state != State::Complete).collect();
    for (target, state) in &open {
        target.close(client, *state).await?;
    }
    let targets: Vec<&Target> = open.iter().map(|(target, _)| target).collect();
    let filled = async {
        fill::load(client, backup, &targets).await?;
        fill::verify(client, backup, &targets).await
    };
    if let Err(failure) = filled.await {
        output::say(
            "the restore is incomplete, and its collections stay closed: run it again, or delete them",
        );
        return Err(failure);
    }
    for target in targets {
        target.open(client).await?;
    }
    Ok(found)
}

fn report_check(format: Format, started: Instant, file: &Location, backup: &Backup) -> Result<(), Failure> {
    let (header, sections) = (&backup.header, &backup.sections);
    if format == Format::Text {
        let rows = header.collections.iter().map(|collection| {
            let (spec, tally) = (&collection.spec, tally_of(sections, &collection.spec.name));
            let kind = json!(spec.replication).as_str().unwrap_or_default().to_owned();
            vec![
                spec.name.clone(),
                kind,
                spec.partitions.to_string(),
                tally.objects.to_string(),
                progress::size(tally.bytes),
            ]
        });
        output::table(
            &["NAME", "REPLICATION", "PARTITIONS", "OBJECTS", "SIZE"],
            rows.collect(),
            "no collections",
        )?;
    }
    // The formatter accepts times up to the year 9999.
    let created = std::time::Duration::from_millis(header.created_unix_ms.min(253_402_300_799_000));
    let created = humantime::format_rfc3339_seconds(std::time::SystemTime::UNIX_EPOCH + created);
    let mut fields = describe(header, sections);
    fields["file"] = json!(file.to_string());
    let text = format!("verified {} in {file}, taken at {created},", contents(header, sections));
    progress::summary(format, Stream::Stdout, started, &text, fields)
}
