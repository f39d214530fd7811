//! The summaries of a restore and of `--check`.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use super::target::{State, Target};
use crate::backup::{Backup, Location, Tally, now_unix_ms};
use crate::commands::backup::{contents, describe, failed, tally_of};
use crate::commands::progress::{self, counted};
use crate::output::{self, Failure, Format};

/// What a restore did with one collection.
pub(super) struct Outcome {
    pub(super) target: Target,
    pub(super) state: State,
    /// What the nodes counted afterwards; `None` if the collection was skipped.
    pub(super) restored: Option<Tally>,
}

/// Returns the text and the fields of the summary of a restore.
pub(super) fn restored(file: &Location, backup: &Backup, outcomes: &[Outcome]) -> (String, Value) {
    let collections = Vec::from_iter(outcomes.iter().map(|Outcome { target, state, restored }| {
        let saved = restored.as_ref().map(|_| tally_of(&backup.sections, &target.source)).unwrap_or_default();
        let found = restored.clone().unwrap_or_default();
        json!({
            "name": target.name.as_str(),
            "objects": found.objects,
            "keys": found.keys,
            "expired_objects": saved.objects.saturating_sub(found.objects),
            "expired_keys": saved.keys.saturating_sub(found.keys),
            "already_restored": *state == State::Complete,
        })
    }));
    let sum = |field| collections.iter().filter_map(|collection| collection[field].as_u64()).sum::<u64>();
    let skipped = outcomes.iter().filter(|outcome| outcome.restored.is_none());
    let skipped = Vec::from_iter(skipped.map(|outcome| outcome.target.name.as_str()));
    let of = counted((outcomes.len() - skipped.len()) as u64, "collection");
    let mut text = format!("restored {} of {of} from {file}", counted(sum("objects"), "object"));
    if sum("expired_keys") > 0 {
        text += &format!(" (left out {})", counted(sum("expired_keys"), "expired key"));
    }
    if !skipped.is_empty() {
        text += &format!(" (skipped {}: already restored)", skipped.join(", "));
    }
    let mut fields = json!({"id": backup.header.id, "collections": collections});
    for field in ["objects", "keys", "expired_objects", "expired_keys"] {
        fields[field] = json!(sum(field));
    }
    (text, fields)
}

/// Prints the collections of a backup, and returns the text and the fields of its summary. Blocks.
pub(super) fn checked(format: Format, file: &Location, backup: &Backup) -> Result<(String, Value), Failure> {
    let (header, sections) = (&backup.header, &backup.sections);
    if format == Format::Text {
        let rows = header.collections.iter().map(|collection| {
            let tally = tally_of(sections, &collection.name);
            vec![
                collection.name.clone(),
                collection.replication.clone(),
                collection.partitions.to_string(),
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
    let created = Duration::from_millis(header.created_unix_ms.min(253_402_300_799_000));
    let created = humantime::format_rfc3339_seconds(SystemTime::UNIX_EPOCH + created);
    let mut text = format!("verified {} in {file}, taken at {created},", contents(header, sections));
    let expired = backup.expired_keys(None, now_unix_ms()).map_err(failed(file))?;
    if expired > 0 {
        text += &format!(" with {} that a restore leaves out,", counted(expired, "expired key"));
    }
    let mut fields = describe(header, sections);
    fields["expired_keys"] = json!(expired);
    Ok((text, fields))
}
