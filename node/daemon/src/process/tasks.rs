//! The tasks that a node waits for when it stops.

use odgm_transport::timer::BoxFuture;
use tokio_util::task::TaskTracker;

/// Spawns tokio tasks and tracks their completion.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tasks(TaskTracker);

impl Tasks {
    /// Boxes the task, so that tokio's generic code is compiled once instead of once per task type.
    pub(crate) fn spawn(&self, task: impl Future + Send + 'static) {
        let task: BoxFuture<'static, ()> = Box::pin(async move { drop(task.await) });
        self.0.spawn(task);
    }

    /// Completes when all tasks have finished.
    pub(crate) async fn wait(&self) {
        self.0.close();
        self.0.wait().await;
    }
}
