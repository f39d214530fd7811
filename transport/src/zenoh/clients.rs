//! Monitors client connections: logs when the session limit is reached, and then frees a slot for a missing
//! node.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use tokio::runtime::Handle;
use zenoh_protocol::core::WhatAmI;

use super::workarounds::links::{self, TransportGuard};
use crate::{Error, Result};

/// Interval between checks of the client connections.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The connection limits of a session.
#[derive(Debug, Clone, Copy)]
pub(super) struct ConnectionLimits {
    /// Maximum number of concurrent connections; zenoh refuses further ones.
    pub(super) sessions: usize,
    /// Number of nodes that this node is configured to connect to.
    pub(super) nodes: usize,
}

/// Monitors the clients of a session until it is dropped.
pub(super) struct ClientWatch {
    _ends: Sender<Infallible>,
}

impl ClientWatch {
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub(super) fn start(links: Arc<TransportGuard>, limits: ConnectionLimits, name: &str) -> Result<Self> {
        let (ends, ended) = channel::<Infallible>();
        let mut monitor = ClientMonitor { links, limits, runtime: Handle::current(), full: false };
        let watch = move || {
            while ended.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                monitor.check();
            }
        };
        std::thread::Builder::new()
            .name(format!("{name}-clients"))
            .spawn(watch)
            .map_err(|error| Error::Session(format!("failed to spawn the client monitor thread: {error}")))?;
        Ok(ClientWatch { _ends: ends })
    }
}

struct ClientMonitor {
    links: Arc<TransportGuard>,
    limits: ConnectionLimits,
    runtime: Handle,
    /// Whether reaching the limit has been logged.
    full: bool,
}

impl ClientMonitor {
    fn check(&mut self) {
        let (mut client, mut taken, mut nodes) = (None, 0, 0);
        for (id, transport) in self.links.transports() {
            let Ok(peer) = transport.get_peer() else { continue };
            taken += 1;
            match peer.whatami {
                WhatAmI::Client => client = Some((id, transport)),
                _ => nodes += 1,
            }
        }
        let ConnectionLimits { sessions, nodes: wanted } = self.limits;
        if taken < sessions {
            self.full &= taken >= sessions * 9 / 10;
            return;
        }
        if !std::mem::replace(&mut self.full, true) {
            tracing::warn!(sessions, "session limit reached; rejecting new clients");
        }
        if let Some((client, transport)) = client.filter(|_| nodes < wanted) {
            tracing::warn!(%client, "closing a client connection to free a session for a missing node");
            // An error means that the connection is already closed.
            self.runtime.spawn(async move { links::end(&transport).await });
        }
    }
}
