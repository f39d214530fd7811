//! The operations that a node uses to compare a replica with its peers, and to rebuild it if it differs.

use std::sync::Arc;

use odgm_transport::timer::BoxFuture;
use openraft::ServerState;
use openraft_rt::WatchReceiver;

use super::pins::{MARKER, Pin};
use super::quarantine::AppendsPaused;
use crate::replication::ShardState;
use crate::replication::raft::heartbeats::group::renew_write_lease;
use crate::replication::raft::shard::RaftShard;
use crate::replication::raft::types::position;
use crate::replication::raft::writes::refusal;
use crate::runtime::Runtime;
use crate::state::Position;
use crate::{Error, Result};

impl<R: Runtime> RaftShard<R> {
    /// Pins the current view and the views at subsequent markers. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the applied position cannot be read.
    pub fn pin(&self) -> Result<Arc<Pin>> {
        self.state.pins.pin(&*self.state.snapshots.data())
    }

    /// Commits a marker and returns its position. Only valid on the leader.
    ///
    /// # Errors
    /// Same as [`ShardState::write`].
    pub fn write_marker(&self) -> BoxFuture<'static, Result<Position>> {
        if self.router.refuses_commands() {
            return Box::pin(async { Err(Error::Busy("the disk of this node is full")) });
        }
        let liveness = self.liveness.clone();
        let (raft, barrier, deadline) = (self.raft.clone(), self.read_barrier(), self.options.deadline);
        Box::pin(async move {
            barrier.await?;
            renew_write_lease(&raft, &liveness).await;
            match R::timeout(deadline, raft.client_write(MARKER.clone())).await {
                Ok(Ok(written)) => Ok(position(&written.log_id)),
                Ok(Err(openraft::errors::RaftError::APIError(error))) => Err(refusal(error)),
                Ok(Err(fatal)) => Err(Error::Unavailable(fatal.to_string())),
                Err(_) => Err(Error::Timeout(deadline)),
            }
        })
    }

    /// Stops this replica from serving until a snapshot replaces its data. Durable on return; blocks on disk
    /// I/O.
    ///
    /// # Errors
    /// Fails if the data layer rejects the write. The quarantine then lasts until the replica restarts.
    pub fn quarantine(&self) -> Result<()> {
        let stored = self.state.quarantine.begin(&*self.state.snapshots.data());
        self.liveness.changed.notify_one();
        stored
    }

    /// Returns whether this replica is quarantined.
    pub fn is_quarantined(&self) -> bool {
        self.state.quarantine.is_active()
    }

    /// Makes a quarantined replica refuse appends, so that it falls behind and accepts a snapshot. The group must be
    /// able to commit without it.
    pub fn pause_appends(&self) -> AppendsPaused {
        self.state.quarantine.pause_appends()
    }

    /// Returns whether this replica is the Raft leader, which the status of a quarantined replica does not
    /// show.
    pub fn is_leader(&self) -> bool {
        self.raft.metrics().borrow_watched().state == ServerState::Leader
    }
}
