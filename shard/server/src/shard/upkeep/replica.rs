//! The upkeep's access to its replica: reading the state and proposing commands.

use std::sync::Arc;
use std::time::Duration;

use crate::replication::{LogTime, ShardState};
use crate::runtime::Runtime;
use crate::state::{Command, ObjectView, Operation, Upkeep};
use crate::{Error, Result};

/// Timeout after which an upkeep command is retried.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// The replica being maintained.
#[derive(Clone)]
pub(super) struct Replica(pub(super) Arc<dyn ShardState>);

impl Replica {
    pub(super) fn log_time(&self) -> LogTime {
        self.0.log_time()
    }

    pub(super) async fn read<R: Runtime, T: Send + 'static>(
        &self,
        read: impl FnOnce(&ObjectView) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let state = self.0.clone();
        R::blocking(move || read(&state.view())).await
    }

    pub(super) async fn propose<R: Runtime>(&self, upkeep: Upkeep) -> Result<()> {
        self.write::<R>(Operation::Upkeep(upkeep)).await
    }

    pub(super) async fn write<R: Runtime>(&self, operation: Operation) -> Result<()> {
        let command = Command { rid: None, operation };
        match R::timeout(COMMAND_TIMEOUT, self.0.write(command)).await {
            Ok(outcome) => outcome.map(drop),
            Err(_) => Err(Error::Timeout(COMMAND_TIMEOUT)),
        }
    }
}
