//! Measures the disk of a data directory, and releases or restores the ballast accordingly.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::ballast::Ballast;
use super::directory::{CHECKPOINTS, SHARDS};
use super::disk_space::{DiskMeasurement, DiskSpaceState};
use super::quota::Quota;
use crate::Result;
use crate::disk::{Disk, Margin, Space};
use crate::log::LogSpace;
use crate::snapshot::checkpoints;
use crate::unpoisoned::Unpoisoned;

/// Watches the disk that a data directory is on.
#[derive(Debug)]
pub(super) struct DiskSpaceWatch {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    last: Mutex<DiskMeasurement>,
    /// Locked during a measurement, which may block on disk I/O.
    files: Mutex<(Ballast, Quota)>,
}

impl DiskSpaceWatch {
    /// Opens the watch. If the disk is too full for the node to start, removes the ballast and then
    /// superseded checkpoints. `segment_bytes` is the maximum size of a log segment.
    pub(super) fn open(disk: Arc<dyn Disk>, dir: &Path, segment_bytes: u64) -> Result<Self> {
        let (mut ballast, mut quota) =
            (Ballast::new(disk.clone(), dir), Quota::open(disk.clone(), dir, segment_bytes)?);
        let mut measured = DiskMeasurement::default();
        // A file system that cannot be measured may still work: the regular measurements report the failure.
        if let (Ok(total), Ok(reported)) = (disk.total_space(dir), disk.free_space(dir)) {
            (measured.total, measured.reported) = (total, reported);
            measured.withheld = quota.withheld_at_start(&measured);
        }
        if ballast.release(measured.free(), Margin::Client)? {
            measured.reported = disk.free_space(dir)?;
            measured.withheld = quota.withheld_after_removal(&measured);
        }
        if !measured.free().covers(Margin::Client.space()) {
            let shards = dir.join(SHARDS);
            for shard in disk.list(&shards)? {
                checkpoints::remove_superseded(&shards.join(shard).join(CHECKPOINTS))?;
            }
        }
        let (last, files) = (Mutex::default(), Mutex::new((ballast, quota)));
        Ok(DiskSpaceWatch { disk, dir: dir.to_owned(), last, files })
    }

    pub(super) fn last(&self) -> DiskMeasurement {
        *self.last.lock().unpoisoned()
    }

    /// Completes `measured`, which holds the figures of the layers, with those of the file system.
    pub(super) fn measure(
        &self,
        mut measured: DiskMeasurement,
        now: Duration,
        quota_interval: Duration,
    ) -> Result<DiskMeasurement> {
        let (ballast, quota) = &mut *self.files.lock().unpoisoned();
        measured.was_low |= self.last().state() != DiskSpaceState::Ample;
        measured.total = self.disk.total_space(&self.dir)?;
        measured.reported = self.disk.free_space(&self.dir)?;
        measured.withheld = quota.withheld(&measured, now, quota_interval);
        // The log may be waiting for more than the margin, and nothing can be deleted without it.
        let unusable = if measured.log == LogSpace::Exhausted { u64::MAX } else { 0 };
        match ballast.release(measured.free().minus(Space::bytes(unusable)), Margin::Log) {
            Ok(true) => {
                measured.reported = self.disk.free_space(&self.dir)?;
                measured.withheld = quota.withheld_after_removal(&measured);
            }
            Ok(false) => {}
            Err(error) => tracing::debug!(%error, "failed to remove the ballast"),
        }
        *self.last.lock().unpoisoned() = measured;
        ballast.restore(&measured, now);
        Ok(measured)
    }
}
