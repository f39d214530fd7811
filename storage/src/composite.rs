//! The storage of a node: the three layers behind one configuration, with their health and metrics.
//! `directory.rs` describes the on-disk layout.
//!
//! Every layer that it returns is metered: calls are counted, and an error caused by the layer rather than by
//! its caller changes its health immediately. It starts no thread: the owner must call
//! [`CompositeStorage::check`] periodically.

mod activity;
mod ballast;
mod boot;
mod check;
pub(crate) mod damage;
pub(crate) mod damaged_replica;
pub(crate) mod directory;
mod disk_space;
mod disk_watch;
mod health;
mod incomplete;
mod journals;
mod layers;
pub(crate) mod lost;
mod metered;
mod metrics;
mod options;
mod quota;
mod removal;
pub(crate) mod replica_files;
mod replica_locks;
mod replicas;
pub(crate) mod shard;
pub(crate) mod staging;

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

pub(crate) use directory::{LOCK, LOG, SHARDS};
pub use disk_space::{DiskMeasurement, DiskSpace, DiskSpaceState, Shortage};
pub use health::{Damage, Health, Status, is_damage};
pub use layers::Layers;
pub use metered::Clock;
pub use metrics::{LayerMetrics, StorageMetrics};
pub use options::{
    CompositeOptions, DataBackend, DataLayer, LogBackend, LogLayer, SnapshotBackend, SnapshotLayer,
};
pub use shard::ShardStorage;

use self::directory::{CHECKPOINTS, SPILLED};
use self::disk_watch::DiskSpaceWatch;
use self::health::{Call, Faults, Layer};
use self::metered::{LayerMeter, MeteredData, MeteredLog, MeteredSnapshots};
use self::metrics::StorageCounters;
use self::replica_locks::ReplicaLocks;
use crate::data::spill::{MemoryBudget, SpillingData};
use crate::data::{FjallEngine, MemoryData, SnapshotCapableStorage};
use crate::disk::{Disk, DiskLock};
use crate::log::{AppendLog, AppendLogOptions, AppendOnlyLogStorage, FjallLog, GroupId, MemoryLog};
use crate::snapshot::{FileSnapshots, MemorySnapshots, RaftSnapshotStorage, checkpoints};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// On a disk smaller than this, the log uses as little space as possible.
const SMALL_DISK: u64 = 2 << 30;
/// A segment size that still holds the largest client command.
const SMALL_SEGMENT: u64 = 40 << 20;

/// Share of the node's write buffers required per replica. Most replicas are idle and have empty memtables.
pub const REPLICA_WRITE_BUFFER_BYTES: u64 = 64 << 10;

/// The storage of a node.
///
/// ```
/// # use std::sync::Arc;
/// # use std::time::Instant;
/// use odgm_storage::composite::{CompositeOptions, CompositeStorage, Status};
/// use odgm_storage::disk::RealDisk;
/// use odgm_storage::log::GroupId;
///
/// let dir = tempfile::tempdir().unwrap();
/// let start = Instant::now();
/// let clock = Arc::new(move || start.elapsed());
/// let options = CompositeOptions::default();
/// let storage = CompositeStorage::open(Arc::new(RealDisk), dir.path(), options, clock).unwrap();
/// let shard = storage.shard(GroupId(1), 1).unwrap();
/// assert_eq!(shard.log().state().last, None);
/// assert_eq!(storage.check(start.elapsed()).overall(), &Status::Healthy);
/// ```
pub struct CompositeStorage {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: CompositeOptions,
    log: Arc<dyn AppendOnlyLogStorage>,
    /// The engine, if the data backend is `fjall`.
    engine: Option<Arc<FjallEngine>>,
    shards: Mutex<BTreeMap<(GroupId, u64), shard::Open>>,
    locks: ReplicaLocks,
    meter: LayerMeter,
    disk_space: DiskSpaceWatch,
    memory: Arc<MemoryBudget>,
    _lock: Box<dyn DiskLock>,
}

impl fmt::Debug for CompositeStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CompositeStorage").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl CompositeStorage {
    /// Returns whether the directory or the data of one of its replicas is open, in this process or another. A replica can
    /// outlive its storage. Blocks on disk I/O.
    pub fn is_in_use(disk: &dyn Disk, dir: &Path) -> bool {
        let children =
            |dir: PathBuf| Vec::from_iter(disk.list(&dir).into_iter().flatten().map(|name| dir.join(name)));
        let databases =
            children(dir.join(SHARDS)).into_iter().flat_map(|replica| children(replica.join("data")));
        let mut locks = databases.chain([dir.to_owned()]).map(|dir| dir.join(LOCK));
        locks.any(|lock| lock.exists() && matches!(disk.lock(&lock), Err(Error::Locked { .. })))
    }

    /// Opens the data directory of a node, creating it if absent. Blocks on disk I/O. The data backend
    /// `fjall` always keeps its files on the real file system, regardless of `disk`.
    ///
    /// # Errors
    /// [`Error::Locked`] if another process holds the directory; [`Error::Options`], with advice, if a layer
    /// rejects the options or other backends wrote the directory; or any error from a layer.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: CompositeOptions,
        clock: Clock,
    ) -> Result<Arc<Self>> {
        options.validate()?;
        disk.create_dir_all(&dir.join(SHARDS))?;
        let lock = disk.lock(&dir.join(LOCK))?;
        let disk_space = DiskSpaceWatch::open(disk.clone(), dir, options.log.options.segment_bytes)?;
        Layers::from(&options).agree(&*disk, dir)?;
        let log: Arc<dyn AppendOnlyLogStorage> = match options.log.backend {
            LogBackend::AppendLog => AppendLog::open(
                disk.clone(),
                &dir.join(LOG),
                for_disk(&options.log.options, disk.total_bytes(dir)?),
            )?,
            LogBackend::Fjall => FjallLog::open(disk.clone(), &dir.join(LOG), options.log.fjall.clone())?,
            LogBackend::MemoryLog => MemoryLog::new(options.log.max_entries),
        };
        let engine = match options.data.backend {
            DataBackend::Fjall => Some(FjallEngine::new(&options.data.options)?),
            DataBackend::Memory => None,
        };
        if let Some(engine) = &engine {
            engine.wait_for_room();
        }
        let (storage, faults) = (Arc::<StorageCounters>::default(), Arc::<Faults>::default());
        let meter = LayerMeter { layer: Layer::Log, group: None, storage, faults, clock, is_on_disk: true };
        let log = Arc::new(MeteredLog::new(log, meter.clone()));
        removal::resume_pending(&*disk, dir, &*log)?;
        staging::complete_all(dir, &*log)?;
        let (shards, locks) = (Mutex::default(), ReplicaLocks::default());
        let dir = dir.to_owned();
        Ok(Arc::new(CompositeStorage {
            disk,
            dir,
            options,
            log,
            engine,
            shards,
            locks,
            meter,
            disk_space,
            memory: Arc::default(),
            _lock: lock,
        }))
    }

    /// Returns the options that the storage was opened with.
    pub fn options(&self) -> &CompositeOptions {
        &self.options
    }

    /// Returns the underlying disk.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// Returns the budget of the replicas whose collections are kept in memory.
    pub fn memory(&self) -> &Arc<MemoryBudget> {
        &self.memory
    }

    /// Returns the log shared by all groups.
    pub fn log(&self) -> &Arc<dyn AppendOnlyLogStorage> {
        &self.log
    }

    /// Opens the layers of one replica, creating them if absent. Blocks on disk I/O. If all layers of the
    /// replica are still in use, returns those.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the log or data of the replica are corrupt, [`Error::Refused`] if a repair
    /// abandoned the replica, [`Error::Full`] if the disk has too few inodes for a new replica, or any error
    /// from a layer.
    pub fn shard(&self, group: GroupId, replica: u64) -> Result<ShardStorage> {
        let (lock, others) = self.locks.of(group, replica);
        let _guard = lock.lock().unpoisoned();
        self.complete_refill(group, replica)?;
        if let Some(open) = self.shards().get(&(group, replica)).and_then(shard::Open::get) {
            return Ok(open);
        }
        let dir = self.shard_dir(group, replica);
        lost::refuse(&*self.disk, &dir).inspect_err(|error| {
            if matches!(error, Error::Refused { .. }) {
                self.meter.faults.note_damage(group, Damage::Log);
            }
        })?;
        if dir.join(damage::DAMAGED).exists() {
            self.meter.faults.note_damage(group, Damage::Data);
        }
        let held = self.shards().values().filter(|open| open.is_held()).count();
        self.check_write_buffers((held + others) as u64 + 1)?;
        self.check_inodes(&dir)?;
        self.disk.create_dir_all(&dir)?;
        let backend = self.layers_of(&dir).data;
        if backend == DataBackend::Fjall {
            checkpoints::set_damaged_aside(&self.dir, &dir.join(CHECKPOINTS))?;
        }
        let data = self.noted(Layer::Data, group, self.open_data(&dir))?;
        let snapshots = self.noted(Layer::Snapshot, group, self.open_snapshots(&dir))?;
        let shard = ShardStorage {
            group,
            replica,
            dir: dir.join(CHECKPOINTS),
            log: self.noted(Layer::Log, group, self.log.group(group))?,
            snapshots: Arc::new(MeteredSnapshots::new(snapshots, self.meter(Layer::Snapshot, group))),
            data: Arc::new(MeteredData::new(
                data,
                LayerMeter { is_on_disk: backend == DataBackend::Fjall, ..self.meter(Layer::Data, group) },
            )),
            backend,
            retain: self.options.snapshot.retain,
        };
        self.repeat_journal(&shard)?;
        self.shards().insert((group, replica), shard::Open::of(&shard));
        self.check_snapshots(&shard);
        self.verify_if_marked(&shard)?;
        Ok(shard)
    }

    /// Returns the last known health of the layers without blocking. Pollers can compare its `version`.
    pub fn health(&self) -> Health {
        self.meter.faults.health()
    }

    /// Makes writes fail instead of waiting for free disk space. Call this before a node stops, so that
    /// shutdown does not wait for them.
    pub fn stop_waiting(&self) {
        if let Some(engine) = &self.engine {
            engine.stop_waiting();
        }
    }

    /// Returns the metrics of the layers since they were opened.
    pub fn metrics(&self) -> StorageMetrics {
        self.meter.storage.sum()
    }

    /// Makes everything durable and stops the log. Later calls fail with [`Error::Closed`].
    ///
    /// # Errors
    /// The first error of a layer. The other layers are still closed.
    pub fn close(&self) -> Result<()> {
        self.stop_waiting();
        let open: Vec<_> = self.shards().values().filter_map(shard::Open::get).collect();
        let closed: Vec<Result<()>> = open.iter().map(|shard| shard.data.close()).collect();
        let log = self.log.close();
        closed.into_iter().chain([log]).collect()
    }

    fn shards(&self) -> MutexGuard<'_, BTreeMap<(GroupId, u64), shard::Open>> {
        self.shards.lock().unpoisoned()
    }

    fn shard_dir(&self, group: GroupId, replica: u64) -> PathBuf {
        self.dir.join(SHARDS).join(format!("{}-{replica}", group.0))
    }

    fn layers_of(&self, replica: &Path) -> Layers {
        Layers::from(&self.options).of_replica(replica)
    }

    fn meter(&self, layer: Layer, group: GroupId) -> LayerMeter {
        LayerMeter { layer, group: Some(group), ..self.meter.clone() }
    }

    fn noted<T>(&self, layer: Layer, group: GroupId, opened: Result<T>) -> Result<T> {
        if let Err(error) = &opened {
            self.meter.faults.note(layer, Some(group), Call::Read, error);
            // Fjall reports a missing or malformed file in many ways.
            if layer == Layer::Data && matches!(error, Error::Engine(_) | Error::NotFound { .. }) {
                self.meter.faults.note_damage(group, Damage::Data);
            }
        }
        opened
    }

    fn open_data(&self, dir: &Path) -> Result<Arc<dyn SnapshotCapableStorage>> {
        Ok(match &self.engine {
            engine if Layers::is_kept_in_memory(dir) => {
                Arc::new(SpillingData::new(self.memory.clone(), engine.clone(), dir.join(SPILLED))?)
            }
            Some(engine) => engine.open(&dir.join("data"))?,
            None => Arc::new(MemoryData::with_disk(self.options.data.options.max_bytes, self.disk.clone())),
        })
    }

    fn open_snapshots(&self, dir: &Path) -> Result<Arc<dyn RaftSnapshotStorage>> {
        let options = self.options.snapshot.options.clone();
        Ok(match self.layers_of(dir).snapshot {
            SnapshotBackend::CompressedFile => {
                FileSnapshots::open(self.disk.clone(), &dir.join("snapshots"), options)?
            }
            SnapshotBackend::MemorySnapshot => MemorySnapshots::new(options)?,
        })
    }

    /// Enforces a minimum write buffer per replica. Below it, memtables would be flushed into uselessly small
    /// tables.
    fn check_write_buffers(&self, replicas: u64) -> Result<()> {
        let found = self.options.data.options.write_buffer_bytes;
        let least = replicas * REPLICA_WRITE_BUFFER_BYTES;
        if self.engine.is_some() && found < least {
            let reason =
                format!("{found} bytes are too few for {replicas} replicas, at least {least} are needed");
            return Err(Error::Options { option: "write_buffer_bytes", reason });
        }
        Ok(())
    }

    fn check_snapshots(&self, shard: &ShardStorage) {
        if let Some((_, error)) = shard.snapshots.damaged().first() {
            self.meter.faults.note(Layer::Snapshot, Some(shard.group), Call::Read, error);
        }
    }
}

/// Adapts the log options to a disk of `total` bytes.
fn for_disk(options: &AppendLogOptions, total: u64) -> AppendLogOptions {
    if total >= SMALL_DISK {
        return options.clone();
    }
    let segment_bytes = options.segment_bytes.min(SMALL_SEGMENT);
    AppendLogOptions { segment_bytes, reserve_segments: 1, spare_segments: 1, ..options.clone() }
}
