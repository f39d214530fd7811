//! The watchers that accompany a workload. Each has a connection of its own.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::ensure;
use futures_util::{StreamExt, TryStreamExt};
use tokio::task::JoinSet;

use crate::system::{Client, EVERYTHING};
use crate::workload::Workload;

/// The number of watchers that connect at once.
const CONNECTING: usize = 8;
/// Time for subscriptions, or their ends, to reach all nodes.
const PROPAGATION: Duration = Duration::from_secs(3);

pub(crate) struct Watchers {
    tasks: JoinSet<()>,
    events: Arc<AtomicU64>,
    of_everything: usize,
}

impl Watchers {
    pub(crate) async fn start(kind: &str, endpoints: &[String], workload: Workload) -> anyhow::Result<Self> {
        let idle = (0..workload.idle).map(|number| format!("robot-{number}"));
        let objects = std::iter::repeat_n(EVERYTHING.to_owned(), workload.watchers).chain(idle);
        let connect = async |(object, endpoint): (String, &String)| {
            let mut client = Client::connect(kind, std::slice::from_ref(endpoint)).await?.remove(0);
            anyhow::Ok((client.watch(&object).await?, client))
        };
        let watches = futures_util::stream::iter(objects.zip(endpoints.iter().cycle())).map(connect);
        let mut watches = std::pin::pin!(watches.buffer_unordered(CONNECTING));
        let mut watchers =
            Watchers { tasks: JoinSet::new(), events: Arc::default(), of_everything: workload.watchers };
        while let Some((mut watch, client)) = watches.try_next().await? {
            let events = watchers.events.clone();
            watchers.tasks.spawn(async move {
                while watch.next().await.is_some() {
                    events.fetch_add(1, Ordering::Relaxed);
                }
                drop(client);
            });
        }
        if !watchers.tasks.is_empty() {
            tokio::time::sleep(PROPAGATION).await;
        }
        Ok(watchers)
    }

    /// Returns how many events each watcher of everything has received since the last call, if there is any such watcher.
    pub(crate) fn take_mean_events(&self) -> Option<f64> {
        let events = self.events.swap(0, Ordering::Relaxed);
        (self.of_everything > 0).then(|| events as f64 / self.of_everything as f64)
    }

    /// Fails if a watch has ended by itself, which would have lightened the load.
    pub(crate) async fn stop(mut self) -> anyhow::Result<()> {
        ensure!(self.tasks.try_join_next().is_none(), "a watch has ended");
        if !self.tasks.is_empty() {
            self.tasks.shutdown().await;
            tokio::time::sleep(PROPAGATION).await;
        }
        Ok(())
    }
}
