//! A real file system whose disk fails or loses power. Requires permission to mount.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use crate::data_full::SmallDisk;
use crate::skip::skip;

/// An ext4 file system in a sparse image. When there is no space to allocate the image's blocks, its device
/// returns I/O errors.
pub(crate) struct Ext4 {
    image: PathBuf,
    pub(crate) at: PathBuf,
    below: SmallDisk,
    _dir: tempfile::TempDir,
}

fn run(program: &str, arguments: &[&Path]) -> Result<(), String> {
    let output =
        Command::new(program).args(arguments).output().map_err(|error| format!("{program}: {error}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(format!("{program}: {said}")) }
}

/// Writes to `path` until the file system is completely full.
pub(crate) fn fill(path: &Path) {
    let mut file = std::fs::File::create(path).unwrap();
    for piece in [1 << 20, 4096, 512, 1] {
        while file.write_all(&vec![1; piece]).is_ok() {}
    }
}

impl Ext4 {
    /// The journal would abort the file system at the first error.
    pub(crate) fn without_journal() -> Option<Self> {
        Self::create("^has_journal", 64, 32)
    }

    pub(crate) fn with_journal() -> Option<Self> {
        Self::create("has_journal", 160, 480)
    }

    /// Returns `None` if mounting is not possible.
    fn create(features: &str, mebibytes: u64, spare: u64) -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let made = SmallDisk::mount(&dir.path().join("below"), &format!("{}m", spare + mebibytes)).and_then(
            |below| {
                let (image, at) = (below.path().join("image"), dir.path().join("disk"));
                std::fs::File::create(&image).unwrap().set_len(mebibytes << 20).unwrap();
                run("mkfs.ext4", &[Path::new("-qF"), Path::new("-O"), Path::new(features), &image])?;
                std::fs::create_dir(&at).unwrap();
                let disk = Ext4 { image, at, below, _dir: dir };
                disk.mount().map(|()| disk)
            },
        );
        made.map_err(|reason| skip(&reason)).ok()
    }

    fn mount(&self) -> Result<(), String> {
        run("mount", &[Path::new("-o"), Path::new("loop"), &self.image, &self.at])
    }

    /// Makes the disk fail writes to blocks that so far contain only zeroes.
    pub(crate) fn fail(&self) {
        run("sync", &[Path::new("-f"), &self.at]).unwrap();
        run("fallocate", &[Path::new("--dig-holes"), &self.image]).unwrap();
        fill(&self.below.path().join("filler"));
    }

    pub(crate) fn recover(&self) {
        std::fs::remove_file(self.below.path().join("filler")).unwrap();
    }

    /// Discards everything that the kernel has not written to the disk. No file may be open.
    pub(crate) fn lose_power(&self) {
        let read = || std::fs::read(&self.image).unwrap();
        // The kernel may write during a read.
        let image = std::iter::repeat_with(read).find(|image| *image == read()).unwrap();
        // A child that another test is starting may still have inherited files, and keeps the old image.
        run("umount", &[Path::new("-l"), &self.at]).unwrap();
        std::fs::remove_file(&self.image).unwrap();
        std::fs::write(&self.image, image).unwrap();
        self.mount().unwrap();
    }

    /// Remounts the file system, so that only data that reached the disk remains.
    pub(crate) fn forget_memory(&self) {
        // A child that another test is starting holds the inherited files until it executes its program.
        let began = Instant::now();
        while let Err(error) = run("umount", &[&self.at]) {
            assert!(began.elapsed().as_secs() < 30, "{error}");
        }
        self.mount().unwrap();
    }
}

impl Drop for Ext4 {
    fn drop(&mut self) {
        let _ = run("umount", &[&self.at]);
    }
}
