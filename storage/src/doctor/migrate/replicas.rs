//! Migration of the data and snapshots of all replicas.
//!
//! A replica with a log starts from its data or its stored snapshot, whichever is newer, and then replays the
//! log. Nothing has to be copied row by row: a migration only ensures that what remains on disk is at least
//! as recent as what is removed, and the next start does the rest.

use std::ops::Bound;
use std::sync::Arc;

use serde::Serialize;

use super::{MEMORY_LOG, refused};
use crate::Result;
use crate::aside;
use crate::composite::{DataBackend, Layers, LogBackend, SnapshotBackend, replica_files};
use crate::data::{ApplicationDataStorage, DataStoreOptions, Direction, FjallEngine, Keyspace, MemoryData};
use crate::disk::RealDisk;
use crate::doctor::Doctor;
use crate::doctor::replica::{self, Replica, unnamed};
use crate::snapshot::{FileSnapshots, RaftSnapshotStorage, SnapshotMeta, SnapshotStoreOptions};

/// Returns the snapshot metadata for the rows of a replica, with a new id, or `None` if no log entry was
/// applied to them. Only the layer above can interpret the rows.
pub type Describe<'a> = &'a dyn Fn(Arc<dyn ApplicationDataStorage>) -> Result<Option<SnapshotMeta>>;

/// Result of a data or snapshot migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ReplicaMigration {
    /// The previous backends.
    pub from: Layers,
    /// The new backends.
    pub to: Layers,
    /// Replicas on the node.
    pub replicas: u64,
    /// Memory usage of the largest replica; 0 unless the data was migrated to memory.
    pub largest_bytes: u64,
}

impl Doctor {
    /// Migrates the data of all replicas to another backend. When migrating to memory, each replica is
    /// written as a snapshot and read back as the next start will read it. When migrating from memory, the
    /// next start writes the data. Durable on return; can be run again if interrupted.
    ///
    /// # Errors
    /// [`Error::Refused`](crate::Error::Refused) if data would be lost or the node is not healthy; nothing is
    /// changed in that case. Otherwise, any error from a layer.
    pub fn migrate_data(
        &self,
        to: DataBackend,
        describe: Describe<'_>,
        now_unix_ms: u64,
    ) -> Result<ReplicaMigration> {
        let from = self.listed()?;
        if to == DataBackend::Memory && from.snapshot == SnapshotBackend::MemorySnapshot {
            return Err(refused(
                "in-memory data is loaded from stored snapshots: migrate the snapshots to compressed_file first",
            ));
        }
        self.migrate_replicas(from, Layers { data: to, ..from }, |replicas| match to {
            DataBackend::Fjall => Ok(0),
            DataBackend::Memory => store_all(replicas, describe, now_unix_ms),
        })
    }

    /// Migrates the snapshots of all replicas to another backend. Migrating to memory deletes the files,
    /// since replicas take new snapshots on demand. Durable on return; can be run again if interrupted.
    ///
    /// # Errors
    /// Same as [`Doctor::migrate_data`].
    pub fn migrate_snapshots(&self, to: SnapshotBackend, describe: Describe<'_>) -> Result<ReplicaMigration> {
        let from = self.listed()?;
        if to == SnapshotBackend::MemorySnapshot && from.data == DataBackend::Memory {
            return Err(refused(
                "in-memory data is loaded from stored snapshots and would be lost: migrate the data to fjall first",
            ));
        }
        self.migrate_replicas(from, Layers { snapshot: to, ..from }, |replicas| {
            if to == SnapshotBackend::MemorySnapshot {
                refuse_older_data(replicas, describe)?;
            }
            Ok(0)
        })
    }

    /// Replaces the backend list after `prepare` has created the initial state of the new backends.
    fn migrate_replicas(
        &self,
        from: Layers,
        to: Layers,
        prepare: impl FnOnce(&[Replica]) -> Result<u64>,
    ) -> Result<ReplicaMigration> {
        if from.log == LogBackend::MemoryLog {
            return Err(refused(MEMORY_LOG));
        }
        let (mut replicas, _) = replica::list(&self.shards_dir())?;
        replicas.retain(|replica| !Layers::is_kept_in_memory(&replica.dir));
        let mut moved = ReplicaMigration { from, to, replicas: replicas.len() as u64, largest_bytes: 0 };
        if from != to {
            self.refuse_unhealthy()?;
        }
        // No backend may start from the leftovers of an interrupted migration.
        remove_unnamed(&replicas, from)?;
        if from != to {
            moved.largest_bytes = prepare(&replicas)?;
            to.write(&RealDisk, &self.dir)?;
            remove_unnamed(&replicas, to)?;
        }
        Ok(moved)
    }

    fn refuse_unhealthy(&self) -> Result<()> {
        let report = self.check()?;
        match report.findings.first() {
            Some(finding) if !report.is_healthy() => {
                Err(refused(format!("the node is not healthy: {finding}")))
            }
            _ => Ok(()),
        }
    }
}

fn remove_unnamed(replicas: &[Replica], layers: Layers) -> Result<()> {
    replicas.iter().flat_map(|replica| unnamed(replica, layers)).try_for_each(|path| aside::remove(&path))
}

fn engine() -> Result<Arc<FjallEngine>> {
    FjallEngine::new(&DataStoreOptions::default())
}

/// Opens the Fjall data of a replica; `None` if the replica never had any.
fn data(engine: &Arc<FjallEngine>, replica: &Replica) -> Result<Option<Arc<dyn ApplicationDataStorage>>> {
    let dir = replica.dir.join("data");
    Ok(if dir.exists() { Some(engine.open(&dir)?) } else { None })
}

fn snapshots(replica: &Replica) -> Result<Arc<FileSnapshots>> {
    FileSnapshots::open(Arc::new(RealDisk), &replica.dir.join("snapshots"), SnapshotStoreOptions::default())
}

/// Writes the data of each replica as a snapshot, unless an equally recent one exists. Returns the memory
/// usage of the largest replica.
fn store_all(replicas: &[Replica], describe: Describe<'_>, now_unix_ms: u64) -> Result<u64> {
    let engine = engine()?;
    for replica in replicas {
        if let Some(data) = data(&engine, replica)?
            && describe(data.clone())?.is_none()
            // The rows of a journaled replica may be only in the log.
&& (has_rows(&*data)? || replica_files::is_journaled(&replica.dir))
        {
            return Err(refused(format!(
                "{} has no Raft log (its collection uses replication none, mst or eventual) and would lose all \
                 data whenever the node stops: delete the collection first, or keep the current data \
                 backend",
                replica.dir.display()
            )));
        }
    }
    let mut largest = 0;
    for replica in replicas {
        let snapshots = snapshots(replica)?;
        if let Some(data) = data(&engine, replica)?
            && let Some(meta) = describe(data.clone())?
            && snapshots.latest()?.is_none_or(|latest| latest.meta.position < meta.position)
        {
            let mut writer = snapshots.create(meta, now_unix_ms)?;
            data.view().export(&mut writer)?;
            writer.finish()?;
        }
        if let Some(latest) = snapshots.latest()? {
            let memory = MemoryData::new(u64::MAX);
            let mut import = memory.import()?;
            import.read(&mut *snapshots.read(latest.meta.id)?)?;
            import.finish()?;
            largest = largest.max(memory.size_bytes());
        }
    }
    Ok(largest)
}

fn has_rows(data: &dyn ApplicationDataStorage) -> Result<bool> {
    let view = data.view();
    for keyspace in Keyspace::ALL {
        let mut rows = view.scan(keyspace, Bound::Unbounded, Bound::Unbounded, Direction::Forward);
        if rows.next().transpose()?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Between a data migration from memory and the next start of the node, the snapshots are the only copy of
/// the data.
fn refuse_older_data(replicas: &[Replica], describe: Describe<'_>) -> Result<()> {
    let engine = engine()?;
    for replica in replicas {
        let latest = snapshots(replica)?.latest()?.and_then(|latest| latest.meta.position);
        let held = match data(&engine, replica)? {
            None => None,
            Some(data) => {
                // Persist rows that were only in the snapshot until now.
                data.sync()?;
                describe(data)?.and_then(|meta| meta.position)
            }
        };
        if held < latest {
            return Err(refused(format!(
                "the data of {} is older than its snapshot: start the node so that it loads the snapshot, then stop it",
                replica.dir.display()
            )));
        }
    }
    Ok(())
}
