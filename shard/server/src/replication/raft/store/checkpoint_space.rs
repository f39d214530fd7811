//! The disk space held by a replica's checkpoint. Its hard links retain tables that compaction has replaced.

use odgm_transport::timer::BoxFuture;

use crate::replication::raft::RaftShard;
use crate::runtime::Runtime;
use crate::{Error, Result};

impl<R: Runtime> RaftShard<R> {
    /// Takes snapshots sooner while the data is small, and again after merges. This suits data that is never
    /// overwritten, of which the log and an old checkpoint would each be another copy.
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
