//! A dedicated disk for a node: a small filesystem in an image file, mounted through a loop device. The image
//! holds exactly what would survive a power loss, and it can be filled without affecting anything else.
//!
//! Requires root. Otherwise the faults that need a disk are skipped, with a note in the report.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};

/// Disk size: enough for the log segments, the data of a run of several hours, and snapshots.
const BYTES: u64 = 1 << 30;
/// Maximum number of attempts to copy the image without a concurrent write.
const COPIES: u32 = 30;
/// How long a killed process may keep its files open.
const UNMOUNTING: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(50);

/// A mounted disk, unmounted on drop.
#[derive(Debug)]
pub(crate) struct Disk {
    image: PathBuf,
    at: PathBuf,
    mounted: bool,
    hangs: bool,
}

impl Disk {
    /// Creates and mounts a disk under `dir`.
    ///
    /// # Errors
    /// Fails if the machine does not permit it.
    pub(crate) fn create(dir: &Path, number: usize) -> anyhow::Result<Self> {
        let (image, at) = (dir.join(format!("disk-{number}.img")), dir.join(format!("disk-{number}")));
        File::create(&image)?.set_len(BYTES)?;
        run(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&image))?;
        std::fs::create_dir(&at)?;
        let mut disk = Disk { image, at, mounted: false, hangs: false };
        disk.mount()?;
        Ok(disk)
    }

    /// Returns the node's data directory on this disk.
    pub(crate) fn data(&self) -> PathBuf {
        self.at.join("data")
    }

    /// Copies the data that has reached the disk. [`Disk::lose_power`] replaces the image with this copy. The
    /// writing process must be paused.
    ///
    /// # Errors
    /// Fails if the operating system keeps writing to the image, or is out of disk space.
    pub(crate) fn freeze(&self) -> anyhow::Result<()> {
        for _ in 0..COPIES {
            let before = self.image.metadata()?.modified()?;
            run(Command::new("cp").arg("--sparse=always").arg(&self.image).arg(self.frozen()))?;
            // Otherwise the copy mixes different points in time, which no real disk would do.
            if self.image.metadata()?.modified()? == before {
                return Ok(());
            }
        }
        bail!("the operating system keeps writing to {}", self.image.display())
    }

    /// Switches to the copy, losing everything that had not reached the disk when it was taken. No process
    /// may be using the disk.
    ///
    /// # Errors
    /// Fails if the disk can't be unmounted or mounted.
    pub(crate) fn lose_power(&mut self) -> anyhow::Result<()> {
        self.unmount()?;
        std::fs::rename(self.frozen(), &self.image)?;
        self.mount()
    }

    /// Fills the disk, leaving `left` bytes free.
    ///
    /// # Errors
    /// Returns any filesystem error.
    pub(crate) fn fill(&self, left: u64) -> anyhow::Result<()> {
        let statistics = rustix::fs::statvfs(&self.at)?;
        let taken = (statistics.f_bavail * statistics.f_frsize).saturating_sub(left);
        let ballast = File::create(self.ballast())?;
        if taken > 0 {
            rustix::fs::fallocate(&ballast, rustix::fs::FallocateFlags::empty(), 0, taken)?;
        }
        Ok(())
    }

    /// Releases the space taken by `fill`.
    ///
    /// # Errors
    /// Returns any filesystem error.
    pub(crate) fn clear(&self) -> anyhow::Result<()> {
        match std::fs::remove_file(self.ballast()) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Blocks all writers until [`Disk::go_on`].
    ///
    /// # Errors
    /// Fails if the machine does not permit it.
    pub(crate) fn hang(&mut self) -> anyhow::Result<()> {
        run(Command::new("fsfreeze").arg("-f").arg(&self.at))?;
        self.hangs = true;
        Ok(())
    }

    /// Unblocks the writers.
    ///
    /// # Errors
    /// Fails if the filesystem can't be unfrozen.
    pub(crate) fn go_on(&mut self) -> anyhow::Result<()> {
        if self.hangs {
            run(Command::new("fsfreeze").arg("-u").arg(&self.at))?;
            self.hangs = false;
        }
        Ok(())
    }

    fn frozen(&self) -> PathBuf {
        self.image.with_extension("frozen")
    }

    fn ballast(&self) -> PathBuf {
        self.at.join("ballast")
    }

    fn mount(&mut self) -> anyhow::Result<()> {
        // `commit=30` delays periodic writeback, so that unsynced data is lost. `discard` turns removed data
        // into holes in the image.
        run(Command::new("mount").args(["-o", "loop,discard,commit=30"]).arg(&self.image).arg(&self.at))?;
        self.mounted = true;
        Ok(())
    }

    fn unmount(&mut self) -> anyhow::Result<()> {
        let start = Instant::now();
        while self.mounted {
            match run(Command::new("umount").arg(&self.at)) {
                Ok(()) => self.mounted = false,
                Err(error) if start.elapsed() > UNMOUNTING => return Err(error),
                Err(_) => std::thread::park_timeout(PAUSE),
            }
        }
        Ok(())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // At the end of a run, a disk that stays mounted can only be reported.
        if let Err(error) = self.go_on().and_then(|()| self.unmount()) {
            eprintln!("failed to unmount {}: {error:#}", self.at.display());
        }
    }
}

fn run(command: &mut Command) -> anyhow::Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().with_context(|| program.clone())?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program}: {}", stderr.trim());
    Ok(())
}
