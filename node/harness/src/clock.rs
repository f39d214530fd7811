//! Per-process clocks that can be set or stopped. A small library preloaded before libc adjusts the time by
//! the offsets in a file. It is compiled with `cc`, so these clocks are unavailable without a compiler.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};

/// Source of the library. The file of a process holds two numbers: the seconds by which its wall clock is
/// ahead, and the nanoseconds by which its monotonic clock is behind.
const SOURCE: &str = include_str!("clock.c");
const AHEAD_OFFSET: u64 = 0;
const LOST_OFFSET: u64 = 8;

/// The clocks of a set of processes.
#[derive(Debug, Clone)]
pub struct WallClocks {
    dir: PathBuf,
    library: PathBuf,
}

impl WallClocks {
    /// Builds the library in a subdirectory of `dir`.
    ///
    /// # Errors
    /// Fails if no compiler is available.
    pub fn create(dir: &Path) -> anyhow::Result<Self> {
        let dir = dir.join("clocks");
        std::fs::create_dir_all(&dir)?;
        let (source, library) = (dir.join("clock.c"), dir.join("clock.so"));
        std::fs::write(&source, SOURCE)?;
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-O1", "-o"]).arg(&library).arg(&source).arg("-ldl");
        let made = compiler.output().context("cc")?;
        ensure!(made.status.success(), "cc: {}", String::from_utf8_lossy(&made.stderr).trim());
        Ok(WallClocks { dir, library })
    }

    /// Returns the environment variables that a process needs.
    pub fn environment(&self, process: usize) -> [(String, String); 2] {
        let text = |path: PathBuf| path.display().to_string();
        [
            ("LD_PRELOAD".to_owned(), text(self.library.clone())),
            ("ODGM_TEST_CLOCK".to_owned(), text(self.file(process))),
        ]
    }

    /// Sets the wall clock of a process `ahead` seconds ahead of the true time.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn set(&self, process: usize, ahead: i64) -> std::io::Result<()> {
        self.open(process)?.write_all_at(&ahead.to_le_bytes(), AHEAD_OFFSET)
    }

    /// Subtracts `time` from the monotonic clock of a frozen process, as if its machine had been suspended.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn lose(&self, process: usize, time: Duration) -> std::io::Result<()> {
        let (file, mut lost) = (self.open(process)?, [0; 8]);
        file.read_exact_at(&mut lost, LOST_OFFSET)?;
        let lost =
            i64::from_le_bytes(lost) + i64::try_from(time.as_nanos()).map_err(std::io::Error::other)?;
        file.write_all_at(&lost.to_le_bytes(), LOST_OFFSET)
    }

    fn open(&self, process: usize) -> std::io::Result<File> {
        let file =
            File::options().read(true).write(true).create(true).truncate(false).open(self.file(process))?;
        file.set_len(16)?;
        Ok(file)
    }

    fn file(&self, process: usize) -> PathBuf {
        self.dir.join(format!("{process}"))
    }
}
