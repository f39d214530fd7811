//! What a stopped node holds of each partition.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_shard_server::cluster::{CollectionRecord, Replication};
use odgm_shard_server::replication::raft::stopped::replay;
use odgm_shard_server::state::{ObjectView, Usage};
use odgm_storage::Error::{Corrupt, Refused};
use odgm_storage::doctor::StoppedReplica;

use super::StoppedNode;
use super::damage::stored;

/// One partition on a stopped node.
#[derive(Debug, Default)]
pub struct Holding {
    /// The replica; `None` if the node has no usable one.
    pub replica: Option<ReplicaId>,
    /// Why the partition is missing, or may lack more than its last writes.
    pub problem: Option<String>,
    /// The revision of the last change.
    pub revision: u64,
    /// The number and size of the objects.
    pub usage: Usage,
    /// The time of the last command in the log of a Raft replica.
    pub updated_unix_ms: Option<u64>,
}

impl Holding {
    /// Returns each problem of a collection's partitions, with the names of those that have it.
    pub fn by_problem<'a>(collection: &str, holdings: &'a [Holding]) -> BTreeMap<&'a str, Vec<String>> {
        let mut problems: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (partition, holding) in holdings.iter().enumerate() {
            if let Some(problem) = &holding.problem {
                problems.entry(problem.as_str()).or_default().push(format!("{collection}/{partition}"));
            }
        }
        problems
    }

    fn missing(problem: impl Into<String>) -> Self {
        Holding { problem: Some(problem.into()), ..Holding::default() }
    }
}

impl StoppedNode {
    /// Examines the partitions of a collection, in order. Calls `done` after each.
    pub fn holdings(&self, collection: &CollectionRecord, done: impl Fn()) -> anyhow::Result<Vec<Holding>> {
        let holding = |partition| self.read(collection, partition, |_| Ok(())).inspect(|_| done());
        (0..collection.shards.len()).map(holding).collect()
    }

    /// Examines a partition. If the node has a usable replica, passes a view of it to `read`.
    ///
    /// # Errors
    /// The error of `read`, or one that is not caused by damage to the replica.
    pub fn read(
        &self,
        collection: &CollectionRecord,
        partition: usize,
        read: impl FnOnce(&ObjectView) -> anyhow::Result<()>,
    ) -> anyhow::Result<Holding> {
        let group = collection.shards[partition].group;
        let Some(&replica) = self.replicas.get(&group) else {
            return Ok(Holding::missing("no replica on this node"));
        };
        let failed = || format!("failed to read {}/{partition}", collection.spec.name);
        if let Some(copy) = self.salvaged(group, replica, collection.spec.replication).with_context(failed)? {
            let view = ObjectView::new(copy.data().view());
            read(&view)?;
            let (usage, revision) = (view.usage()?, view.revision());
            let problem = self.doubt(group, replica, &copy.voters()?, false);
            return Ok(Holding { replica: Some(replica), problem, revision, usage, updated_unix_ms: None });
        }
        let copied = self.contents.copy(stored(group), replica.0).map_err(odgm_shard_server::Error::from);
        let examined = copied.and_then(|copy| Ok((self.examine(&copy, collection, (group, replica))?, copy)));
        let (holding, copy) = match examined {
            Err(odgm_shard_server::Error::Storage(error @ (Corrupt { .. } | Refused { .. }))) => {
                return Ok(Holding::missing(format!("the replica is damaged: {error}")));
            }
            other => other.with_context(failed)?,
        };
        if holding.replica.is_some() {
            read(&ObjectView::new(copy.data().view()))?;
        }
        Ok(holding)
    }

    /// Returns why a replica may lack more than its last writes.
    fn doubt(
        &self,
        group: GroupId,
        replica: ReplicaId,
        voters: &BTreeSet<ReplicaId>,
        is_quarantined: bool,
    ) -> Option<String> {
        let doubt = if is_quarantined {
            "the replica differed from the majority"
        } else if !voters.is_empty() && !voters.contains(&replica) {
            "the replica was being moved, and may be far behind"
        } else if self.restore.is_rebuilding(group) {
            "the replica was being rebuilt"
        } else {
            return None;
        };
        Some(doubt.to_owned())
    }

    /// Brings the copy of a replica up to date and describes it.
    fn examine(
        &self,
        copy: &StoppedReplica,
        collection: &CollectionRecord,
        (group, replica): (GroupId, ReplicaId),
    ) -> odgm_shard_server::Result<Holding> {
        let mut problem = self.doubt(group, replica, &BTreeSet::new(), false);
        let mut updated_unix_ms = None;
        if collection.spec.replication == Replication::Raft {
            let replayed = replay(copy)?;
            let damage = replayed.log_damage.map(|damage| format!("the log is damaged: {damage}"));
            if replayed.voters.is_empty() {
                return Ok(Holding::missing(
                    damage.unwrap_or_else(|| "the replica had received nothing".into()),
                ));
            }
            problem =
                damage.or_else(|| self.doubt(group, replica, &replayed.voters, replayed.is_quarantined));
            updated_unix_ms =
                Some(odgm_shard_server::ntp::unix_ms(replayed.table.log_time())).filter(|time| *time > 0);
        } else if !copy.has_stored_data() && !collection.is_volatile() {
            return Ok(Holding::missing("the node stored no data for it on disk"));
        }
        let view = ObjectView::new(copy.data().view());
        let (usage, revision) = (view.usage()?, view.revision());
        Ok(Holding { replica: Some(replica), problem, revision, usage, updated_unix_ms })
    }
}
