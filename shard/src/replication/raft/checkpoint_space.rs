//! The disk space that the checkpoint of a replica holds. Its hard links keep tables that a compaction has replaced.

use odgm_transport::timer::BoxFuture;

use super::RaftShard;
use crate::runtime::Runtime;
use crate::{Error, Result};

impl<R: Runtime> RaftShard<R> {
    /// Bytes of the checkpoint of the current snapshot, including the tables that it shares with the data; 0 without one.
    pub fn checkpoint_bytes(&self) -> BoxFuture<'static, u64> {
        let snapshots = self.state.snapshots.clone();
        Box::pin(async move { R::blocking(move || snapshots.checkpoint_bytes()).await })
    }

    /// Replaces the current snapshot, also when nothing was applied since, and purges the log behind it. The checkpoint of
    /// the old one is removed some seconds later. Unlike [`RaftShard::give_back`], this keeps the retained snapshot files.
    ///
    /// # Errors
    /// As [`RaftShard::snapshot`].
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
