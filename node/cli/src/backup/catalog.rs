//! The backups in a directory or below an S3 prefix, in the order in which they were taken. Files with other names than
//! the generated ones are neither read nor deleted.

use std::io::{self, ErrorKind};
use std::time::{Duration, SystemTime};

use futures_util::{StreamExt, TryStreamExt};
use odgm_shard_client::{ClientError, GridClient};
use odgm_shard_protocol::object::CollectionName;

use super::contents::Header;
use super::label::{Label, hash};
use super::location::Location;
use super::read;
use super::retention::{self, Verdict};

/// The names of the backups in a directory consist of these, with the time in between.
const NAME: (&str, &str) = ("odgm-", ".backup");
/// Number of labels that are read concurrently.
const CONCURRENCY: usize = 16;
/// The numbers of bytes that are read from the start of a backup, until they include its label.
const LABEL_BYTES: [u64; 3] = [4 << 10, 128 << 10, 16 << 20];

/// The backups of a directory, oldest first.
#[derive(Default)]
pub(crate) struct Catalog {
    files: Vec<Location>,
    labels: Vec<Label>,
}

/// The result of [`Catalog::prune`].
#[derive(Default)]
pub(crate) struct Pruned {
    pub(crate) deleted: Vec<Location>,
    /// The backups that are kept regardless of the count, each with the reason.
    pub(crate) protected: Vec<(Location, &'static str)>,
}

/// The result of [`Catalog::choose`].
pub(crate) struct Choice {
    pub(crate) file: Location,
    /// The newer backups, which have no objects to restore.
    pub(crate) skipped: Vec<Location>,
    /// The newest backup with data that `file` may lack.
    pub(crate) alternative: Option<Location>,
}

impl Catalog {
    pub(crate) async fn read(directory: &Location) -> io::Result<Self> {
        let named = directory.names().await?.into_iter().filter_map(|name| Some((time_in(&name)?, name)));
        let reads = futures_util::stream::iter(named).map(async |(time, name)| {
            let file = directory.join(&name);
            let label =
                label_of(&file).await?.unwrap_or(Label { order: time, lineage: None, collections: None });
            io::Result::Ok((time, file, label))
        });
        let mut backups: Vec<_> = reads.buffer_unordered(CONCURRENCY).try_collect().await?;
        backups.sort_by_key(|(time, _, label)| (label.order, *time));
        let (files, labels) = backups.into_iter().map(|(_, file, label)| (file, label)).unzip();
        Ok(Catalog { files, labels })
    }

    /// Returns the lowest [`Header::order`] that follows all backups.
    pub(crate) fn next_order(&self) -> u64 {
        self.labels.last().map_or(0, |label| label.order.saturating_add(1))
    }

    /// Returns an unused name for a new backup.
    pub(crate) fn next_file(&self, directory: &Location, now_unix_ms: u64) -> Location {
        let mut files = (now_unix_ms..).map(|time| directory.join(&name_at(time)));
        files.find(|file| !self.files.contains(file)).expect("a directory has finitely many files")
    }

    /// Protects the backups of clones of the cluster's disks, and of states that a restored disk has lost.
    pub(crate) async fn set_clones_apart(
        &mut self,
        client: &GridClient,
        collection: &CollectionName,
    ) -> Result<(), ClientError> {
        for label in self.labels.iter_mut().filter(|label| label.lineage.is_some()) {
            if client.identity(collection, label.lineage.as_deref()).await?.diverged {
                label.set_apart();
            }
        }
        Ok(())
    }

    /// Deletes the backups that are superseded `keep` times. `current` was taken after the catalog was read.
    pub(crate) async fn prune(mut self, current: &Header, keep: usize) -> io::Result<Pruned> {
        self.labels.push(Label::of(current));
        let mut pruned = Pruned::default();
        for (at, file) in self.files.into_iter().enumerate() {
            match retention::judge(&self.labels[at], &self.labels[at + 1..], keep) {
                Verdict::Recent => {}
                Verdict::Protected(reason) => pruned.protected.push((file, reason)),
                Verdict::Superseded => match file.delete().await {
                    Ok(()) => pruned.deleted.push(file),
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    Err(error) => return Err(io::Error::other(format!("{file}: {error}"))),
                },
            }
        }
        Ok(pruned)
    }

    /// Chooses the backup from which to restore these collections, or all.
    pub(crate) fn choose(&self, only: &[CollectionName]) -> io::Result<Choice> {
        let only = Vec::from_iter(only.iter().map(|name| hash(name.as_str())));
        let none =
            || io::Error::new(ErrorKind::NotFound, format!("no backup named {}TIME{}", NAME.0, NAME.1));
        let at = retention::choose(&self.labels, &only).ok_or_else(none)?;
        let chosen = &self.labels[at];
        let alternative = self.labels[..at].iter().rposition(|other| {
            other.collections != chosen.collections && retention::lacks(chosen, other, &only)
        });
        Ok(Choice {
            file: self.files[at].clone(),
            skipped: self.files[at + 1..].to_vec(),
            alternative: alternative.map(|at| self.files[at].clone()),
        })
    }
}

/// Returns `None` if this file is unreadable, and fails if the storage is unavailable.
async fn label_of(file: &Location) -> io::Result<Option<Label>> {
    for bytes in LABEL_BYTES {
        let start = match file.read_start(bytes).await {
            Ok(start) => start,
            Err(error) if error.kind() == ErrorKind::TimedOut => return Err(error),
            Err(_) => break,
        };
        let mut unread = start.as_slice();
        let label = read::label(&mut unread);
        if label.is_some() || !unread.is_empty() || (start.len() as u64) < bytes {
            return Ok(label);
        }
    }
    Ok(None)
}

fn name_at(unix_ms: u64) -> String {
    let time = humantime::format_rfc3339_millis(SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms));
    format!("{}{}{}", NAME.0, time.to_string().replace([':', '-'], ""), NAME.1)
}

/// The inverse of [`name_at`].
fn time_in(name: &str) -> Option<u64> {
    let mut time = name.strip_prefix(NAME.0)?.strip_suffix(NAME.1)?.to_owned();
    if time.replace(|character: char| character.is_ascii_digit(), "0") != "00000000T000000.000Z" {
        return None;
    }
    for (at, separator) in [(4, '-'), (7, '-'), (13, ':'), (16, ':')] {
        time.insert(at, separator);
    }
    humantime::parse_rfc3339(&time)
        .ok()?
        .duration_since(SystemTime::UNIX_EPOCH)
        .ok()?
        .as_millis()
        .try_into()
        .ok()
}
