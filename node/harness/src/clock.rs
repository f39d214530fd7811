//! Clocks of processes that can be set or stopped, each by itself: a small library in front of libc's corrects the time by
//! what a file says. It is compiled with `cc`; where there is none there are no such clocks.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};

/// The file of a process has two numbers: by how many seconds its wall clock is ahead, and by how many nanoseconds its
/// monotonic clock is behind.
const SOURCE: &str = include_str!("clock.c");
const AHEAD_OFFSET: u64 = 0;
const LOST_OFFSET: u64 = 8;

/// The clocks of some processes.
#[derive(Debug, Clone)]
pub struct WallClocks {
    dir: PathBuf,
    library: PathBuf,
}

impl WallClocks {
    /// Makes the library, in a directory of its own within `dir`.
    ///
    /// # Errors
    /// Where there is no compiler.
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

    /// What the environment of a process needs.
    pub fn environment(&self, process: usize) -> [(String, String); 2] {
        let text = |path: PathBuf| path.display().to_string();
        [
            ("LD_PRELOAD".to_owned(), text(self.library.clone())),
            ("ODGM_TEST_CLOCK".to_owned(), text(self.file(process))),
        ]
    }

    /// Sets the clock of a process: how many seconds it is ahead of the true time.
    ///
    /// # Errors
    /// When the file can't be written.
    pub fn set(&self, process: usize, ahead: i64) -> std::io::Result<()> {
        self.open(process)?.write_all_at(&ahead.to_le_bytes(), AHEAD_OFFSET)
    }

    /// Has the monotonic clock of a frozen process not count this time, as if its machine had been suspended.
    ///
    /// # Errors
    /// When the file can't be written.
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
