//! Whether a node writes to its disk, and a probe of the disk that causes no wear while it does not.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::CompositeStorage;
use crate::{Error, Result};

const PROBED: &str = "disk-check";
/// Time without a write after which a node counts as idle.
const IDLE_SECONDS: u64 = 15;

impl CompositeStorage {
    /// Returns how many bytes the log and the data on disk have accepted since they were opened.
    pub fn written_bytes(&self) -> u64 {
        self.meter.storage.disk_bytes.load(Ordering::Relaxed)
    }

    /// Returns whether no layer on disk has been written to for a while. Never blocks.
    pub fn is_idle(&self) -> bool {
        let last = self.meter.storage.last_write_seconds.load(Ordering::Relaxed);
        !self.is_writing() && (self.meter.clock)().as_secs() > last + IDLE_SECONDS
    }

    /// Blocks until the real disk has responded. Reads from it, and writes only while a layer is waiting for a write:
    /// a disk may still serve reads while its writes hang.
    ///
    /// # Errors
    /// Any disk error.
    pub fn probe_disk(&self) -> Result<()> {
        let path = self.dir.join(PROBED);
        let probe = || {
            let file = File::options().read(true).write(true).create(true).truncate(false).open(&path)?;
            // An empty write changes nothing, but waits while the file system is frozen.
            file.write_at(&[], 0)?;
            #[cfg(target_os = "linux")]
            rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
            if file.read_at(&mut [0], 0)? == 0 || self.is_writing() {
                file.write_all_at(&(self.meter.clock)().as_millis().to_le_bytes(), 0)?;
                file.sync_data()?;
            }
            Ok(())
        };
        probe().map_err(|error| Error::io("probe", &path, error))
    }

    fn is_writing(&self) -> bool {
        Arc::strong_count(&self.meter.storage.writing) > 1
    }
}
