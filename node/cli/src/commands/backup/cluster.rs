//! Copies the collections of a running cluster into a backup.

use std::io;

use futures_util::{StreamExt, TryStreamExt};
use indicatif::ProgressBar;
use odgm_node_mirror::{roster, topics};
use odgm_shard_client::copy::{CopyOptions, Reader, Retry};
use odgm_shard_client::{ClientError, GridClient, Identity, Selected};
use odgm_shard_protocol::object::{CollectionName, Partition};
use odgm_shard_protocol::protocol::Code;
use serde::Deserialize;
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use crate::backup::{
    BackupWriter, Catalog, Header, Memory, NewBackup, Section, SectionWriter, Settings, Source, blocking,
};
use crate::commands::description;
use crate::commands::list::selected;
use crate::commands::progress::{self, Unit};
use crate::output::{self, Failure};

/// Number of partitions that are copied concurrently.
const PARTITIONS: usize = 4;
/// Number of times that the copy of a partition starts again because its view was lost.
const RESTARTS: usize = 10;

/// Copies the named collections, or all. Returns the unfinished backup with its contents.
pub(super) async fn copy(
    client: &GridClient,
    names: &[CollectionName],
    mut backup: NewBackup,
    to_prune: Option<&mut Catalog>,
) -> Result<(BackupWriter, Header, Vec<Section>), Failure> {
    let mut collections = Vec::new();
    for described in describe(client, names).await? {
        let (name, description) = parse(&described)?;
        if described["restore"]["complete"] != false {
            let mut source = inspect(client, &name, description.partitions, &described).await?;
            if description.others.get("capture").and_then(Value::as_array).is_some_and(|all| !all.is_empty())
            {
                let marks = Box::pin(topics::read(client, &name)).await;
                backup.header.add_topics(name.as_str(), or_warn(marks, "the marks of the ROS topics", &name));
            }
            let robots = Box::pin(roster::read(client, &name)).await;
            backup.header.add_robots(name.as_str(), or_warn(robots, "the list of the robots", &name));
            let identity = client.identity(&name, None).await?;
            if let Some(id) = memory_id(&identity) {
                let count = async || client.list(selected(&name, "**".to_owned())).totals().await;
                let keys = Retry::copy(CopyOptions::default().max_outage).run(count).await?.count;
                source.memory = Some(Memory { id, keys });
            }
            let refilling = identity.refilling;
            collections.push((name.clone(), description.partitions, source.clone()));
            backup.header.refilling.extend((!refilling.is_empty()).then(|| (name.to_string(), refilling)));
            backup.header.add(description, source);
        } else if names.is_empty() {
            backup.header.left_out.push(name.to_string());
        } else {
            return Err(Failure::Refused(format!(
                "collection {name} is being restored; name the other collections"
            )));
        }
    }
    if let Some((name, ..)) = collections.first() {
        backup.header.lineage = client.identity(name, None).await?.lineage;
        if let Some(catalog) = to_prune {
            catalog.set_clones_apart(client, name).await?;
        }
    }
    let (writer, header) = write(|| BackupWriter::start(backup)).await?;
    let (mut partitions, bar) = (Vec::new(), progress::bar("backing up", Some(0), Unit::Items));
    for (name, count, _) in &collections {
        partitions.extend((0..*count).map(|partition| (name, Partition(partition))));
        if !bar.is_hidden() {
            bar.inc_length(client.collection(name.as_str())?.list("**").totals().await?.count);
        }
    }
    let copies = futures_util::stream::iter(partitions)
        .map(|(name, partition)| copy_partition(client, name, partition, &writer, &bar));
    let sections = copies.buffer_unordered(PARTITIONS).try_collect().await?;
    // A collection that was created again may have another description, and another number of partitions.
    for (name, _, source) in &collections {
        let now = client.identity(name, None).await?;
        if now.meta.incarnation != source.incarnation {
            return Err(Failure::Refused(format!(
                "collection {name} got a new incarnation during the backup; run it again"
            )));
        }
        let has_lost = source.has_objects && memory_id(&now) != source.memory.map(|memory| memory.id);
        if (has_lost || !now.refilling.is_empty()) && !header.refilling.contains_key(name.as_str()) {
            return Err(Failure::Refused(format!(
                "collection {name} moved to a replica that may lack objects during the backup; run it again"
            )));
        }
    }
    Ok((writer, header, sections))
}

/// Returns the named collections, or all, as the cluster describes them.
async fn describe(client: &GridClient, names: &[CollectionName]) -> Result<Vec<Value>, Failure> {
    let mut described = Vec::new();
    if names.is_empty() {
        let all = description::fetch(client, None).await?;
        described.extend(all.as_array().into_iter().flatten().cloned());
    }
    for name in std::collections::BTreeSet::from_iter(names) {
        described.push(description::fetch(client, Some(name)).await?);
    }
    Ok(described)
}

/// The objects of a collection are worth a backup without the part that could not be read.
fn or_warn<T: Default>(read: Result<T, ClientError>, part: &str, name: &CollectionName) -> T {
    read.unwrap_or_else(|error| {
        output::say(&format!("warning: the backup lacks {part} of {name}: {error}"));
        T::default()
    })
}

fn parse(described: &Value) -> Result<(CollectionName, Settings), Failure> {
    let malformed = |problem: String| ClientError::Malformed(format!("invalid description: {problem}"));
    let settings =
        Settings::deserialize(&described["settings"]).map_err(|error| malformed(error.to_string()))?;
    Ok((settings.validate().map_err(malformed)?, settings))
}

fn memory_id(identity: &Identity) -> Option<u64> {
    identity.memory_id.as_ref().map(|id| xxh3_64(id.as_bytes()))
}

/// Returns the identity and the state of a collection, for which it lists one key of each partition.
async fn inspect(
    client: &GridClient,
    name: &CollectionName,
    partitions: u32,
    described: &Value,
) -> Result<Source, Failure> {
    let first_page = async |partition| {
        let selected =
            Selected { partition: Some(Partition(partition)), page: 1, ..selected(name, "**".to_owned()) };
        let list = async || client.list(selected.clone()).next_page().await;
        Retry::copy(CopyOptions::default().max_outage).run(list).await
    };
    let pages = futures_util::stream::iter(0..partitions).map(&first_page).buffer_unordered(PARTITIONS);
    let pages: Vec<_> = pages.try_collect().await?;
    let text = |field: &str| described[field].as_str().map(str::to_owned);
    let incarnation = text("incarnation").unwrap_or_default();
    Ok(Source {
        cluster: text("cluster"),
        origin: text("origin").unwrap_or_else(|| incarnation.clone()),
        incarnation,
        revisions: pages.iter().flatten().map(|page| page.revision).sum(),
        has_objects: pages.iter().flatten().any(|page| !page.objects.is_empty()),
        memory: None,
    })
}

async fn copy_partition(
    client: &GridClient,
    collection: &CollectionName,
    partition: Partition,
    writer: &BackupWriter,
    bar: &ProgressBar,
) -> Result<Section, Failure> {
    let mut reader = Reader::new(client, collection, partition, "**", CopyOptions::default());
    let (mut section, mut revision, mut keys, mut restarts) =
        (writer.section(collection.as_str(), partition.0), 0, 0, 0);
    loop {
        match reader.next_page().await {
            Ok(Some(page)) => {
                let count = page.objects.len() as u64;
                (revision, keys) = (page.revision, keys + count);
                section.is_queue |= keys == count && reader.is_queue();
                section = write(move || add(section, page.objects)).await?;
                bar.inc(count);
            }
            Ok(None) => return write(move || section.finish(revision)).await,
            Err(error) if error.code() == Some(Code::Compacted) && restarts < RESTARTS => {
                bar.suspend(|| {
                    output::say(&format!(
                        "{collection}/{partition} has a new serving replica, or its view has expired; copying it again"
                    ))
                });
                bar.dec(std::mem::take(&mut keys));
                reader.restart();
                (section, restarts) = (writer.section(collection.as_str(), partition.0), restarts + 1);
            }
            Err(error) => return Err(error.into()),
        }
    }
}

fn add(mut section: SectionWriter, keys: Vec<odgm_shard_client::Listed>) -> io::Result<SectionWriter> {
    keys.into_iter().try_for_each(|listed| section.add(listed.found.created_revision, listed.into()))?;
    Ok(section)
}

/// Runs a call that compresses or writes. A closed pipe is a failure here, because the backup is incomplete.
async fn write<T: Send + 'static>(
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    blocking(call).await.map_err(|error| Failure::Refused(format!("failed to write the backup: {error}")))
}
