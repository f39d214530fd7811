//! `odgm file`.

use std::time::{Duration, Instant};

use odgm_shard_client::{ClientError, Collection, FilePhase, FileTransfer, GridClient};
use odgm_shard_protocol::protocol::Code;
use serde_json::json;

use super::arguments::{Common, FileCommand, FileEnds};
use super::progress::{self, Stream, Unit};
use super::session;
use crate::output::{self, Failure, Format};

/// The first and the longest delay before `--follow` repeats a failed download of the same version.
const FIRST_DELAY: Duration = Duration::from_secs(2);
const MAX_DELAY: Duration = Duration::from_secs(600);

pub(super) async fn run(common: &Common, command: FileCommand) -> Result<(), Failure> {
    let (FileCommand::Put(ends) | FileCommand::Get { ends, .. }) = &command;
    if ends.file.as_os_str() == "-" {
        return Err(Failure::Usage("a transfer needs a regular file, not stdin or stdout".into()));
    }
    if let FileCommand::Get { follow: true, .. } = command {
        return tokio::select! {
            ended = Box::pin(follow(common, ends)) => ended,
            () = session::interrupted() => Ok(()),
        };
    }
    session::run(common, async |client| {
        let files = client.collection(ends.key.collection.as_str())?;
        match &command {
            FileCommand::Put(_) => {
                show(files.put_file(&ends.key.path, &ends.file), "sent", ends, common.output).await
            }
            FileCommand::Get { .. } => get(&files, ends, common.output).await,
        }
    })
    .await
}

async fn get(files: &Collection<'_>, ends: &FileEnds, format: Format) -> Result<(), Failure> {
    show(files.get_file(&ends.key.path, &ends.file), "received", ends, format).await
}

/// Runs a transfer with a progress bar, and prints its result.
async fn show(transfer: FileTransfer, verb: &str, ends: &FileEnds, format: Format) -> Result<(), Failure> {
    let started = Instant::now();
    let bar = progress::bar("starting", Some(0), Unit::Bytes);
    let transfer = transfer.progress(move |now| {
        if now.done == 0 {
            bar.reset();
            bar.set_length(now.total);
            bar.set_message(if now.phase == FilePhase::Hashing { "hashing" } else { "transferring" });
        }
        bar.set_position(now.done);
    });
    let done = transfer.await?;
    let [part, size] = [done.transferred, done.size].map(progress::size);
    let text = match done.changed {
        true => format!("{}: {verb} {part} of {size}", ends.key),
        false => format!("{}: unchanged, compared {size}", ends.key),
    };
    let fields = json!({
        "size": done.size, "sha256": done.sha256, "transferred": done.transferred, "changed": done.changed,
    });
    progress::summary(format, Stream::Stdout, started, &text, fields)
}

/// Returns only if the arguments are wrong, or the file can no longer be watched.
async fn follow(common: &Common, ends: &FileEnds) -> Result<(), Failure> {
    if ends.file.is_dir() || !ends.file.with_file_name(".").is_dir() {
        return Err(Failure::Usage(format!(
            "{} must be a file in an existing directory",
            ends.file.display()
        )));
    }
    let files = Box::pin(connect(common)).await?.collection(ends.key.collection.as_str())?;
    let mut watch = files.watch_file(&ends.key.path)?;
    match files.open_file(&ends.key.path).await {
        Err(error) if may_pass(&error) => output::say(&format!("{error}; waiting")),
        opened => drop(opened?),
    }
    let mut delay = None;
    loop {
        tokio::time::timeout(delay.unwrap_or(Duration::MAX), watch.changed()).await.unwrap_or(Ok(()))?;
        delay = match get(&files, ends, common.output).await {
            Err(Failure::Client(error)) => {
                output::say(&format!("{error}; keeping {} and retrying", ends.file.display()));
                let is_outage = matches!(error, ClientError::Unknown { .. });
                Some(delay.filter(|_| !is_outage).map_or(FIRST_DELAY, |last| MAX_DELAY.min(last * 2)))
            }
            done => done.map(|()| None)?,
        };
    }
}

fn may_pass(error: &ClientError) -> bool {
    matches!(error, ClientError::Unknown { .. } | ClientError::DamagedFile(_))
        || matches!(error.code(), Some(Code::NotFound | Code::NoCollection))
}

/// A robot may start without a link.
async fn connect(common: &Common) -> Result<GridClient, Failure> {
    loop {
        match session::open(common).await {
            Err(failure @ Failure::Unreachable(_)) => output::say(&format!("{failure}; retrying")),
            opened => return opened,
        }
        tokio::time::sleep(FIRST_DELAY).await;
    }
}
