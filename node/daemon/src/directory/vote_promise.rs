//! The longest time for which this node may have promised a leader not to grant a vote.
//!
//! Followers make this promise for the upper bound of `raft.election`, and leaders rely on it to serve reads.
//! A node that restarts with a lower setting must still honor it. A higher setting is therefore persisted
//! before it is used, and a lower one only after the earlier promises have expired.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use odgm_storage::disk::Disk;

use super::identity::replace_file;

const FILE: &str = "vote-promise";
/// The value assumed if the file is missing. It is part of the format and does not track the default setting.
const WITHOUT_FILE: Duration = Duration::from_millis(600);
/// The highest `raft.election` that a node accepts.
const LONGEST: Duration = Duration::from_secs(60);

/// The promises of one data directory.
#[derive(Debug)]
pub(crate) struct VotePromise {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    earlier: Duration,
    present: Duration,
}

impl VotePromise {
    /// Reads the promise of earlier processes, and records `election_max` if it is longer. Blocks on disk
    /// I/O.
    ///
    /// # Errors
    /// Fails if the file cannot be read or written.
    pub(crate) fn open(disk: &Arc<dyn Disk>, dir: &Path, election_max: Duration) -> anyhow::Result<Self> {
        let path = dir.join(FILE);
        let earlier = match std::fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => WITHOUT_FILE,
            read => parse(&read.with_context(|| format!("reading {}", path.display()))?).unwrap_or_else(|| {
                tracing::warn!(file = %path.display(), delay = ?LONGEST, "file is damaged; delaying all votes");
                LONGEST
            }),
        };
        let promise = VotePromise { disk: disk.clone(), dir: dir.to_owned(), earlier, present: election_max };
        if election_max > earlier {
            promise.save().with_context(|| format!("writing {}", path.display()))?;
        }
        Ok(promise)
    }

    /// Returns the longest promise that an earlier process may have made.
    pub(crate) fn earlier(&self) -> Duration {
        self.earlier
    }

    /// Records a lower setting once the earlier promises have expired, so that the next start does not wait for them.
    pub(crate) async fn lower_when_expired(self) {
        if self.present >= self.earlier {
            return;
        }
        tokio::time::sleep(self.earlier * 11 / 10).await;
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || self.save()).await {
            tracing::warn!(%error, "failed to record the lower election timeout");
        }
    }

    fn save(&self) -> odgm_storage::Result<()> {
        replace_file(&self.disk, &self.dir, FILE, format!("{}\n", self.present.as_millis()).as_bytes())
    }
}

fn parse(file: &[u8]) -> Option<Duration> {
    let milliseconds = std::str::from_utf8(file).ok()?.trim().parse().ok()?;
    Some(Duration::from_millis(milliseconds)).filter(|promise| *promise <= LONGEST)
}

#[cfg(test)]
mod tests {
    use odgm_storage::disk::RealDisk;

    use super::*;

    fn start(dir: &Path, election_max: u64) -> VotePromise {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        VotePromise::open(&disk, dir, Duration::from_millis(election_max)).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_longer_promise_outlasts_restarts_until_it_has_expired() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(start(dir.path(), 3_000).earlier(), WITHOUT_FILE);
        assert_eq!(start(dir.path(), 300).earlier(), Duration::from_secs(3));
        let again = start(dir.path(), 300);
        assert_eq!(again.earlier(), Duration::from_secs(3));
        let started = tokio::time::Instant::now();
        again.lower_when_expired().await;
        assert!(started.elapsed() > Duration::from_secs(3));
        assert_eq!(start(dir.path(), 300).earlier(), Duration::from_millis(300));
    }

    #[test]
    fn corrupt_file_implies_the_longest_promise() {
        let dir = tempfile::tempdir().unwrap();
        for damaged in ["", "3x00", "99999999999999999"] {
            std::fs::write(dir.path().join(FILE), damaged).unwrap();
            assert_eq!(start(dir.path(), 600).earlier(), LONGEST);
        }
    }
}
