//! What a node passes on to the one that replaces it in the same process.

use std::time::Duration;

use odgm_storage::composite::CompositeStorage;
use odgm_storage::disk::RealDisk;
use odgm_transport::relay::ServerTls;
use odgm_transport::secrets::Secrets;
use tokio::time::{Instant, sleep};

use crate::clients::access::Access;
use crate::config::Configuration;

/// How long the last requests and connections of a stopped node may hold its directory and its ports.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The settings with which a node has run.
#[derive(Debug)]
pub struct Restart {
    pub(super) config: Configuration,
    pub(super) inherited: Inherited,
}

/// What a first start reads from the files that the configuration names.
#[derive(Debug)]
pub(super) struct Inherited {
    pub(super) secrets: Secrets,
    pub(super) access: Option<Access>,
    pub(super) tls: ServerTls,
}

impl Restart {
    /// Returns the configuration of the next node.
    pub fn configuration(&self) -> &Configuration {
        &self.config
    }

    /// Waits until the stopped node has released its directory and its ports.
    ///
    /// # Errors
    /// Fails if the directory is still in use after a minute. The process must then exit.
    pub async fn released(&self) -> anyhow::Result<()> {
        let (deadline, mut is_logged) = (Instant::now() + RELEASE_TIMEOUT, false);
        loop {
            let mut config = self.config.clone();
            // The next node keeps trying these, and the stopped one may not have opened them either.
            config.fixed_roles.listeners.clear();
            let examine = move || {
                (CompositeStorage::is_in_use(&RealDisk, &config.node.data_dir), config.unusable_ports())
            };
            let (is_open, ports) = tokio::task::spawn_blocking(examine).await?;
            // zenoh may be configured to wait for a port. Otherwise, the start reports it.
            if (!is_open && ports.is_empty()) || Instant::now() >= deadline {
                anyhow::ensure!(
                    !is_open,
                    "the stopped node has not closed {}",
                    self.config.node.data_dir.display()
                );
                return Ok(());
            }
            if !std::mem::replace(&mut is_logged, true) {
                tracing::info!(is_open, ?ports, "waiting for the stopped node to close its files and ports");
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}
