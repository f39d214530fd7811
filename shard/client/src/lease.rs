//! What locks and claims have in common: a holder, renewals in a task, and an end that outlasts an outage.
//!
//! A node starts the time to live after it receives a request. The client counts from when it sent the
//! request, and gives up a tenth earlier, so it never believes that it holds something that has expired.
//! All times are those of [`uptime`], so that a suspend of the machine counts.

use std::future::Future;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use odgm_shard_protocol::protocol::Code;
use odgm_transport::session::Priority;
use odgm_transport::uptime;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::{ClientError, GridClient, Result, wire};

/// Delay after a request that failed.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long [`GridClient::close`] waits. It outlasts an election and a move.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a caller waits for an end that can also continue in the background.
pub(super) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The default name of holders and workers: `HOST:PID`.
pub(super) static THIS_PROCESS: LazyLock<Bytes> =
    LazyLock::new(|| format!("{}:{}", odgm_transport::platform::host_name(), std::process::id()).into());

/// Returns for how long after its request a lease is certainly held.
pub(super) fn validity(ttl: Duration) -> Duration {
    ttl - ttl / 10
}

/// How a lease ends. All of these release a lock.
#[derive(Debug, Clone)]
pub(super) enum Ending {
    Release,
    Finish,
    Fail(Bytes),
}

/// The task that renews and ends a lock or a claim. Dropping this, or closing the client, releases it.
#[derive(Debug)]
pub(super) struct Lease {
    ending: Option<oneshot::Sender<Ending>>,
    task: JoinHandle<Result<()>>,
}

impl Lease {
    /// Runs `renewals` until the lease ends. Each call of `end` gets the same request id.
    pub(super) fn start(
        client: &GridClient,
        ttl: Duration,
        renewals: BoxFuture<'static, ()>,
        end: impl Fn(Ending, String) -> BoxFuture<'static, Result<()>> + Send + 'static,
    ) -> Self {
        let (ending, requested) = oneshot::channel();
        let closing = client.closing.clone();
        let task = client.cleanups.spawn(async move {
            let renewing = async {
                renewals.await;
                std::future::pending().await
            };
            let requested = tokio::select! {
                biased;
                requested = requested => requested.ok(),
                () = closing.cancelled() => None,
                never = renewing => never,
            };
            let is_requested = requested.is_some();
            let (ending, rid) = (requested.unwrap_or(Ending::Release), wire::generated_rid());
            let ended = until_decided(ttl, move || end(ending.clone(), rid.clone())).await;
            if is_requested { ended } else { Err(closed()) }
        });
        Lease { ending: Some(ending), task }
    }

    /// Waits for the outcome. The request continues if this future is dropped.
    pub(super) async fn end(mut self, ending: Ending) -> Result<()> {
        self.request(ending);
        (&mut self.task).await.unwrap_or_else(|_| Err(closed()))
    }

    fn request(&mut self, ending: Ending) {
        // The task may have ended the lease because the client is closing.
        drop(self.ending.take().map(|sender| sender.send(ending)));
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.request(Ending::Fail(Bytes::from_static(b"the worker panicked")));
        }
    }
}

/// Repeats a request until a node decides, or what it ends has expired. The request must be conditional, so that a
/// repeat is harmless after its id is forgotten.
pub(super) async fn until_decided<F>(ttl: Duration, request: impl Fn() -> F) -> Result<()>
where
    F: Future<Output = Result<()>>,
{
    let expiry = uptime::now().saturating_add(ttl);
    let mut unknown = None;
    loop {
        let sending = Box::pin(request());
        let Err(error) = sending.await else { return Ok(()) };
        if !error.is_temporary() || matches!(error.code(), Some(Code::Quota | Code::ReadOnly | Code::Locked))
        {
            return Err(error);
        }
        if uptime::now() >= expiry {
            return Err(unknown.unwrap_or(error));
        }
        if matches!(error, ClientError::Unknown { .. }) {
            unknown = Some(error);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

pub(super) fn closed() -> ClientError {
    odgm_transport::Error::Session("the client is closed".into()).into()
}

impl GridClient {
    /// Releases the locks and claims of this client and its clones, ends the waits for them, and closes the session.
    /// No attempt is counted. During an outage, this gives up after 5 s, and the rest expires.
    ///
    /// # Errors
    /// Fails if zenoh cannot close the session.
    pub async fn close(&self) -> Result<()> {
        self.closing.cancel();
        self.cleanups.close();
        if tokio::time::timeout(CLOSE_TIMEOUT, self.cleanups.wait()).await.is_err() {
            tracing::warn!(count = self.cleanups.len(), "failed to release locks or claims; they expire");
        }
        let session = self.session.clone();
        Ok(tokio::task::spawn_blocking(move || session.close()).await.map_err(|_| closed())??)
    }

    /// Returns a client for the renewals of a lock or claim.
    pub(super) fn for_renewals(&self, ttl: Duration) -> GridClient {
        // A request to a stalled node must leave time for another.
        let attempt = self.options.attempt.min(ttl / 4);
        let mut client = self.with_timeouts(attempt, attempt);
        // A renewal must not wait behind large values, which the probes of the failover overtake too.
        client.priority = Priority::InteractiveHigh;
        client
    }

    /// Runs a cleanup that [`GridClient::close`] waits for. Without a runtime, what it would end expires.
    pub(super) fn in_background(&self, cleanup: impl Future<Output = ()> + Send + 'static) {
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            self.cleanups.spawn_on(cleanup, &runtime);
        }
    }
}
