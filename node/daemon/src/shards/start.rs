//! Starts one replica: its storage, replication and client handlers.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use odgm_shard_protocol::object::{CollectionName, GroupId, Partition, Partitioner};
use odgm_shard_server::cluster::records::{incarnation_bytes, replica_incarnation};
use odgm_shard_server::cluster::{ReplicaRecord, Replication, ShardRecord};
use odgm_shard_server::repartition::ChangeTracker;
use odgm_shard_server::replication::raft::ReplicaData;
use odgm_shard_server::replication::{ChangeSink, ReplicaParts};
use odgm_shard_server::shard::{EventManager, Limits, ShardParts};
use odgm_shard_server::state::Settings;
use odgm_shard_server::supervision::Assigned;
use odgm_storage::unpoisoned::Unpoisoned;
use tokio::sync::watch;
use uuid::Uuid;

use super::{incomplete, journals, reconfigure, renumbered, restore};
use crate::config::Storage;
use crate::member::table::RunningReplica;
use crate::process::pressure::pressure;
use crate::shards::admin;
use crate::shards::host::ShardHost;

/// The start of a replica is logged if it takes this long.
const SLOW_START: Duration = Duration::from_secs(5);

/// A replica assigned to this node, with the settings of its collection.
pub(super) struct WantedReplica {
    pub(super) collection: CollectionName,
    pub(super) partition: Partition,
    pub(super) partitions: u32,
    pub(super) incarnation: String,
    pub(super) incarnation_bytes: [u8; 16],
    pub(super) replication: Replication,
    pub(super) storage: Storage,
    pub(super) is_series: bool,
    pub(super) partition_by: Partitioner,
    pub(super) settings: Settings,
    pub(super) limits: Limits,
    pub(super) tombstones: Duration,
    pub(super) formats: u32,
    pub(super) record: ReplicaRecord,
    pub(super) shard: ShardRecord,
}

impl WantedReplica {
    /// Returns the incarnation for the attachments of replies and events. If replicas number their changes
    /// independently, each has its own incarnation. An in-memory replica restarts its numbering at every
    /// start, under a new incarnation.
    fn incarnation(&self, data: &ReplicaData) -> [u8; 16] {
        match self.replication {
            Replication::Raft => self.incarnation_bytes,
            _ if matches!(data, ReplicaData::Exported(_)) => *Uuid::new_v4().as_bytes(),
            Replication::Mst | Replication::Eventual | Replication::None => {
                replica_incarnation(self.incarnation_bytes, self.record.replica)
            }
        }
    }

    /// Replaces the incarnation if the replica has lost changes.
    async fn renew_if_renumbered(
        &mut self,
        host: &ShardHost,
        assigned: Assigned,
        is_incomplete: bool,
    ) -> anyhow::Result<()> {
        let has_no_source =
            is_incomplete && assigned.kind == Replication::Raft && self.shard.replicas.len() == 1;
        match renumbered::renew(host, assigned, has_no_source).await {
            Ok(None) => {}
            Ok(Some(new)) => (self.incarnation_bytes, self.incarnation) = (incarnation_bytes(&new), new),
            Err(error) if assigned.kind == Replication::Raft => {
                return Err(error.context("renewing the incarnation"));
            }
            // These kinds serve without a majority. The replica stays marked, so its next start tries again.
            Err(_) => self.incarnation_bytes = *Uuid::new_v4().as_bytes(),
        }
        Ok(())
    }
}

/// Opens the storage of a replica. Also returns whether the replica is incomplete.
async fn open(
    host: &Arc<ShardHost>,
    assigned: Assigned,
    wanted: &WantedReplica,
    sink: ChangeSink,
) -> anyhow::Result<(ReplicaParts, bool)> {
    let (stores, storage, Assigned { group, replica, .. }) = (host.stores.clone(), wanted.storage, assigned);
    let opening = move || {
        let was_emptied = storage == Storage::Memory
            && stores.storage.keep_in_memory(odgm_storage::log::GroupId(group.0), replica.0)?;
        let parts = stores.replica(group, replica, sink)?;
        journals::switch(&stores, assigned)?;
        anyhow::Ok((parts, stores.is_incomplete(group, replica)?, was_emptied))
    };
    let (parts, incomplete, was_emptied) =
        tokio::task::spawn_blocking(opening).await.context("opening the storage layers")??;
    if was_emptied {
        host.supervisor
            .refill_memory(assigned, &wanted.shard.replicas, parts.data.storage())
            .await
            .context("copying the objects")?;
    } else if matches!(assigned.kind, Replication::Mst | Replication::Eventual)
        && !wanted.shard.founders.contains(&wanted.record)
    {
        host.supervisor
            .before_added_replica(assigned, parts.data.storage())
            .await
            .context("reading the replica")?;
    }
    if storage == Storage::Memory && assigned.kind != Replication::Raft {
        host.supervisor.identify_memory(group);
    }
    Ok((parts, incomplete))
}

pub(super) async fn start(
    host: &Arc<ShardHost>,
    group: GroupId,
    mut wanted: WantedReplica,
) -> anyhow::Result<Arc<RunningReplica>> {
    let assigned = Assigned { group, replica: wanted.record.replica, kind: wanted.replication };
    let placement = wanted.shard.replicas.clone();
    // Such a replica starts empty, whatever became of its directory.
    if wanted.limits.is_volatile && host.volume.is_restored(group) {
        host.volume.set_rejoined(group);
    }
    let is_restored =
        host.supervisor.before_start(assigned, &placement).await.context("the replica is not rebuilt yet")?;
    let began = host.member.now();
    if is_restored {
        // The group may already exist, with different members.
        wanted.shard.founders.clear();
    }
    let events = EventManager::new(wanted.settings.history.is_some());
    let inbox = host.captures.inbox(group, &wanted.collection);
    let tracker = Arc::<ChangeTracker>::default();
    let (parts, incomplete) = open(host, assigned, &wanted, tracker.sink(inbox.sink(events.sink()))).await?;
    wanted.renew_if_renumbered(host, assigned, incomplete).await?;
    let opened = host.member.now();
    let parts = ReplicaParts { tombstones: wanted.tombstones, ..parts };
    let (data, incarnation) = (parts.data.storage(), wanted.incarnation(&parts.data));
    let changed = incomplete.then(|| host.factory.incomplete());
    let factory = changed.as_ref().unwrap_or(&host.factory);
    let opening = odgm_shard_server::start::replica(factory, wanted.replication, parts, wanted.shard.clone());
    let replica = opening.await.context("starting the replica")?;
    if let Some(raft) = replica.raft.as_ref().filter(|_| wanted.is_series) {
        raft.keep_log_short();
    }
    if let Some(mst) = replica.mst.as_ref().filter(|_| wanted.limits.is_volatile) {
        mst.set_volatile();
    }
    if host.member.now() - began >= SLOW_START {
        let (opening_files, applying_log) = (opened - began, host.member.now() - opened);
        tracing::warn!(%group, ?opening_files, ?applying_log, pressure = pressure(), "a replica was slow to start");
    }
    let settings = watch::Sender::new(wanted.settings.clone());
    let limits = watch::Sender::new(wanted.limits.clone());
    let parts = ShardParts {
        root: host.member.config.cluster.root.clone(),
        collection: wanted.collection.clone(),
        partition: wanted.partition,
        partitions: wanted.partitions,
        incarnation,
        settings: settings.subscribe(),
        limits: limits.subscribe(),
        budget: host.budget.clone(),
        election_timeout: host.member.config.raft_options().election_max,
        state: replica.state.clone(),
        session: host.client.clone(),
        events,
    };
    let object = odgm_shard_server::start::partitioned_shard(parts, wanted.partition_by)
        .context("serving the shard")?;
    object.allow_formats(wanted.formats);
    if wanted.storage == Storage::Memory {
        object.share_memory(host.stores.storage.memory().clone());
    }
    let stop = host.member.stop.child_token();
    let running = Arc::new(RunningReplica {
        group,
        collection: wanted.collection,
        partition: wanted.partition,
        incarnation: wanted.incarnation,
        record: wanted.record,
        replica,
        data,
        compacted: tokio::sync::Mutex::default(),
        snapshotted: tokio::sync::Mutex::default(),
        object,
        settings,
        limits,
        tracker,
        inbox: inbox.clone(),
        sending: Mutex::default(),
        stop: stop.clone(),
        tasks: Mutex::default(),
    });
    let mut tasks = vec![tokio::spawn(admin::serve(host.clone(), running.clone(), stop.clone()))];
    tasks.push(tokio::spawn(odgm_shard_server::start::capture(&running.object, inbox, stop.clone())));
    if let Some(raft) = running.replica.raft.clone() {
        if incomplete {
            let incarnation = running.incarnation.clone();
            tasks.push(tokio::spawn(incomplete::recover(
                host.clone(),
                raft.clone(),
                incarnation,
                stop.clone(),
            )));
        }
        tasks.push(tokio::spawn(reconfigure::follow(host.member.clone(), group, raft, stop)));
    }
    running.tasks.lock().unpoisoned().extend(tasks);
    restore::supervise(host, &running, is_restored.then_some(placement));
    Ok(running)
}
