//! A replica as seen by its object shard, with every read barrier reported to the [`Oracle`].

use std::sync::Arc;

use odgm_shard_server::Result;
use odgm_shard_server::replication::raft::RaftShard;
use odgm_shard_server::replication::{Capabilities, LogTime, Replay, ShardState, ShardStatus};
use odgm_shard_server::state::{Command, ObjectView, Outcome};
use odgm_transport::timer::BoxFuture;
use tokio::sync::watch;

use super::facts::{Seen, Spot};
use super::oracle::Oracle;
use super::runtime::SimulatedRuntime;

pub(crate) type Shard = RaftShard<SimulatedRuntime>;

/// A replica observed by the oracle.
#[derive(Debug, Clone)]
pub(crate) struct WatchedState {
    pub(crate) at: Spot,
    pub(crate) shard: Arc<Shard>,
    pub(crate) oracle: Arc<Oracle>,
}

impl ShardState for WatchedState {
    fn write(&self, command: Command) -> BoxFuture<'static, Result<Outcome>> {
        self.shard.write(command)
    }

    fn read_barrier(&self) -> BoxFuture<'static, Result<()>> {
        let committed = self.oracle.with_facts(|facts| facts.committed_upto(self.at.group));
        let (this, barrier) = (self.clone(), self.shard.read_barrier());
        Box::pin(async move {
            barrier.await?;
            let applied = this.shard.applied().map(|position| position.index);
            this.oracle.see(this.at, Seen::BarrierPassed { committed, applied });
            Ok(())
        })
    }

    fn replay(&self) -> Option<Replay> {
        self.shard.replay()
    }

    fn capabilities(&self) -> Capabilities {
        self.shard.capabilities()
    }

    fn view(&self) -> ObjectView {
        self.shard.view()
    }

    fn is_withdrawn(&self) -> bool {
        self.shard.is_withdrawn()
    }

    fn log_time(&self) -> LogTime {
        self.shard.log_time()
    }

    fn allow_formats(&self, formats: u32) {
        self.shard.allow_formats(formats);
    }

    fn status(&self) -> watch::Receiver<ShardStatus> {
        self.shard.status()
    }

    fn close(&self) -> BoxFuture<'static, ()> {
        self.shard.close()
    }
}
