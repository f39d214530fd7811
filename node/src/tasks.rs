//! The tasks of a node, which it waits for when it stops.

use odgm_transport::timer::BoxFuture;
use tokio_util::task::TaskTracker;

/// Starts tasks on tokio, and knows when all have ended.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tasks(TaskTracker);

impl Tasks {
    /// Boxes the task, so that tokio's code around it is compiled once and not for each.
    pub(crate) fn spawn(&self, task: impl Future + Send + 'static) {
        let task: BoxFuture<'static, ()> = Box::pin(async move { drop(task.await) });
        self.0.spawn(task);
    }

    /// Completes when all have ended.
    pub(crate) async fn wait(&self) {
        self.0.close();
        self.0.wait().await;
    }
}
