//! What a recovery keeps and what it may lose, by collection.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use indicatif::HumanCount;
use odgm_node_daemon::stopped::{Holding, StoppedNode};
use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_shard_server::cluster::CollectionRecord;
use odgm_shard_server::cluster::recovery::DEFAULT_REPLICAS;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::commands::progress::{self, Unit};
use crate::output;

/// The plan for one stopped node.
pub(super) struct Plan {
    node: String,
    /// The names of the other members.
    removed: Vec<String>,
    /// A cluster that was already recovered from another node.
    successor: Option<Uuid>,
    collections: Vec<Collection>,
}

struct Collection {
    record: CollectionRecord,
    partitions: Vec<Holding>,
}

impl Plan {
    /// Examines every partition.
    pub(super) fn of(node: &StoppedNode) -> anyhow::Result<Self> {
        let bar = progress::bar("reading partitions", Some(node.map.shards().count() as u64), Unit::Items);
        let mut collections = Vec::new();
        for record in node.map.collections.values().map(|collection| &collection.record) {
            let mut partitions = node.holdings(record, || bar.inc(1))?;
            for (shard, holding) in record.shards.iter().zip(&mut partitions) {
                let lost = node.lost_in(shard.group);
                if !lost.is_empty() {
                    holding.problem = Some(format!("the replica is damaged: {}", lost.join("; ")));
                }
            }
            collections.push(Collection { record: record.clone(), partitions });
        }
        let others = node.map.node_records().into_iter().filter(|other| other.id != node.record.id);
        let mut removed: Vec<String> = others.map(|other| other.name).collect();
        removed.sort();
        Ok(Plan { node: node.record.name.clone(), removed, successor: node.successor(), collections })
    }

    /// Returns the replicas that stay.
    pub(super) fn kept(&self) -> BTreeMap<GroupId, ReplicaId> {
        let partitions = self.collections.iter().flat_map(|it| it.record.shards.iter().zip(&it.partitions));
        partitions.filter_map(|(shard, holding)| Some((shard.group, holding.replica?))).collect()
    }

    /// Returns the collections with a missing or incomplete partition.
    pub(super) fn incomplete(&self) -> Vec<&str> {
        self.collections.iter().filter(|it| it.is_incomplete()).map(Collection::name).collect()
    }

    pub(super) fn objects(&self) -> u64 {
        self.collections.iter().map(Collection::objects).sum()
    }

    pub(super) fn print(&self) -> std::io::Result<()> {
        output::line(format!("{} becomes the only node of a new cluster.", self.node))?;
        if !self.removed.is_empty() {
            let removed = self.removed.join(", ");
            output::line(format!("Removed, and unable to run again with their present data: {removed}."))?;
        }
        if let Some(successor) = self.successor {
            output::line(format!(
                "Warning: the cluster was already recovered from another node, as {successor}. This recovery \
                 replaces that cluster, and loses what was written to it."
            ))?;
        }
        output::line("")?;
        let header = ["COLLECTION", "REPLICATION", "PARTITIONS", "OBJECTS", "LAST UPDATE", "MAY BE LOST"];
        output::table(&header, self.collections.iter().map(Collection::row).collect(), "no collections")?;
        output::line("")?;
        for collection in &self.collections {
            if collection.record.is_volatile() {
                output::line(format!("{} starts EMPTY: it was only in memory", collection.name()))?;
            }
            for (partition, holding) in collection.partitions.iter().enumerate() {
                let Some(problem) = &holding.problem else { continue };
                let effect = if holding.replica.is_some() { "continues as it is" } else { "starts EMPTY" };
                output::line(format!("{}/{partition} {effect}: {problem}", collection.name()))?;
            }
        }
        if !self.removed.is_empty() {
            output::line("Collections and settings that this node had not received are lost too.")?;
        }
        output::line("Every collection gets a new incarnation, so watchers list again.")
    }

    /// Describes how the cluster gets back to its size.
    pub(super) fn next_steps(&self) -> String {
        let mut text = format!("\nNext:\n1. Start {} with its usual configuration.\n", self.node);
        if self.removed.is_empty() {
            return text;
        }
        text += "2. Start the other nodes with empty data directories.\n";
        text += "3. Run `odgm node undrain NAME` for each, unless it has cluster.auto_join. Replicated \
                 collections get a replica on each new node, up to three.\n";
        for collection in &self.collections {
            if let Some(count) =
                collection.record.spec.replicas.filter(|n| ![1, DEFAULT_REPLICAS].contains(n))
            {
                let name = collection.name();
                text += &format!(
                    "   {name} had {count} replicas. Afterwards, run: echo '{{\"replicas\": {count}}}' | odgm \
                     collection update {name} --file -\n"
                );
            }
        }
        text
    }

    pub(super) fn json(&self) -> Value {
        json!({
            "node": self.node,
            "removed_nodes": self.removed,
            "superseded_by": self.successor,
            "objects": self.objects(),
            "incomplete": self.incomplete(),
            "collections": Vec::from_iter(self.collections.iter().map(Collection::json)),
        })
    }
}

impl Collection {
    fn name(&self) -> &str {
        &self.record.spec.name
    }

    fn objects(&self) -> u64 {
        self.partitions.iter().map(|holding| holding.usage.objects).sum()
    }

    fn is_incomplete(&self) -> bool {
        self.partitions.iter().any(|holding| holding.problem.is_some())
    }

    fn may_be_lost(&self) -> &'static str {
        if self.partitions.iter().any(|holding| holding.replica.is_none()) {
            "whole partitions"
        } else if self.is_incomplete() {
            "parts of partitions"
        } else if self.record.shards.iter().any(|shard| shard.replicas.len() > 1) {
            "writes that this node had not received"
        } else {
            "-"
        }
    }

    fn row(&self) -> Vec<String> {
        let held = self.partitions.iter().filter(|holding| holding.replica.is_some()).count();
        let updated = self.partitions.iter().filter_map(|holding| holding.updated_unix_ms).max();
        let time = |ms| humantime::format_rfc3339_seconds(SystemTime::UNIX_EPOCH + Duration::from_millis(ms));
        vec![
            self.name().to_owned(),
            json!(self.record.spec.replication).as_str().unwrap_or_default().to_owned(),
            format!("{held} of {}", self.partitions.len()),
            HumanCount(self.objects()).to_string(),
            updated.map_or_else(|| "-".to_owned(), |ms| time(ms).to_string()),
            self.may_be_lost().to_owned(),
        ]
    }

    fn json(&self) -> Value {
        let partitions = self.partitions.iter().enumerate().map(|(partition, holding)| {
            json!({
                "partition": partition,
                "kept": holding.replica.is_some(),
                "problem": holding.problem,
                "revision": holding.revision,
                "objects": holding.usage.objects,
                "updated_unix_ms": holding.updated_unix_ms,
            })
        });
        json!({
            "name": self.name(),
            "replication": self.record.spec.replication,
            "replicas": self.record.spec.replicas,
            "objects": self.objects(),
            "may_be_lost": self.may_be_lost(),
            "partitions": Vec::from_iter(partitions),
        })
    }
}
