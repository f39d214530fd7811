//! The connection of a client: a session with the first node that responds, which fails over to another node
//! if that one stops responding.

use std::time::Duration;

use odgm_shard_client::{ClientOptions, GridClient};
use odgm_transport::login::Login;
use odgm_transport::options::SessionOptions;
use odgm_transport::zenoh::ZenohSession;

/// Deadline for one request on one session.
const ROUND: Duration = Duration::from_secs(6);
/// Timeout of one attempt. Shorter than the deadline, so that the client stops waiting for a frozen node.
const ATTEMPT: Duration = Duration::from_secs(2);
/// How long a node may take to accept a session.
const OPENING: Duration = Duration::from_secs(3);
/// How long a session may take to close.
const CLOSING: Duration = Duration::from_secs(1);
/// Delay after a failure to open a session.
const PAUSE: Duration = Duration::from_millis(200);

/// A session that can be reopened with another node.
#[derive(Debug)]
pub struct Connection {
    endpoints: Vec<String>,
    login: Login,
    client: Option<GridClient>,
}

impl Connection {
    /// Creates a connection to these nodes that tries node `first` first.
    pub fn new(endpoints: &[String], login: &Login, first: usize) -> Self {
        let mut endpoints = endpoints.to_vec();
        let count = endpoints.len();
        endpoints.rotate_left(first % count);
        Connection { endpoints, login: login.clone(), client: None }
    }

    /// Returns the client, or `None` if no node accepted the session.
    pub async fn client(&mut self) -> Option<&GridClient> {
        if self.client.is_none() {
            let options = SessionOptions {
                connect_timeout: Some(OPENING),
                ..SessionOptions::client(self.endpoints.clone()).login(&self.login)
            };
            let opened = tokio::time::timeout(OPENING * 2, ZenohSession::open(&options, "torture")).await;
            let Ok(Ok(session)) = opened else {
                self.endpoints.rotate_left(1);
                tokio::time::sleep(PAUSE).await;
                return None;
            };
            let options = ClientOptions { deadline: ROUND, attempt: ATTEMPT, ..ClientOptions::default() };
            self.client = Some(GridClient::new(session, options));
        }
        self.client.as_ref()
    }

    /// Closes an unresponsive session. The next session goes to the next node.
    pub async fn reopen(&mut self) {
        self.endpoints.rotate_left(1);
        self.close().await;
    }

    /// Closes the session, with a short timeout.
    pub async fn close(&mut self) {
        if let Some(client) = self.client.take() {
            let session = client.session().clone();
            let closing = tokio::task::spawn_blocking(move || session.close());
            // A session that has not closed by then ends with the process.
            let _ = tokio::time::timeout(CLOSING, closing).await;
        }
    }
}
