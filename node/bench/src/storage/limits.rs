//! The limits of the machine: the sync of one block, and sequential writes and reads of large files.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::Path;
use std::time::Instant;

use odgm_transport::platform;

use super::scale::Scale;
use super::timing::megabytes_per_second;
use crate::disk::SyncedFile;
use crate::load::Measured;
use crate::report::{Report, Row};

const CHUNK: usize = 1 << 20;

/// The physical limits of a run.
pub(super) struct Limits {
    /// A 4 KiB write followed by an fdatasync.
    pub(super) sync: Measured,
    /// Write throughput to a new file, including the final sync, in 10^6 bytes per second.
    pub(super) write: f64,
    /// Read throughput from an uncached file, in 10^6 bytes per second.
    pub(super) read: f64,
}

impl Limits {
    pub(super) fn measure(dir: &Path, scale: &Scale) -> anyhow::Result<Self> {
        let sync = SyncedFile::create(&dir.join("fdatasync"))?.measure(scale.round)?;
        let path = dir.join("sequential");
        // Avoid zeroes, which a disk may optimize away.
        let mut chunk: Vec<u8> = super::corpus::noise(CHUNK).to_vec();
        let start = Instant::now();
        let mut file = File::create(&path)?;
        for _ in 0..scale.sequential_bytes / CHUNK as u64 {
            file.write_all(&chunk)?;
        }
        file.sync_data()?;
        let write = megabytes_per_second(scale.sequential_bytes, start.elapsed());
        forget(dir)?;
        let start = Instant::now();
        let mut file = File::open(&path)?;
        while file.read(&mut chunk)? > 0 {}
        let read = megabytes_per_second(scale.sequential_bytes, start.elapsed());
        fs::remove_file(&path)?;
        Ok(Limits { sync, write, read })
    }

    pub(super) fn report(&self, report: &mut Report) {
        report.disk(&self.sync);
        report.push(Row::new("sequential write", self.write, "MB/s"));
        report.push(Row::new("sequential read", self.read, "MB/s"));
    }
}

/// Syncs all files under a directory and evicts them from the page cache.
pub(super) fn forget(dir: &Path) -> anyhow::Result<()> {
    for found in fs::read_dir(dir)? {
        let path = found?.path();
        if path.is_dir() {
            forget(&path)?;
            continue;
        }
        match File::open(&path) {
            Ok(file) => {
                file.sync_all()?;
                platform::evict(&file)?;
            }
            // A concurrent compaction removed the file.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
