//! Periodic checks of the layers and of the free disk space.

use std::path::Path;
use std::time::Duration;

use super::health::{Call, FaultKind, Layer};
use super::{
    CompositeStorage, DiskMeasurement, DiskSpace, Health, LogBackend, SnapshotBackend, Status, shard,
};
use crate::data::Keyspace;
use crate::data::fjall::Reclaiming;
use crate::disk::{Margin, Space};
use crate::{Error, Result};

/// Inodes reserved for each open replica: one table per keyspace.
const REPLICA_INODES: u64 = Keyspace::ALL.len() as u64;
/// How often a node looks for a hidden quota while it writes, and while it is idle. Each check writes metadata.
const QUOTA_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_QUOTA_INTERVAL: Duration = Duration::from_secs(600);

impl CompositeStorage {
    /// Checks every layer and returns their health. Blocks on disk I/O; call it once per
    /// `storage.health_interval`. `now` is the time on the caller's clock and becomes [`Health::checked`].
    pub fn check(&self, now: Duration) -> Health {
        let faults = &self.meter.faults;
        if let Some(error) = self.log.poisoned() {
            faults.note(Layer::Log, None, Call::Write, &error);
        }
        for (group, error) in self.log.damaged() {
            faults.note(Layer::Log, Some(group), Call::Read, &error);
        }
        self.check_space();
        self.log.shrink();
        let open: Vec<_> = self.shards().values().filter_map(shard::Open::get).collect();
        for shard in open {
            self.check_snapshots(&shard);
            // The meter counts the read and records any error. Looking up an absent key is cheap.
            let _ = shard.data.view().get(Keyspace::Meta, &[0]);
        }
        faults.checked(now)
    }

    /// Returns the last measurement of the disk without blocking.
    pub fn disk_measurement(&self) -> DiskMeasurement {
        self.disk_space.last()
    }

    /// [`DiskMeasurement::space`] of the last measurement.
    pub fn room(&self) -> DiskSpace {
        self.disk_space.last().space()
    }

    /// [`DiskMeasurement::replicated_bytes`] of the last measurement.
    pub fn room_for_replication(&self) -> u64 {
        self.disk_space.last().replicated_bytes()
    }

    /// [`DiskMeasurement::snapshot_bytes`] of the last measurement.
    pub fn room_for_snapshots(&self) -> u64 {
        self.disk_space.last().snapshot_bytes()
    }

    /// [`DiskMeasurement::space`] of [`CompositeStorage::measure_disk`].
    ///
    /// # Errors
    /// See [`CompositeStorage::measure_disk`].
    pub fn look_at_room(&self, taken: u64) -> Result<DiskSpace> {
        Ok(self.measure_disk(taken)?.space())
    }

    /// Measures the disk, tells the layers how much to leave free, and releases or restores the ballast. Call
    /// it several times per second. `inflight_bytes` is the size of the values that were accepted but may not
    /// be written yet.
    ///
    /// # Errors
    /// If the file system fails to report its usage.
    pub fn measure_disk(&self, inflight_bytes: u64) -> Result<DiskMeasurement> {
        self.measure_disk_after(inflight_bytes, false)
    }

    /// Like [`CompositeStorage::measure_disk`]. `refused_value` says that a value did not fit since the last measurement.
    ///
    /// # Errors
    /// If the file system fails to report its usage.
    pub fn measure_disk_after(&self, inflight_bytes: u64, refused_value: bool) -> Result<DiskMeasurement> {
        // The fjall log cannot continue without space to flush its tables.
        let log = match self.options.log.backend {
            LogBackend::Fjall => self.options.log.fjall.memtable_bytes,
            LogBackend::AppendLog | LogBackend::MemoryLog => 0,
        };
        let data = self.engine.as_ref().map_or_else(Space::default, |engine| Space {
            bytes: engine.flush_bytes() + engine.merge_bytes(),
            inodes: REPLICA_INODES * self.shards().len() as u64,
        });
        let is_file = self.options.snapshot.backend == SnapshotBackend::CompressedFile;
        let layers = DiskMeasurement {
            rewrite: data.plus(Space::bytes(log)),
            inflight_bytes,
            was_low: refused_value,
            log: self.log.space(),
            snapshot_copies: u64::from(is_file) + u64::from(self.engine.is_some()),
            ..DiskMeasurement::default()
        };
        let quota_interval = if self.is_idle() { IDLE_QUOTA_INTERVAL } else { QUOTA_INTERVAL };
        let measured = self.disk_space.measure(layers, (self.meter.clock)(), quota_interval)?;
        self.log.keep_free(Margin::Client.space().plus(measured.rewrite).plus(measured.withheld).bytes);
        if let Some(engine) = &self.engine {
            engine.keep_free(measured.kept().bytes);
            engine.set_withheld(measured.withheld);
        }
        Ok(measured)
    }

    /// Makes the data layer remove dead data until `wanted_bytes` are free beyond the reserve, and returns its state.
    pub fn reclaim(&self, wanted_bytes: u64) -> Reclaiming {
        self.engine.as_ref().map(|engine| engine.reclaim(wanted_bytes)).unwrap_or_default()
    }

    /// Refuses to create a replica in `replica_dir` if the existing replicas need the remaining inodes.
    pub(super) fn check_inodes(&self, replica_dir: &Path) -> Result<()> {
        let last = self.disk_space.last();
        let free = self.disk.free_space(&self.dir).unwrap_or(Space::UNLIMITED).minus(last.withheld);
        if free.inodes >= Margin::Replication.space().inodes {
            return Ok(());
        }
        match self.disk.list(replica_dir) {
            Ok(names) if names.iter().any(|name| name == "data" || name == "snapshots") => Ok(()),
            _ => Err(Error::Full { path: replica_dir.to_owned() }),
        }
    }

    fn check_space(&self) {
        let faults = &self.meter.faults;
        match self.measure_disk(0) {
            Ok(measured) if measured.shortage().is_none() => faults.clear_everywhere(FaultKind::Space),
            // Keep the first figures: a change in them is not a change in health.
            Ok(_) if faults.is_known(FaultKind::Space) => {}
            Ok(measured) => {
                let reason = format!("the disk of {} is nearly full: {measured}", self.dir.display());
                for layer in Layer::ALL {
                    faults.set(layer, FaultKind::Space, None, Status::Degraded { reason: reason.clone() });
                }
            }
            Err(error) => faults.note(Layer::Log, None, Call::Read, &error),
        }
    }
}
