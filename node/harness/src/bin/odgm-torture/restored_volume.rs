//! The restored volume fault: a node starts on an earlier copy of its data directory.
//!
//! All nodes run for some seconds after the copy, so each of the others can detect the restore, and no acknowledged write
//! may be lost.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use rand::RngExt;

use crate::fault::Kind;
use crate::nemesis::Nemesis;

/// Minimum age of the copy when it is restored, in milliseconds.
const AGE: std::ops::Range<u64> = 4_000..10_000;
/// How long only two nodes receive the writes.
const WITHOUT_BYSTANDER: std::ops::Range<u64> = 3_000..6_000;
/// How long the restored node is alone with the node that lacks these writes.
const WITHOUT_WRITER: std::ops::Range<u64> = 5_000..10_000;

impl Nemesis {
    /// Copies the directory of a frozen or stopped node, and later starts the node on the copy. In half of
    /// the cases, the only other node that has the latest writes is down at that time.
    pub(crate) async fn restore_volume(&mut self, node: usize) {
        self.await_recovery(Kind::RestoredVolume).await;
        let (data, copy) = (self.grid.data(node), self.grid.dir().join("volume-copy"));
        if self.random.random_bool(0.5) {
            self.grid.freeze(node);
        } else if let Some(end) = self.grid.terminate(node).await {
            self.shared.record.violated(format!("odgm-{node} exited with {end} on SIGTERM"));
        }
        if let Err(error) = tokio::task::block_in_place(|| replace(&copy, &data)) {
            return self.note(format!("failed to copy a volume: {error:#}"));
        }
        self.await_recovery(Kind::RestoredVolume).await;
        self.pass(AGE).await;

        let count = self.grid.count();
        let bystander = (node + self.random.random_range(1..count)) % count;
        if self.random.random_bool(0.5) {
            self.grid.kill(bystander);
            self.pass(WITHOUT_BYSTANDER).await;
            self.grid.kill_all();
        }
        self.grid.kill(node);
        if let Err(error) = tokio::task::block_in_place(|| replace(&data, &copy)) {
            self.shared.record.violated(format!("failed to restore the volume of odgm-{node}: {error:#}"));
        }
        // The next copy replaces any leftovers.
        let _ = std::fs::remove_dir_all(&copy);
        self.grid.restart(node);
        self.grid.restart(bystander);
        self.pass(WITHOUT_WRITER).await;
        // Until it has recovered, the node counts as a lost disk, and no other disk may be lost.
        self.await_recovery(Kind::RestoredVolume).await;
    }
}

/// Replaces a directory by a copy of another one, durably. Hard links and holes are kept.
fn replace(target: &Path, source: &Path) -> anyhow::Result<()> {
    if target.exists() {
        std::fs::remove_dir_all(target)?;
    }
    let copied = Command::new("cp").arg("-a").arg(source).arg(target).output()?;
    ensure!(copied.status.success(), "cp: {}", String::from_utf8_lossy(&copied.stderr));
    ensure!(Command::new("sync").arg("-f").arg(target).status()?.success(), "sync failed");
    Ok(())
}
