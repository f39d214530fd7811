//! A client that connects on first use. Only its own failover moves it to another node.

use std::time::Duration;

use odgm_shard_client::{ClientOptions, GridClient};
use odgm_transport::login::Login;
use odgm_transport::options::SessionOptions;

/// Deadline for one request.
const ROUND: Duration = Duration::from_secs(6);
/// Timeout of one attempt. Shorter than the deadline, so that the client stops waiting for a frozen node.
const ATTEMPT: Duration = Duration::from_secs(2);
/// How long a node may take to accept a session.
const OPENING: Duration = Duration::from_secs(3);
/// How long a session may take to close.
const CLOSING: Duration = Duration::from_secs(1);
/// Delay after a failure to open a session.
const PAUSE: Duration = Duration::from_millis(200);

/// A client that connects again after it was closed.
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
            let client = ClientOptions { deadline: ROUND, attempt: ATTEMPT, ..ClientOptions::default() };
            match tokio::time::timeout(OPENING * 2, GridClient::open(&options, client)).await {
                Ok(Ok(client)) => self.client = Some(client),
                _ => tokio::time::sleep(PAUSE).await,
            }
        }
        self.client.as_ref()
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
