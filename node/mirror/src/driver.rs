//! Runs a mirror or a sync as a series of attempts, each with new sessions and under a lock.

use std::sync::Arc;
use std::time::{Duration, Instant};

use odgm_shard_client::{GridClient, Lock};
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::protocol::Code;
use tokio_util::sync::CancellationToken;

use crate::board;
use crate::presence::{self, Presence};
use crate::problem::{At, Error, Problem, Retry, Side};
use crate::status::Status;
use crate::subset::Subset;

/// The shortest and the longest time between the starts of two attempts.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(10));
/// An attempt that lasted this long resets the delay.
const STABLE: Duration = Duration::from_secs(30);
/// Number of attempts with `--once`.
const ATTEMPTS: u32 = 10;
/// Added to the wait for the lock, because an expiry may be late.
const EXPIRY_DELAY: Duration = Duration::from_secs(2);

/// The schedule and the status of one mirror or sync.
#[derive(Debug, Default)]
pub struct Driver {
    /// Updated by the attempts.
    pub status: Arc<Status>,
    /// Cancel it to make the attempt store its position, release its lock and return.
    pub stop: CancellationToken,
    /// Whether to end when all changes from before the start are copied.
    pub once: bool,
    /// The time between checks for missed changes.
    pub interval: Duration,
    /// How long the lock outlives a process that is killed.
    pub lock_ttl: Duration,
    /// The time between renewals of the lock, unless it is the usual one.
    pub lock_renewal: Option<Duration>,
    /// The name of the node inside which it runs, where nobody sees it fail.
    pub node: Option<String>,
    /// Its standing with the local nodes.
    pub presence: Presence,
}

impl Driver {
    /// Makes attempts until one completes or meets a problem that waiting cannot solve.
    ///
    /// # Errors
    /// Returns that problem, or the last one if too many attempts fail with `once`.
    pub async fn persist(&self, attempt: impl AsyncFn() -> Result<(), Problem>) -> Result<(), Error> {
        let mut delay = RETRY_DELAYS.0;
        let mut failures = 0;
        loop {
            let started = Instant::now();
            let Err(problem) = Box::pin(attempt()).await else { return Ok(()) };
            failures += u32::from(self.once);
            let may_retry = match problem.retry {
                Retry::Always | Retry::AfterLock | Retry::NewAttempt => true,
                Retry::AfterStart => self.status.has_started(),
                Retry::Never => false,
            };
            if !may_retry || failures == ATTEMPTS {
                return Err(*problem.error);
            }
            self.status.wait_for(&problem);
            delay = if started.elapsed() > STABLE { RETRY_DELAYS.0 } else { (delay * 2).min(RETRY_DELAYS.1) };
            let remaining = delay.saturating_sub(started.elapsed()).max(RETRY_DELAYS.0);
            if self.stop.run_until_cancelled(tokio::time::sleep(remaining)).await.is_none() {
                return Ok(());
            }
        }
    }

    /// Takes the lock of a record. Returns `None` if the command is stopped while it waits.
    ///
    /// `is_own` says that the record was last used from this node's directory. A lock that names this node was then left by
    /// a power cut or an outage, because only one process can use the directory.
    pub(crate) async fn lock(
        &self,
        (client, side): (&GridClient, Side),
        (collection, record): (&CollectionName, &str),
        is_own: bool,
    ) -> Result<Option<Lock>, Problem> {
        let (name, locks) = (format!("{record}.lock"), client.collection(collection.as_str()).at(side)?);
        let held = locks.get(&name).await.at(side)?;
        let holder = held.as_ref().map(|found| String::from_utf8_lossy(&found.value).into_owned());
        let node = self.node.as_ref().map(|node| format!(", node {node}")).unwrap_or_default();
        let renewal = self.lock_renewal.unwrap_or(self.lock_ttl / 3);
        let request =
            || locks.lock(&name, self.lock_ttl).holder(presence::holder() + &node).renew_every(renewal);
        if let Some(held) =
            held.filter(|held| is_own && !node.is_empty() && held.value.ends_with(node.as_bytes()))
            && let Some(lock) = request().inherit(held.created_revision, held.incarnation).await.at(side)?
        {
            return Ok(Some(lock));
        }
        let locked = self.locked(side, holder.as_deref(), &format!("{collection}/{name}"));
        if holder.is_some() {
            self.status.wait_for(&locked);
        }
        match request().wait(self.lock_wait()).unless(self.stop.cancelled()).await {
            Err(error) if error.code() == Some(Code::Locked) => Err(locked),
            granted => granted.at(side),
        }
    }

    /// Like [`Driver::lock`] for a sync, which also waits for one that is idle and has released the lock.
    pub(crate) async fn become_active(
        &self,
        local: &GridClient,
        records: &CollectionName,
        subset: &Subset,
    ) -> Result<Option<Lock>, Problem> {
        let here = (local, Side::Local);
        let began = Instant::now();
        while !self.stop.is_cancelled() {
            if let Some(rival) = self.post(here, subset).await {
                let locked =
                    self.locked(Side::Local, Some(&rival), &format!("{records}/{}.lock", subset.id()));
                if began.elapsed() > self.lock_wait() {
                    return Err(locked);
                }
                self.status.wait_for(&locked);
                tokio::time::sleep(RETRY_DELAYS.0).await;
            } else if let Some(lock) = self.lock(here, (records, &subset.id()), true).await? {
                if self.post(here, subset).await.is_none() {
                    self.presence.set_active(true);
                    self.post(here, subset).await;
                    return Ok(Some(lock));
                }
                release(lock).await;
            }
        }
        Ok(None)
    }

    pub(crate) async fn become_passive(&self, local: &GridClient, subset: &Subset) {
        self.presence.set_active(false);
        if self.presence.is_heard() {
            let ttl = if self.once || self.stop.is_cancelled() { Duration::ZERO } else { self.notice_ttl() };
            self.presence.post((local, Side::Local), subset, &self.status, ttl).await;
        }
    }

    /// Posts notices until the driver is stopped. Never returns.
    pub(crate) async fn attend(&self, local: (&GridClient, Side), subset: &Subset) {
        while !self.stop.is_cancelled() {
            self.post(local, subset).await;
            tokio::time::sleep(board::INTERVAL / 10).await;
            tokio::select! {
                () = odgm_transport::uptime::pause(board::INTERVAL) => {}
                () = self.status.has_advanced.notified() => {}
            }
        }
        std::future::pending().await
    }

    async fn post(&self, local: (&GridClient, Side), subset: &Subset) -> Option<String> {
        self.presence.post(local, subset, &self.status, self.notice_ttl()).await
    }

    fn notice_ttl(&self) -> Duration {
        self.lock_ttl.max(board::INTERVAL * 2)
    }

    /// The wait outlasts a holder that died and a waiter that died.
    fn lock_wait(&self) -> Duration {
        self.lock_ttl * 2 + EXPIRY_DELAY
    }

    fn locked(&self, side: Side, holder: Option<&str>, lock: &str) -> Problem {
        let holder = holder.map(|holder| format!(" ({holder})")).unwrap_or_default();
        let message = format!("another {}{holder} holds the lock {lock}", side.command());
        side.problem(if self.once { Retry::Never } else { Retry::AfterLock }, &message)
    }
}

/// Releases the lock if its cluster replies soon. Otherwise the lock expires.
pub(crate) async fn release(lock: Lock) {
    let _ = tokio::time::timeout(Duration::from_secs(1), lock.release()).await;
}

/// Runs `work` if both sessions could be opened, and closes them.
///
/// # Errors
/// Returns the problem of `work`, or of a session. One that waiting cannot solve comes first.
pub async fn with_sessions<T>(
    sessions: (Result<GridClient, Problem>, Result<GridClient, Problem>),
    work: impl AsyncFnOnce(&GridClient, &GridClient) -> Result<T, Problem>,
) -> Result<T, Problem> {
    match sessions {
        (Ok(first), Ok(second)) => {
            let done = work(&first, &second).await;
            tokio::join!(close(first), close(second));
            done
        }
        (Ok(open), Err(problem)) | (Err(problem), Ok(open)) => {
            close(open).await;
            Err(problem)
        }
        (Err(first), Err(second)) => Err(if first.retry == Retry::Always { second } else { first }),
    }
}

/// Closes the session of a client. After a second, that continues in the background.
pub async fn close(client: GridClient) {
    let closing = tokio::task::spawn_blocking(move || client.session().close());
    let _ = tokio::time::timeout(Duration::from_secs(1), closing).await;
}
