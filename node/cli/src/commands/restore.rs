//! `odgm restore`: verifies a backup, closes the target collections, fills and verifies them, and opens them.
//!
//! A collection records the backup that it is restored from, so running the command again continues: a closed
//! collection is filled again, and a complete one is skipped.

mod fill;
mod report;
mod target;

use std::sync::Arc;
use std::time::Instant;

use odgm_shard_client::GridClient;
use serde_json::json;

use self::report::Outcome;
use self::target::{State, Target};
use super::arguments::{Common, Restore};
use super::backup::{failed, report_omissions};
use super::progress::{self, Stream, Unit, counted};
use super::session;
use crate::backup::{self, Backup, Catalog, Identities, Location, blocking};
use crate::output::{self, Failure};

pub(super) async fn run(common: &Common, arguments: Restore) -> Result<(), Failure> {
    let (started, mut identities) = (Instant::now(), Identities::default());
    for path in &arguments.identity {
        identities
            .add(path)
            .map_err(|error| Failure::Usage(format!("--identity {}: {error}", path.display())))?;
    }
    let file = choose(&arguments).await.map_err(failed(&arguments.file))?;
    let backup = Arc::new(verify(file.clone(), identities).await.map_err(failed(&file))?);
    let (text, mut fields) = if arguments.check {
        report::checked(common.output, &file, &backup)?
    } else {
        let targets = Target::select(&backup.header, &arguments)?;
        let restore = async |client: &_| Box::pin(restore(client, &backup, targets)).await;
        report::restored(&file, &backup, &session::run(common, restore).await?)
    };
    fields["file"] = json!(file.to_string());
    report_omissions(common.output, &backup.header, &mut fields);
    progress::summary(common.output, Stream::Stdout, started, &text, fields)
}

/// Returns the backup that the arguments name, or chooses one in their directory.
async fn choose(arguments: &Restore) -> std::io::Result<Location> {
    if !arguments.file.is_directory() {
        return Ok(arguments.file.clone());
    }
    let choice = Catalog::read(&arguments.file).await?.choose(&arguments.only)?;
    if let Some(newest) = choice.skipped.last() {
        let skipped = counted(choice.skipped.len() as u64, "newer backup");
        output::say(&format!("skipped {skipped} without the objects to restore (newest: {newest})"));
    }
    if let Some(other) = choice.alternative {
        output::say(&format!("the older backup {other} may hold other data; to restore it, name that file"));
    }
    Ok(choice.file)
}

async fn verify(file: Location, identities: Identities) -> std::io::Result<Backup> {
    let file = blocking(move || file.open()).await?;
    let bar = progress::bar("verifying the backup", Some(file.metadata()?.len()), Unit::Bytes);
    blocking(move || backup::verify(file, identities, |offset| bar.set_position(offset))).await
}

async fn restore(
    client: &GridClient,
    backup: &Arc<Backup>,
    targets: Vec<Target>,
) -> Result<Vec<Outcome>, Failure> {
    // All collections are checked before any is changed.
    let mut outcomes = Vec::new();
    for mut target in targets {
        let state = target.inspect(client, backup).await?;
        outcomes.push(Outcome { target, state, restored: None });
    }
    // Clients may already use the collections that an interrupted restore has opened.
    let is_continued = outcomes.iter().any(|outcome| outcome.state == State::Closed);
    for Outcome { target, state, .. } in
        outcomes.iter_mut().filter(|outcome| outcome.state == State::Complete)
    {
        if !is_continued && !fill::is_unchanged(client, backup, target).await? {
            if !target.replaces {
                return Err(target.exists("and has changed since it was restored from this backup"));
            }
            *state = State::Replaced;
        }
    }
    let mut pending = Vec::from_iter(outcomes.iter_mut().filter(|outcome| outcome.state != State::Complete));
    let mut has_closed = is_continued;
    let steps = async {
        for outcome in &pending {
            outcome.target.close(client, outcome.state).await?;
            has_closed = true;
        }
        let targets = Vec::from_iter(pending.iter().map(|outcome| &outcome.target));
        fill::load(client, backup, &targets).await?;
        let tallies = fill::verify(client, backup, &targets).await?;
        for (outcome, tally) in pending.iter_mut().zip(tallies) {
            outcome.target.open(client, backup).await?;
            outcome.restored = Some(tally);
        }
        Ok(())
    };
    let done = steps.await;
    if done.is_err() && has_closed {
        output::say(
            "the restore is incomplete, and its collections stay closed: fix the cause and run it again, or delete them",
        );
    }
    done.map(|()| outcomes)
}
