//! Clients that connect and do nothing.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use odgm_transport::Session;
use odgm_transport::login::Login;
use odgm_transport::options::SessionOptions;
use odgm_transport::zenoh::ZenohSession;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Number of clients.
pub(crate) const CLIENTS: usize = 2_000;
/// Number of clients that connect or disconnect concurrently.
const TOGETHER: usize = 32;
/// Connection timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// The sessions of the idle clients.
pub(crate) struct IdleClients(Vec<Arc<ZenohSession>>);

impl IdleClients {
    /// Connects clients to the nodes in turn.
    pub(crate) async fn connect(endpoints: &[String], login: &Login) -> Self {
        // Each client also needs a file descriptor in this process.
        let files = getrlimit(Resource::Nofile);
        let raised = setrlimit(Resource::Nofile, Rlimit { current: files.maximum, maximum: files.maximum });
        if let Err(error) = raised {
            eprintln!("failed to raise the open file limit from {:?}: {error}", files.current);
        }
        let open = |client: usize| {
            let connect = vec![endpoints[client % endpoints.len()].clone()];
            let options = SessionOptions {
                connect_timeout: Some(CONNECT_TIMEOUT),
                ..SessionOptions::client(connect).login(login)
            };
            async move { ZenohSession::open(&options, "idle").await.ok() }
        };
        let opened = futures_util::stream::iter((0..CLIENTS).map(open)).buffer_unordered(TOGETHER);
        IdleClients(opened.filter_map(std::future::ready).collect().await)
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// Closes all sessions.
    pub(crate) async fn leave(self) {
        let close = |session: Arc<ZenohSession>| async move {
            // A session that fails to close gracefully is closed on drop.
            let _ = tokio::task::spawn_blocking(move || session.close()).await;
        };
        futures_util::stream::iter(self.0).map(close).buffer_unordered(TOGETHER).collect::<()>().await;
    }
}
