//! Disk faults: power loss, flipped bytes, full disks.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use odgm_shard_protocol::protocol::Code;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::disk::Disk;
use crate::fault::Kind;
use crate::nemesis::{Nemesis, RECOVERY};

/// How long a node with damaged files is watched, in milliseconds.
const WATCHED: std::ops::Range<u64> = 4_000..15_000;
/// How long a disk stays full.
const FULL: std::ops::Range<u64> = 3_000..10_000;
/// How long a disk hangs.
const HANGING: std::ops::Range<u64> = 5_000..20_000;
/// Number of 1 MiB values that is enough to fill every disk.
const MOST_VALUES: u32 = 1_000;
/// Number of consecutive rejections after which the disks are considered full.
const REFUSALS: u32 = 5;
/// Minimum size of a large file.
const LARGE: u64 = 4 << 10;
/// Number of offsets to try when searching for a written byte.
const TRIES: u32 = 500;
/// Interval for polling a node.
const PAUSE: Duration = Duration::from_millis(100);

impl Nemesis {
    /// Freezes a node, copies its disk image, kills the node, and restarts it on the copy.
    pub(crate) async fn cut_power(&mut self, node: usize) {
        self.grid.freeze(node);
        let taken = tokio::task::block_in_place(|| self.grid.disk(node)?.freeze());
        self.grid.kill(node);
        let lost = taken.and_then(|()| tokio::task::block_in_place(|| self.grid.disk(node)?.lose_power()));
        if let Err(error) = lost {
            self.note(format!("failed to simulate power loss: {error:#}"));
        }
        self.pass(0..2_000).await;
    }

    /// Fills a node's disk and then frees the space. A node that can't write its data may exit.
    pub(crate) async fn fill_disk(&mut self, node: usize) {
        let left = if self.random.random_bool(0.5) { 0 } else { self.random.random_range(0..1 << 20) };
        if let Err(error) = self.grid.disk(node).and_then(|disk| disk.fill(left)) {
            self.note(format!("failed to fill the disk: {error:#}"));
        }
        self.pass(FULL).await;
        if let Err(error) = self.grid.disk(node).and_then(|disk| disk.clear()) {
            self.note(format!("failed to free disk space: {error:#}"));
        }
        self.pass(0..3_000).await;
        for (node, end) in self.grid.ended() {
            self.note(format!("odgm-{node} exited on a full disk: {end}"));
        }
    }

    /// Writes to a dedicated collection until a disk is full, while the other load continues, and then
    /// deletes it key by key, which must free space. No node may exit.
    pub(crate) async fn fill_disks_by_data(&mut self) {
        let (mut count, mut refused) = (0, 0);
        while count < MOST_VALUES && refused < REFUSALS {
            match self.grid.put_filler(count).await {
                Ok(()) => (count, refused) = (count + 1, 0),
                Err(Some(Code::ReadOnly)) => refused += 1,
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
            if !self.grid.ended().is_empty() {
                return;
            }
        }
        self.note(format!("the disks were full: {}", refused >= REFUSALS));
        self.pass(1_000..5_000).await;
        let start = Instant::now();
        for number in 0..count {
            while let Err(code) = self.grid.delete_filler(number).await {
                if start.elapsed() > RECOVERY {
                    let late = format!("delete rejected on full disks: {code:?}");
                    return self.shared.record.violated(late);
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// Makes a node's disk unresponsive for a while, as can happen with a network disk. The node must not
    /// exit.
    pub(crate) async fn hang_disk(&mut self, node: usize) {
        if let Err(error) = self.grid.disk(node).and_then(Disk::hang) {
            self.note(format!("failed to freeze the disk: {error:#}"));
        }
        self.pass(HANGING).await;
        if let Err(error) = self.grid.disk(node).and_then(Disk::go_on) {
            self.shared.record.violated(format!("failed to unfreeze the disk of odgm-{node}: {error:#}"));
        }
    }

    /// Kills a node and flips bytes in its files. The node must then reject the damaged data, or not use it.
    /// Finally an empty node replaces it, so that two nodes are never damaged at once.
    pub(crate) async fn flip_bytes(&mut self, node: usize) {
        // The fault is survivable only if a single replica is damaged and all others have what it
        // acknowledged.
        self.await_recovery(Kind::FlippedBytes).await;
        self.grid.kill(node);
        let data = self.grid.data(node);
        let flipped = match flip(&data, &mut self.random) {
            Ok(flipped) => flipped,
            Err(error) => return self.note(format!("failed to flip bytes: {error}")),
        };
        eprintln!("         flipped bytes in {}", flipped.display());
        self.grid.restart(node);
        self.watch_damaged(node, "unrepaired").await;
        self.grid.kill(node);
        if self.random.random_bool(0.5) {
            let (code, said) = tokio::task::block_in_place(|| self.grid.doctor(node));
            self.note(format!("doctor --repair: exit code {code:?}"));
            if !matches!(code, Some(0 | 1)) {
                self.shared
                    .record
                    .violated(format!("odgm doctor exited with {code:?} for {}: {said}", flipped.display()));
            }
            self.grid.restart(node);
            // The doctor has marked all damage, so a node that is ready has repaired it.
            if self.watch_damaged(node, "after doctor").await {
                return;
            }
            self.grid.kill(node);
        }
        self.replace(node).await;
    }

    /// Watches a damaged node, which may serve or refuse but must not panic. Returns whether it is ready.
    async fn watch_damaged(&mut self, node: usize, how: &str) -> bool {
        let (start, time) = (Instant::now(), self.random.random_range(WATCHED));
        while start.elapsed() < Duration::from_millis(time) {
            if let Some((_, end)) = self.grid.ended().into_iter().find(|(ended, _)| *ended == node) {
                self.note(format!("a node with flipped bytes, {how}: {end}"));
                if end.code().is_none_or(|code| code == 101) || self.grid.log(node).contains("panicked") {
                    let log = self.grid.log(node);
                    self.shared.record.violated(format!("odgm-{node} with flipped bytes: {end}\n{log}"));
                }
                return false;
            }
            tokio::time::sleep(PAUSE).await;
        }
        let ready = !self.grid.unready().contains(&node);
        let how = if ready { format!("{how}: serves") } else { format!("{how}: partly unavailable") };
        self.note(format!("a node with flipped bytes, {how}"));
        ready
    }

    /// Replaces a stopped node with an empty one.
    pub(crate) async fn replace(&mut self, node: usize) {
        self.grid.kill(node);
        if let Err(error) = self.grid.empty(node) {
            return self.shared.record.violated(format!("failed to delete the data of odgm-{node}: {error}"));
        }
        self.grid.restart(node);
        let start = Instant::now();
        loop {
            // Retry until the cluster has seen the empty node. A request without a reply may still have
            // succeeded.
            let told = self.grid.replace(node).await;
            if told.is_ok() || !self.grid.unready().contains(&node) {
                return;
            }
            if start.elapsed() > RECOVERY {
                let refused = format!("failed to replace odgm-{node}: {told:?}: {}", self.grid.reasons());
                return self.shared.record.violated(refused);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    pub(crate) fn note(&mut self, note: String) {
        eprintln!("         {note}");
        *self.notes.entry(note).or_default() += 1;
    }
}

/// Flips bytes in one file under a directory and returns its path.
fn flip(dir: &Path, random: &mut StdRng) -> std::io::Result<PathBuf> {
    let mut files = Vec::new();
    collect(dir, &mut files)?;
    // Sort by name, so that the same seed picks the same file from the same set.
    files.sort_unstable();
    if files.is_empty() {
        return Err(std::io::Error::other("no non-empty file found"));
    }
    // Most files are small pointers and markers. Half of the time, pick one of the large files, which hold
    // the data.
    let large: Vec<_> = files.iter().filter(|(_, bytes)| *bytes >= LARGE).cloned().collect();
    if !large.is_empty() && random.random_bool(0.5) {
        files = large;
    }
    let (path, bytes) = files.swap_remove(random.random_range(0..files.len()));
    let file = OpenOptions::new().read(true).write(true).open(&path)?;
    for _ in 0..random.random_range(1..8) {
        let (mut at, mut byte) = (0, [0]);
        // Unwritten parts of a segment are zeros. Prefer a byte that was written.
        for _ in 0..TRIES {
            at = random.random_range(0..bytes);
            file.read_exact_at(&mut byte, at)?;
            if byte != [0] {
                break;
            }
        }
        byte[0] ^= 1 << random.random_range(0..8);
        file.write_all_at(&byte, at)?;
    }
    file.sync_all()?;
    Ok(path)
}

fn collect(dir: &Path, files: &mut Vec<(PathBuf, u64)>) -> std::io::Result<()> {
    for entry in dir.read_dir()? {
        let entry = entry?;
        let about = entry.metadata()?;
        if about.is_dir() {
            collect(&entry.path(), files)?;
        } else if about.len() > 0 {
            files.push((entry.path(), about.len()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn the_same_seed_flips_the_same_bytes_of_one_file() {
        let damaged = || {
            let dir = tempfile::tempdir().unwrap();
            std::fs::create_dir(dir.path().join("inner")).unwrap();
            std::fs::write(dir.path().join("empty"), "").unwrap();
            std::fs::write(dir.path().join("inner/a"), [0; 100]).unwrap();
            std::fs::write(dir.path().join("b"), [0; 100]).unwrap();
            let path = flip(dir.path(), &mut StdRng::seed_from_u64(3)).unwrap();
            let name = path.strip_prefix(dir.path()).unwrap().to_owned();
            (name, std::fs::read(path).unwrap())
        };
        let (name, bytes) = damaged();
        assert!(bytes.len() == 100 && bytes.iter().any(|byte| *byte != 0), "{bytes:?}");
        assert_eq!(damaged(), (name, bytes));
    }
}
