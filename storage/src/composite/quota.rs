//! Detects limits that the file system does not report, such as the quota of a user or a group (`EDQUOT`).
//!
//! A small file is created and removed regularly. When that fails although the file system reports free space, a probe
//! allocates until it is refused, and so measures how much of the reported space is withheld. The node's own writes and
//! removals change the reported figures, so the estimate stays valid until the next probe.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::ballast::remove_files;
use super::directory::PROBE;
use super::disk_space::DiskMeasurement;
use crate::disk::{Disk, Margin, OpenMode, Space};
use crate::log::LogSpace;
use crate::{Error, Result};

const CHECK_BYTES: u64 = 4096;
/// How often the probe is repeated while client writes are rejected. The probe briefly exhausts the quota, so
/// it does not run while clients can write.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// A quota that leaves this much more than the node needs is not tracked.
const HEADROOM: Space = Space { bytes: 256 << 20, inodes: 256 };
/// The smallest allocation of a probe.
const STEP_BYTES: u64 = 1 << 20;

/// The known quota of one data directory.
#[derive(Debug)]
pub(super) struct Quota {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    segment_bytes: u64,
    withheld: Space,
    checked: Option<Duration>,
    probe_at: Duration,
}

impl Quota {
    /// `segment_bytes` is the maximum size of a log segment.
    pub(super) fn open(disk: Arc<dyn Disk>, dir: &Path, segment_bytes: u64) -> Result<Self> {
        let dir = dir.join(PROBE);
        remove_files(&*disk, &dir)?;
        let (checked, probe_at) = (None, Duration::ZERO);
        Ok(Quota { disk, dir, segment_bytes, withheld: Space::default(), checked, probe_at })
    }

    /// Returns the part of the reported free space that this process cannot allocate. Ignores
    /// `measured.withheld`. Creates the small file once per `interval`.
    pub(super) fn withheld(
        &mut self,
        measured: &DiskMeasurement,
        now: Duration,
        interval: Duration,
    ) -> Space {
        let needed = DiskMeasurement { was_low: true, ..*measured }.kept();
        // A probe must not exhaust the file system itself.
        if measured.total.bytes == u64::MAX || !measured.reported.covers(needed) {
            return self.withheld;
        }
        let is_due = self.checked.is_none_or(|checked| now >= checked + interval);
        if is_due {
            self.checked = Some(now);
        }
        let log_is_refused = measured.log != LogSpace::Ample
            && measured.reported.covers(needed.plus(Space::bytes(self.segment_bytes)));
        let is_limited = log_is_refused || (measured.was_low && self.withheld != Space::default());
        if (is_limited && now >= self.probe_at) || (is_due && self.refuses_small_file()) {
            self.probe_at = now + PROBE_INTERVAL;
            self.update(measured.reported, needed.plus(HEADROOM));
        }
        self.withheld
    }

    /// Like [`Quota::withheld`], before anything is written. The previous process may have exited at the
    /// quota, leaving space for the small file but not for startup.
    pub(super) fn withheld_at_start(&mut self, measured: &DiskMeasurement) -> Space {
        if measured.total.bytes != u64::MAX && measured.reported.covers(Margin::Resume.space()) {
            self.update(measured.reported, Margin::Client.space());
        }
        self.withheld
    }

    /// Like [`Quota::withheld`], after files were removed. Their space may have exceeded a quota that was
    /// lowered.
    pub(super) fn withheld_after_removal(&mut self, measured: &DiskMeasurement) -> Space {
        if self.withheld != Space::default() {
            self.update(measured.reported, measured.kept().plus(HEADROOM));
        }
        self.withheld
    }

    fn update(&mut self, reported: Space, wanted: Space) {
        match self.probe(reported, wanted) {
            Ok(withheld) => self.withheld = withheld,
            Err(error) => tracing::warn!(%error, "failed to measure the disk quota"),
        }
    }

    /// Failures other than lack of space are left for the storage layers to report.
    fn refuses_small_file(&self) -> bool {
        let path = self.dir.join("check");
        let created =
            self.disk.create_dir_all(&self.dir).and_then(|()| self.disk.allocate(&path, CHECK_BYTES));
        let removed = self.disk.remove(&path);
        matches!(created.and(removed), Err(Error::Full { .. }))
    }

    fn probe(&self, reported: Space, wanted: Space) -> Result<Space> {
        let inodes = self.withheld_of(reported.inodes, wanted.inodes, |path, _| {
            self.disk.open(path, OpenMode::Create).map(|_| 1)
        })?;
        let bytes = self.withheld_of(reported.bytes, wanted.bytes, |path, allocated| {
            let bytes = STEP_BYTES.max(allocated / 4);
            self.disk.allocate(path, bytes).map(|()| bytes)
        })?;
        Ok(Space { bytes, inodes })
    }

    /// Creates files until their total reaches `wanted` or one is refused, then removes them. `create`
    /// receives the total so far and returns the amount that its file adds.
    fn withheld_of(
        &self,
        reported: u64,
        wanted: u64,
        create: impl Fn(&Path, u64) -> Result<u64>,
    ) -> Result<u64> {
        let wanted = wanted.min(reported / 2);
        let (mut allocated, mut outcome) = (0, self.disk.create_dir_all(&self.dir));
        while outcome.is_ok() && allocated < wanted {
            outcome = create(&self.dir.join(allocated.to_string()), allocated).map(|more| allocated += more);
        }
        remove_files(&*self.disk, &self.dir)?;
        match outcome {
            Err(Error::Full { .. }) => Ok(reported.saturating_sub(allocated)),
            other => other.map(|()| 0),
        }
    }
}
