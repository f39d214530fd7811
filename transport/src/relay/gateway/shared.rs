//! What the ports and the dialed connections of a gateway have in common.

use std::io;
use std::sync::{Arc, RwLock};
use std::time::{Duration, SystemTime};

use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::options::SessionOptions;
use crate::relay::backend::Backend;
use crate::relay::failures::Failures;
use crate::relay::pending::Pending;
use crate::relay::protection::{self, Party, Protection};
use crate::relay::stream::{self, Stream};
use crate::relay::{certificate, tls};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// How long the connections of a detached session may last.
const CLOSING_TIME: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) options: RwLock<SessionOptions>,
    /// `None` without an encrypted listener.
    pub(super) tls: RwLock<Option<Configs>>,
    pub(super) closes_on_expiry: bool,
    pub(super) protection: Option<Arc<Protection>>,
    pub(super) backend: watch::Sender<Option<Arc<Backend>>>,
    pub(super) pending: Arc<Pending>,
    pub(super) failures: Failures,
    pub(super) connections: TaskTracker,
    pub(super) listeners: TaskTracker,
    pub(super) closing: CancellationToken,
    pub(super) closed: CancellationToken,
}

#[derive(Debug, Clone)]
pub(super) struct Configs {
    pub(super) tcp: Arc<rustls::ServerConfig>,
    pub(super) quic: Arc<quinn::ServerConfig>,
}

impl Configs {
    pub(super) fn of(options: &SessionOptions) -> Result<Configs> {
        let tcp = tls::server(options)?;
        let quic = stream::quic_server(tcp.clone()).map_err(|error| Error::Credentials(error.to_string()))?;
        Ok(Configs { tcp: Arc::new(tcp), quic: Arc::new(quic) })
    }
}

impl Shared {
    pub(super) fn configs(&self) -> io::Result<Configs> {
        self.tls.read().unpoisoned().clone().ok_or_else(|| io::Error::other("no certificate is configured"))
    }

    /// Waits until a session is attached.
    pub(super) async fn backend(&self) -> io::Result<Arc<Backend>> {
        let mut backends = self.backend.subscribe();
        let backend = backends.wait_for(Option::is_some).await.ok().and_then(|backend| backend.clone());
        Ok(backend.ok_or(io::ErrorKind::NotConnected)?)
    }

    /// Serves an open connection. `expiry` is that of the remote certificates.
    pub(super) async fn copy(
        &self,
        backend: &Backend,
        party: Option<Party>,
        remote: Stream,
        local: UnixStream,
        expiry: Option<SystemTime>,
    ) {
        tokio::select! {
            () = protection::serve((self.protection.as_deref(), party.as_ref()), &*backend.is_node, remote, local) => {}
            () = certificate::expired(expiry.filter(|_| self.closes_on_expiry)) => {}
            () = self.outlived(backend) => {}
        }
    }

    /// Completes when a detached session has had the time to close its connections. zenoh can keep one open that
    /// was being established meanwhile.
    async fn outlived(&self, backend: &Backend) {
        let is_detached = |now: &Option<Arc<Backend>>| {
            now.as_ref().is_none_or(|now| !Arc::ptr_eq(&now.socket, &backend.socket))
        };
        drop(self.backend.subscribe().wait_for(is_detached).await);
        tokio::time::sleep(CLOSING_TIME).await;
    }
}
