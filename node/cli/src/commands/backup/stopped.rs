//! Copies the collections in the data directory of a stopped node into a backup.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Context;
use odgm_node_daemon::health::availability::listed;
use odgm_node_daemon::stopped::{Holding, StoppedNode};
use odgm_shard_client::copy::Write;
use odgm_shard_protocol::object::{CollectionName, Value};
use odgm_shard_server::cluster::CollectionRecord;
use odgm_shard_server::cluster::description::CollectionDescription;
use odgm_shard_server::state::Selection;

use crate::backup::{BackupWriter, Destination, Header, Section};
use crate::commands::progress::{self, Unit};
use crate::output::Failure;

const WRITE_FAILED: &str = "failed to write the backup";

/// Copies the named collections, or all. Returns the unfinished backup with its contents. Blocks.
pub(super) fn copy(
    data: &Path,
    names: &[CollectionName],
    destination: Destination,
) -> Result<(BackupWriter, Header, Vec<Section>), Failure> {
    let copied = StoppedNode::open(data).and_then(|node| copy_node(&node, names, destination));
    copied.map_err(|error| Failure::Refused(format!("{error:#}")))
}

fn copy_node(
    node: &StoppedNode,
    names: &[CollectionName],
    destination: Destination,
) -> anyhow::Result<(BackupWriter, Header, Vec<Section>)> {
    let all = &node.map.collections;
    let names: BTreeSet<_> = if names.is_empty() { all.keys().collect() } else { names.iter().collect() };
    let find = |name: &&CollectionName| {
        let found = all.get(*name).map(|collection| &collection.record);
        found.with_context(|| format!("the node knows no collection {name}"))
    };
    let collections = names.iter().map(find).collect::<anyhow::Result<Vec<_>>>()?;
    let keys = count_keys(node, &collections)?;

    let describe = |collection: &&CollectionRecord| CollectionDescription {
        spec: collection.spec.clone(),
        capture: collection.capture.clone(),
    };
    let header = Header::new(collections.iter().map(describe).collect());
    let writer = BackupWriter::new(destination, &header).context(WRITE_FAILED)?;
    let (mut sections, bar) = (Vec::new(), progress::bar("backing up", Some(keys), Unit::Items));
    for collection in collections {
        let name = &collection.spec.name;
        for partition in 0..collection.spec.partitions {
            let mut section = writer.section(name, partition);
            let holding = node.read(collection, partition as usize, |view| {
                for row in view.list(&Selection::all(), None) {
                    let (key, record) = row.with_context(|| format!("failed to read {name}/{partition}"))?;
                    if record.value.encoding != Value::NONE_ENCODING {
                        let write =
                            Write { key, value: Some(record.value), expiry_ms: record.expires_unix_ms };
                        section.add(write).context(WRITE_FAILED)?;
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

/// Returns the number of keys in the collections, or explains why they cannot be copied from this node.
fn count_keys(node: &StoppedNode, collections: &[&CollectionRecord]) -> anyhow::Result<u64> {
    let partitions = collections.iter().map(|collection| collection.shards.len() as u64).sum();
    let bar = progress::bar("reading partitions", Some(partitions), Unit::Items);
    let (mut keys, mut problems) = (0, Vec::new());
    for collection in collections {
        let holdings = node.holdings(collection, || bar.inc(1))?;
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
