//! Fills closed collections from a backup, and compares their digests with it.

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt};
use indicatif::ProgressBar;
use odgm_shard_client::GridClient;
use odgm_shard_client::copy::{CreationOrder, Loader, Reader, Write};
use odgm_shard_protocol::object::{ObjectId, Partition};

use super::target::{Target, restoring};
use crate::backup::{Backup, Section, Tally, blocking, now_unix_ms};
use crate::commands::backup::tally_of;
use crate::commands::progress::{self, Unit};
use crate::output::Failure;

/// Number of frames that are read ahead, and of partitions that are compared concurrently.
const CONCURRENCY: usize = 4;

/// Writes the keys of a backup. An object whose value does not fit into memory while its section is sorted is first
/// created empty, which nobody sees in a closed collection. A second pass then writes such values.
pub(super) async fn load(
    client: &GridClient,
    backup: &Arc<Backup>,
    targets: &[&Target],
) -> Result<(), Failure> {
    let mut loaders = HashMap::new();
    for target in targets {
        loaders.insert(target.source.clone(), Loader::new(client, &target.name, restoring()).await?);
    }
    let bar = bar_of("restoring", backup, targets);
    let mut sections = HashMap::<u32, OldestFirst>::new();
    let first = |section: &Section, writes: Vec<Write>, is_last: bool| {
        if section.created.is_empty() {
            bar.inc(writes.len() as u64);
            return writes;
        }
        let sorted = sections.entry(section.number).or_default();
        sorted.add(writes, &section.created);
        if !is_last {
            return Vec::new();
        }
        bar.inc(sorted.whole);
        let held = sorted.held.take().into_iter();
        held.filter(|it| it.omitted.is_none() || it.write.key.entry.is_none()).map(|it| it.write).collect()
    };
    pass(backup, &mut loaders, first).await?;
    sections.retain(|_, sorted| sorted.has_omitted);
    if sections.is_empty() {
        return Ok(());
    }
    let second = |section: &Section, mut writes: Vec<Write>, _| {
        let Some(OldestFirst { whole, .. }) = sections.get_mut(&section.number) else { return Vec::new() };
        let written = writes.len().min(*whole as usize);
        *whole -= written as u64;
        bar.inc((writes.len() - written) as u64);
        writes.split_off(written)
    };
    pass(backup, &mut loaders, second).await
}

/// Reads the backup, and writes what `select` returns for each part of a section. It is told which part is the last.
async fn pass(
    backup: &Arc<Backup>,
    loaders: &mut HashMap<String, Loader>,
    mut select: impl FnMut(&Section, Vec<Write>, bool) -> Vec<Write>,
) -> Result<(), Failure> {
    let (sender, mut frames) = tokio::sync::mpsc::channel(CONCURRENCY);
    let source = backup.clone();
    let reading = tokio::task::spawn_blocking(move || {
        source.read_keys(|section, writes| sender.blocking_send((section.clone(), writes)).is_ok())
    });
    let mut sections = HashMap::<u32, OwnValueLast>::new();
    while let Some((section, writes)) = frames.recv().await {
        let Some(loader) = loaders.get_mut(&section.collection) else { continue };
        let order = sections.entry(section.number).or_default();
        let mut writes = order.reorder(writes);
        let is_last = order.keys == section.tally.keys;
        writes.extend(order.own.take_if(|_| is_last));
        loader.write(select(&section, writes, is_last)).await?;
    }
    let read = reading.await.unwrap_or_else(|error| Err(error.into()));
    read.map_err(unreadable)?;
    for loader in loaders.values_mut() {
        loader.flush().await?;
    }
    Ok(())
}

/// Sorts the objects of a section by their creation.
#[derive(Default)]
struct OldestFirst {
    held: CreationOrder,
    /// The last object, and the number of objects so far.
    last: Option<ObjectId>,
    objects: usize,
    /// The number of writes that are held with their values. They precede all others.
    whole: u64,
    has_omitted: bool,
}

impl OldestFirst {
    fn add(&mut self, writes: Vec<Write>, created: &[u64]) {
        for write in writes {
            self.objects += usize::from(self.last.replace(write.key.object.clone()) != self.last);
            let is_whole = self.held.add(created.get(self.objects - 1).copied().unwrap_or(u64::MAX), write);
            self.whole += u64::from(is_whole);
            self.has_omitted |= !is_whole;
        }
    }
}

/// Moves an own value that expires behind the entries of its object. The object may be written in several
/// transactions, and entries that arrived after its expiry would otherwise remain without it.
#[derive(Default)]
struct OwnValueLast {
    own: Option<Write>,
    /// The number of keys so far.
    keys: u64,
}

impl OwnValueLast {
    fn reorder(&mut self, writes: Vec<Write>) -> Vec<Write> {
        self.keys += writes.len() as u64;
        let mut ordered = Vec::with_capacity(writes.len() + 1);
        for write in writes {
            ordered.extend(self.own.take_if(|own| own.key.object != write.key.object));
            if write.key.entry.is_none() && write.expiry_ms > 0 {
                self.own = Some(write);
            } else {
                ordered.push(write);
            }
        }
        ordered
    }
}

/// Checks that each collection has the keys of the backup, by their number and digest. Returns what each has.
pub(super) async fn verify(
    client: &GridClient,
    backup: &Backup,
    targets: &[&Target],
) -> Result<Vec<Tally>, Failure> {
    let (bar, mut tallies) = (bar_of("verifying", backup, targets), Vec::new());
    for target in targets {
        let (found, wanted) =
            (tally(client, target, &bar).await?, tally_of(&backup.sections, &target.source));
        if !is_equal_but_for_expiry(&found, &wanted) {
            return Err(Failure::Refused(format!(
                "collection {} differs from the backup: it has {} keys with the digest {:032x}, instead of {} with {:032x}",
                target.name, found.keys, found.digest, wanted.keys, wanted.digest
            )));
        }
        tallies.push(found);
    }
    Ok(tallies)
}

/// Returns whether a collection that was restored earlier still has the keys of the backup that have not expired.
pub(super) async fn is_unchanged(
    client: &GridClient,
    backup: &Arc<Backup>,
    target: &Target,
) -> Result<bool, Failure> {
    let found = tally(client, target, &bar_of("comparing", backup, &[target])).await?;
    let (wanted, backup, name) =
        (tally_of(&backup.sections, &target.source), backup.clone(), target.source.clone());
    let expired = blocking(move || backup.expired_keys(Some(&name), now_unix_ms()));
    Ok(is_equal_but_for_expiry(&found, &wanted)
        && found.keys + expired.await.map_err(unreadable)? >= wanted.keys)
}

fn is_equal_but_for_expiry(found: &Tally, wanted: &Tally) -> bool {
    (found.permanent_keys, found.digest) == (wanted.permanent_keys, wanted.digest)
        && found.keys <= wanted.keys
}

fn unreadable(error: std::io::Error) -> Failure {
    Failure::Refused(format!("failed to read the backup again: {error}"))
}

async fn tally(client: &GridClient, target: &Target, bar: &ProgressBar) -> Result<Tally, Failure> {
    let partitions = futures_util::stream::iter(0..target.description.partitions);
    let tallies = partitions.map(|partition| tally_partition(client, target, Partition(partition), bar));
    Ok(Tally::sum(&tallies.buffer_unordered(CONCURRENCY).try_collect::<Vec<_>>().await?))
}

async fn tally_partition(
    client: &GridClient,
    target: &Target,
    partition: Partition,
    bar: &ProgressBar,
) -> Result<Tally, Failure> {
    let (mut reader, mut tally) =
        (Reader::new(client, &target.name, partition, "**", restoring()), Tally::default());
    // A closed collection does not change, so the pages may come from different views.
    while let Some(page) = reader.next_tally().await? {
        bar.inc(page.keys);
        tally = Tally::sum([&tally, &page]);
    }
    Ok(tally)
}

fn bar_of(activity: &str, backup: &Backup, targets: &[&Target]) -> ProgressBar {
    let keys = targets.iter().map(|target| tally_of(&backup.sections, &target.source).keys).sum();
    progress::bar(activity, Some(keys), Unit::Items)
}
