//! Runs a mirror or a sync as a series of attempts, each with new sessions and under a lock.

use std::sync::Arc;
use std::time::{Duration, Instant};

use odgm_shard_client::{GridClient, Lock};
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::protocol::Code;
use tokio_util::sync::CancellationToken;

use crate::problem::{At, Error, Problem, Retry, Side};
use crate::status::Status;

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
                Retry::Always | Retry::NewAttempt => true,
                Retry::AfterStart => self.status.has_started(),
                Retry::Never => false,
            };
            if !may_retry || failures == ATTEMPTS {
                return Err(*problem.error);
            }
            self.status.wait_because(problem.error.to_string());
            delay = if started.elapsed() > STABLE { RETRY_DELAYS.0 } else { (delay * 2).min(RETRY_DELAYS.1) };
            let remaining = delay.saturating_sub(started.elapsed()).max(RETRY_DELAYS.0);
            if self.stop.run_until_cancelled(tokio::time::sleep(remaining)).await.is_none() {
                return Ok(());
            }
        }
    }

    /// Takes the lock of a record. Returns `None` if the command is stopped while it waits.
    pub(crate) async fn lock(
        &self,
        (client, side): (&GridClient, Side),
        collection: &CollectionName,
        record: &str,
    ) -> Result<Option<Lock>, Problem> {
        let (name, locks) = (format!("{record}.lock"), client.collection(collection.as_str()).at(side)?);
        let holder = locks.get(&name).await.at(side)?;
        let holder = holder.map(|found| format!(" ({})", String::from_utf8_lossy(&found.value)));
        let held = format!(
            "another {}{} holds the lock {collection}/{name}",
            side.command(),
            holder.as_deref().unwrap_or_default()
        );
        let locked = side.problem(if self.once { Retry::Never } else { Retry::Always }, &held);
        if holder.is_some() {
            self.status.wait_because(locked.error.to_string());
        }
        let pending = locks.lock(&name, self.lock_ttl).holder(format!("{}:{}", host(), std::process::id()));
        // The wait outlasts a holder that died and a waiter that died.
        match pending.wait(self.lock_ttl * 2 + EXPIRY_DELAY).unless(self.stop.cancelled()).await {
            Err(error) if error.code() == Some(Code::Locked) => Err(locked),
            granted => granted.at(side),
        }
    }
}

/// Releases the lock if its cluster replies soon. Otherwise the lock expires.
pub(crate) async fn release(lock: Lock) {
    let _ = tokio::time::timeout(Duration::from_secs(1), lock.release()).await;
}

pub(crate) fn host() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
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
