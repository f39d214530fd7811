//! What a node passes on to the one that replaces it in the same process.

use std::time::Duration;

use odgm_storage::composite::CompositeStorage;
use odgm_storage::disk::RealDisk;
use odgm_storage::unpoisoned::Unpoisoned;
use tokio::time::{sleep, timeout};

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
    /// It waits for at most a minute; the start then reports what is still in use.
    pub async fn configuration(self) -> Configuration {
        let released = async {
            loop {
                let config = self.0.clone();
                let is_held = move || {
                    CompositeStorage::is_in_use(&RealDisk, &config.node.data_dir)
                        || !config.unusable_ports().is_empty()
                };
                if !tokio::task::spawn_blocking(is_held).await.unwrap_or(false) {
                    return;
                }
                sleep(CHECK_INTERVAL).await;
            }
        };
        let _ = timeout(RELEASE_TIMEOUT, released).await;
        self.0
    }
}
