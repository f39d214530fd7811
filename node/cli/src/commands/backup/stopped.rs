//! Copies the collections in the data directory of a stopped node into a backup.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use odgm_node_daemon::health::availability::listed;
use odgm_node_daemon::stopped::{Holding, StoppedNode};
use odgm_node_mirror::roster::Listed;
use odgm_shard_client::copy::Write;
use odgm_shard_protocol::model::clock::deadline_after;
use odgm_shard_protocol::model::series::Mark;
use odgm_shard_protocol::object::{CollectionName, Value};
use odgm_shard_server::cluster::CollectionRecord;
use odgm_shard_server::cluster::formats::common_formats;
use odgm_shard_server::cluster::program::RETAINED_SERIES;
use odgm_shard_server::shard::Retention;
use odgm_shard_server::state::Selection;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::backup::{BackupWriter, Header, NewBackup, Section, Source};
use crate::commands::progress::{self, Unit};
use crate::output::{self, Failure};

const WRITE_FAILED: &str = "failed to write the backup";
/// How long an interrupted copy may take to remove its temporary directory. It may be blocked on a pipe.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(20);

/// Copies the named collections, or all, until `stop`. Returns the unfinished backup with its contents.
pub(super) async fn copy(
    data: &Path,
    names: &[CollectionName],
    backup: NewBackup,
    stop: &CancellationToken,
) -> Result<(BackupWriter, Header, Vec<Section>), Failure> {
    let (data, names, stopping) = (data.to_owned(), names.to_vec(), stop.clone());
    let mut copying =
        tokio::task::spawn_blocking(move || copy_node(&StoppedNode::open(&data)?, &names, backup, &stopping));
    let Some(copied) = stop.run_until_cancelled(&mut copying).await else {
        drop(tokio::time::timeout(CLEANUP_TIMEOUT, copying).await);
        return Err(Failure::Refused("interrupted".into()));
    };
    copied.unwrap_or_else(|error| Err(error.into())).map_err(|error| Failure::Refused(format!("{error:#}")))
}

fn copy_node(
    node: &StoppedNode,
    names: &[CollectionName],
    mut backup: NewBackup,
    stop: &CancellationToken,
) -> anyhow::Result<(BackupWriter, Header, Vec<Section>)> {
    let all = &node.map.collections;
    let mut names = BTreeSet::from_iter(names);
    if names.is_empty() {
        let closed;
        (closed, names) = all.keys().partition(|name| all[*name].record.is_restoring());
        backup.header.left_out = closed.iter().map(ToString::to_string).collect();
    }
    let find = |name: &&CollectionName| {
        let found = all.get(*name).map(|collection| &collection.record);
        found.with_context(|| format!("the node knows no collection {name}"))
    };
    let collections = names.iter().map(find).collect::<anyhow::Result<Vec<_>>>()?;
    let keys = inspect(node, &collections, &mut backup.header, stop)?;
    backup.header.lost = node.lost();
    let (writer, header) = BackupWriter::start(backup).context(WRITE_FAILED)?;
    let (mut sections, bar) = (Vec::new(), progress::bar("backing up", Some(keys), Unit::Items));
    for collection in collections {
        let name = &collection.spec.name;
        let series = Retention::of(collection).filter(|_| common_formats(&node.map) >= RETAINED_SERIES);
        for partition in 0..collection.spec.partitions {
            let mut section = writer.section(name, partition);
            let holding = node.read(collection, partition as usize, |view| {
                let steps = view.steps()?;
                section.is_queue = view.is_queue()?;
                for row in view.list(&Selection::all(), None) {
                    anyhow::ensure!(!stop.is_cancelled(), "interrupted");
                    let (key, record) = row.with_context(|| format!("failed to read {name}/{partition}"))?;
                    if record.value.encoding != Value::NONE_ENCODING {
                        let retained = series
                            .as_ref()
                            .filter(|series| !series.keeps_deadline(&key, record.expires_unix_ms))
                            .and_then(|series| series.expires_unix_ms(&key));
                        let expiry_ms = retained.unwrap_or_else(|| match record.expires_unix_ms {
                            0 => 0,
                            stored if Mark::decode(&key, stored).is_some() => 0,
                            stored => deadline_after(&steps, record.time, stored),
                        });
                        let write = Write { key, value: Some(record.value), expiry_ms };
                        section.add(record.created_revision, write).context(WRITE_FAILED)?;
                        bar.inc(1);
                    }
                }
                Ok(())
            })?;
            if let Some(problem) = holding.problem {
                anyhow::bail!("failed to read {name}/{partition}: {problem}");
            }
            sections.push(section.finish(holding.revision).context(WRITE_FAILED)?);
        }
    }
    Ok((writer, header, sections))
}

/// Adds the collections to the header and returns their number of keys, or explains why this node cannot provide them.
fn inspect(
    node: &StoppedNode,
    collections: &[&CollectionRecord],
    header: &mut Header,
    stop: &CancellationToken,
) -> anyhow::Result<u64> {
    let partitions = collections.iter().map(|collection| collection.shards.len() as u64).sum();
    let bar = progress::bar("reading partitions", Some(partitions), Unit::Items);
    let (mut keys, mut problems) = (0, Vec::new());
    for collection in collections {
        let mut holdings = Vec::new();
        let mut marks = Vec::new();
        for partition in 0..collection.shards.len() {
            anyhow::ensure!(!stop.is_cancelled(), "interrupted");
            holdings.push(node.read(collection, partition, |view| {
                // Damage to these rows must not prevent a backup of the objects.
                match view.topic_marks() {
                    Ok(read) => marks.extend(read),
                    Err(error) => {
                        output::say(&format!("warning: the backup lacks marks of ROS topics: {error}"))
                    }
                }
                Ok(())
            })?);
            bar.inc(1);
        }
        // After a loss, the backup is no later state of earlier ones, so --keep deletes none of them.
        let has_lost = collection.shards.iter().any(|shard| node.has_lost(shard.group));
        let source = Source {
            cluster: Some(node.cluster().to_string()),
            origin: if has_lost {
                Uuid::new_v4().simple().to_string()
            } else {
                collection.origin().to_owned()
            },
            incarnation: collection.incarnation.clone(),
            revisions: holdings.iter().map(|holding| holding.revision).sum(),
            has_objects: holdings.iter().any(|holding| holding.usage.keys > 0),
            memory: None,
        };
        if collection.is_volatile() {
            output::say(&format!(
                "warning: collection {} was only in memory, and is empty in the backup",
                collection.spec.name
            ));
        }
        header.add(serde_json::from_value(serde_json::json!(collection.definition()))?, source);
        let name = collection.spec.name.as_str();
        header
            .add_robots(name, serde_json::from_value::<Listed>(node.roster(name))?.syncs.unwrap_or_default());
        header.add_topics(name, marks);
        keys += holdings.iter().map(|holding| holding.usage.keys).sum::<u64>();
        problems.extend(problems_of(collection, &holdings));
    }
    if problems.is_empty() {
        return Ok(keys);
    }
    let mut whole = Vec::new();
    for (name, collection) in &node.map.collections {
        let holdings = node.holdings(&collection.record, || ());
        if holdings.is_ok_and(|holdings| problems_of(&collection.record, &holdings).is_empty()) {
            whole.push(name.as_str());
        }
    }
    let advice = match whole.is_empty() {
        true => "It holds no collection completely".to_owned(),
        false => format!("Name only collections that it holds completely: {}", whole.join(" ")),
    };
    anyhow::bail!("{} cannot provide {}. {advice}", node.record.name, problems.join("; "))
}

/// Names the partitions that prevent a backup of a collection, grouped by cause.
fn problems_of(collection: &CollectionRecord, holdings: &[Holding]) -> Vec<String> {
    let name = &collection.spec.name;
    if collection.is_restoring() {
        return vec![format!("{name} (it was being restored)")];
    }
    let causes = Holding::by_problem(name, holdings).into_iter();
    causes.map(|(problem, partitions)| format!("{} ({problem})", listed(&partitions))).collect()
}
