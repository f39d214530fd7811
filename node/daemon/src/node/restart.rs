//! What a node passes on to the one that replaces it in the same process.

use std::time::Duration;

use odgm_storage::composite::CompositeStorage;
use odgm_storage::disk::RealDisk;
use odgm_storage::unpoisoned::Unpoisoned;
use tokio::time::{Instant, sleep};

use super::Node;
use crate::config::Configuration;

/// How long the last requests and connections of a stopped node may hold its directory and its ports.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The settings with which a node has run.
#[derive(Debug)]
pub struct Restart(Configuration);

impl Node {
    /// Keeps the settings in effect, including reloaded users, roles and collections. The configuration file is no
    /// substitute: it may be half written, or hold an edit that the node has rejected.
    pub fn prepare_restart(&self) -> Restart {
        let mut config = self.accepted.lock().unpoisoned().clone();
        if let Some(access) = &*self.port.access().borrow() {
            config.set_access_section(access.options().clone());
        }
        Restart(config)
    }
}

impl Restart {
    /// Returns the settings for [`Node::start_with`], once the stopped node has released its directory and its ports.
    ///
    /// # Errors
    /// Fails if the directory is still in use after a minute. The process must then exit.
    pub async fn configuration(self) -> anyhow::Result<Configuration> {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        loop {
            let config = self.0.clone();
            let examine = move || {
                (CompositeStorage::is_in_use(&RealDisk, &config.node.data_dir), config.unusable_ports())
            };
            let (is_open, ports) = tokio::task::spawn_blocking(examine).await?;
            // zenoh may be configured to wait for a port. Otherwise, the start reports it.
            if (!is_open && ports.is_empty()) || Instant::now() >= deadline {
                anyhow::ensure!(
                    !is_open,
                    "the stopped node has not closed {}",
                    self.0.node.data_dir.display()
                );
                return Ok(self.0);
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}
