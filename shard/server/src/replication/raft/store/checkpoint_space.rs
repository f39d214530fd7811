//! The disk space held by a replica's checkpoint. Its hard links retain tables that compaction has replaced.

use std::time::Duration;

use odgm_transport::timer::BoxFuture;
use openraft_rt::Instant;

use crate::replication::raft::RaftShard;
use crate::runtime::Runtime;
use crate::{Error, Result};

/// How often and how many times a renewal is checked for its end.
const RENEWAL_POLL: (Duration, usize) = (Duration::from_millis(10), 500);

impl<R: Runtime> RaftShard<R> {
    /// Removes the older snapshots that nobody reads, regardless of the retention policy. Also replaces the current one if
    /// that frees `checkpoint_bytes`, or if the log has `log_bytes`.
    ///
    /// # Errors
    /// Same as [`RaftShard::snapshot`].
    pub async fn free_space(&self, checkpoint_bytes: u64, log_bytes: u64) -> Result<()> {
        let sweep = || {
            let (snapshots, now) = (self.state.snapshots.clone(), self.started.elapsed());
            R::blocking(move || snapshots.sweep_soon(now).map(|()| snapshots.replaced_bytes()))
        };
        let (replaced, before) = (sweep().await?, self.state.snapshots.current());
        // Its follower needs the log from there on, and keeps the files anyway.
        if before.as_ref().is_some_and(|it| self.state.snapshots.is_being_sent(it.id)) {
            return Ok(());
        }
        if self.log.statistics().payload_bytes >= log_bytes {
            self.snapshot().await?;
        }
        if replaced >= checkpoint_bytes && self.state.snapshots.current() == before {
            self.raft.trigger().snapshot().await.map_err(|fatal| Error::Unavailable(fatal.to_string()))?;
            for _ in 0..RENEWAL_POLL.1 {
                if self.state.snapshots.current() != before {
                    break;
                }
                R::sleep(RENEWAL_POLL.0).await;
            }
        }
        if self.state.snapshots.current() != before {
            sweep().await?;
        }
        Ok(())
    }

    /// Reads all of the current snapshot, and fails if any of it is damaged.
    pub(crate) fn verify_snapshot(&self) -> BoxFuture<'static, Result<()>> {
        let snapshots = self.state.snapshots.clone();
        let first = snapshots.current().is_none().then(|| self.snapshot());
        Box::pin(async move {
            if let Some(first) = first {
                first.await?;
            }
            Ok(R::blocking(move || snapshots.verify()).await?)
        })
    }

    /// Returns the size of the data if it is sent as the files of a checkpoint, and otherwise 0.
    pub(crate) fn streamed_bytes(&self) -> u64 {
        self.state
            .snapshots
            .data_bytes()
            .filter(|bytes| *bytes >= super::snapshot::MIN_STREAMED_BYTES)
            .unwrap_or(0)
    }

    /// Takes snapshots sooner while the data is small. This suits data that is never overwritten, of which the log
    /// would be another copy.
    pub fn keep_log_short(&self) {
        self.state.snapshots.data_bytes().into_iter().for_each(|bytes| self.state.growth.fit_to(bytes));
    }

    /// Returns the size of the current snapshot's checkpoint, including tables shared with the live data; 0
    /// if there is none.
    pub fn checkpoint_bytes(&self) -> BoxFuture<'static, u64> {
        let snapshots = self.state.snapshots.clone();
        Box::pin(async move { R::blocking(move || snapshots.checkpoint_bytes()).await })
    }

    /// Replaces the current snapshot, even if nothing was applied since, and purges the log that it covers.
    /// The old checkpoint is removed a few seconds later. Unlike [`RaftShard::give_back`], this keeps the
    /// retained snapshot files.
    ///
    /// # Errors
    /// Same as [`RaftShard::snapshot`].
    pub fn renew_snapshot(&self) -> BoxFuture<'static, Result<()>> {
        let (raft, snapshots, taken) = (self.raft.clone(), self.state.snapshots.clone(), self.snapshot());
        Box::pin(async move {
            let before = snapshots.current();
            taken.await?;
            if before.is_some() && snapshots.current() == before {
                raft.trigger().snapshot().await.map_err(|fatal| Error::Unavailable(fatal.to_string()))?;
            }
            Ok(())
        })
    }
}
