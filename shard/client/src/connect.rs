//! Connects to endpoints that are given as text.

use std::time::{Duration, Instant};

use odgm_transport::login::Login;
use odgm_transport::options::SessionOptions;

use super::{ClientError, ClientOptions, GridClient, Result};

/// Timeout of one attempt to connect, and the default wait.
const CONNECT_ATTEMPT: Duration = Duration::from_secs(5);

impl GridClient {
    /// Connects to a node, for example `localhost:7447`. With several endpoints, separated by commas, the client
    /// uses the first that responds and moves to another when that node cannot serve it. A busy client also
    /// connects to all of them, and sends reads and commands straight to the serving node. Call
    /// [`GridClient::close`] before the program exits.
    ///
    /// ```no_run
    /// use odgm::GridClient;
    ///
    /// # async fn example() -> odgm::Result<()> {
    /// let grid = GridClient::connect("a:7447,b:7447,c:7447").await?;
    /// grid.collection("default")?.put("greeting", "hello").await?;
    /// grid.close().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if no endpoint responds within 5 s.
    pub async fn connect(endpoints: &str) -> Result<Self> {
        GridClient::connect_as(endpoints, &Login::default()).await
    }

    /// Connects with credentials, for nodes that use access control or TLS.
    ///
    /// ```no_run
    /// use odgm::{GridClient, Login};
    ///
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let password = std::fs::read_to_string("alice.password")?;
    /// let login = Login {
    ///     user: Some(("alice".to_owned(), password.trim().to_owned())),
    ///     authorities: Some("ca.pem".into()),
    ///     ..Login::default()
    /// };
    /// let grid = GridClient::connect_as("tls/odgm.example:7447", &login).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if no endpoint responds within 5 s, or immediately if a certificate or the login is
    /// rejected.
    pub async fn connect_as(endpoints: &str, login: &Login) -> Result<Self> {
        GridClient::connect_within(endpoints, login, CONNECT_ATTEMPT).await
    }

    /// Like [`GridClient::connect_as`], but waits up to `wait` for a node that is still starting.
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// use odgm::{GridClient, Login};
    ///
    /// # async fn example() -> odgm::Result<()> {
    /// let grid = GridClient::connect_within("localhost:7447", &Login::default(), Duration::MAX).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if no endpoint responds in time, or immediately if a certificate or the login is rejected.
    pub async fn connect_within(endpoints: &str, login: &Login, wait: Duration) -> Result<Self> {
        let complete = |endpoint: &str| {
            odgm_transport::endpoint::complete(endpoint.trim())
                .map_err(|allowed| ClientError::Invalid(format!("invalid endpoint {endpoint:?}: {allowed}")))
        };
        let endpoints: Vec<String> = endpoints.split(',').map(complete).collect::<Result<_>>()?;
        let mut session = SessionOptions::client(endpoints).login(login);
        let started = Instant::now();
        loop {
            let left = wait.saturating_sub(started.elapsed());
            session.connect_timeout = Some(left.clamp(Duration::from_secs(1), CONNECT_ATTEMPT));
            match GridClient::open(&session, ClientOptions::default()).await {
                Err(error @ odgm_transport::Error::Session(_)) if started.elapsed() < wait => {
                    tracing::warn!(%error, "waiting for a node");
                    tokio::time::sleep(Duration::from_millis(250)).await;
                }
                opened => return Ok(opened?),
            }
        }
    }
}
