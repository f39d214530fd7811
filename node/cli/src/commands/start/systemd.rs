//! Tells systemd that the node is ready, and that it is alive.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use odgm_node_daemon::node::{Node, Probe};
use odgm_storage::unpoisoned::Unpoisoned;
use sd_notify::NotifyState;

/// How long `systemctl start` waits for a node that has opened its data. The first node of a cluster is not ready until
/// the others are started.
const READY_TIMEOUT: Duration = Duration::from_secs(20);

/// The node that the watchdog examines. There is none while the data is opened or closed, which can take long.
#[derive(Default, Clone)]
pub(super) struct Watchdog(Arc<Mutex<Option<Probe>>>);

impl Watchdog {
    pub(super) fn start() -> Self {
        let watchdog = Watchdog::default();
        if let Some(timeout) = sd_notify::watchdog_enabled() {
            let watched = watchdog.clone();
            tokio::spawn(async move {
                loop {
                    // This takes the locks of all components, so a deadlock stops the notifications.
                    drop(watched.0.lock().unpoisoned().as_ref().map(Probe::checks));
                    notify(&[NotifyState::Watchdog]);
                    tokio::time::sleep(timeout / 4).await;
                }
            });
        }
        watchdog
    }

    pub(super) fn watch(&self, node: Option<&Node>) {
        *self.0.lock().unpoisoned() = node.map(Node::probe);
    }
}

pub(super) async fn report_readiness(node: &Node) {
    if tokio::time::timeout(READY_TIMEOUT, node.ready()).await.is_err() {
        let reasons = node.readiness().err().unwrap_or_default().join("; ").replace('\n', " ");
        notify(&[NotifyState::Ready, NotifyState::Status(&format!("not ready: {reasons}"))]);
    }
    if node.ready().await.is_ok() {
        notify(&[NotifyState::Ready, NotifyState::Status("started")]);
    }
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "failed to notify systemd");
    }
}
