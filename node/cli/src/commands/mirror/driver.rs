//! Runs a mirror or a sync as a series of attempts, each with new sessions and under a lock.

use std::sync::Arc;
use std::time::{Duration, Instant};

use odgm_shard_client::{GridClient, Lock};
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::protocol::Code;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::problem::{At, Problem, Retry, Side};
use super::report::Report;
use super::status::Status;
use crate::commands::arguments::Common;
use crate::commands::session::{Connected, interrupted};
use crate::output::{Failure, Format};

/// The shortest and the longest time between the starts of two attempts.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(10));
/// An attempt that lasted this long resets the delay.
const STABLE: Duration = Duration::from_secs(30);
/// Number of attempts with `--once`.
const ATTEMPTS: u32 = 10;
/// Time after a signal for storing the position and releasing the lock.
const GRACE: Duration = Duration::from_secs(3);
/// Added to the wait for the lock, because an expiry may be late.
const EXPIRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Driver {
    pub(super) status: Arc<Status>,
    pub(super) stop: CancellationToken,
    pub(super) once: bool,
    pub(super) interval: Duration,
    pub(super) lock_ttl: Duration,
}

impl Driver {
    /// Like [`Driver::persist`], but shows the status, and stops at a signal.
    pub(super) async fn run_command(
        &self,
        format: Format,
        attempt: impl AsyncFn() -> Result<(), Problem>,
    ) -> Result<(), Failure> {
        let signalled = self.stop.clone();
        let _signals = AbortOnDropHandle::new(tokio::spawn(async move {
            interrupted().await;
            signalled.cancel();
        }));
        let report = Report::start(self.status.clone(), format, self.once, self.interval);
        let done = tokio::select! {
            done = Box::pin(self.persist(attempt)) => done,
            () = async { self.stop.cancelled().await; tokio::time::sleep(GRACE).await } => Ok(()),
        };
        report.finish().await;
        done?;
        if self.once && self.stop.is_cancelled() {
            Err(Failure::Refused("interrupted".into()))
        } else {
            Ok(())
        }
    }

    /// Makes attempts until one completes or meets a problem that waiting cannot solve.
    pub(super) async fn persist(
        &self,
        attempt: impl AsyncFn() -> Result<(), Problem>,
    ) -> Result<(), Failure> {
        let (mut delay, mut failures) = (RETRY_DELAYS.0, 0);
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
                return Err(*problem.failure);
            }
            self.status.wait_because(problem.failure.to_string());
            delay = if started.elapsed() > STABLE { RETRY_DELAYS.0 } else { (delay * 2).min(RETRY_DELAYS.1) };
            let remaining = delay.saturating_sub(started.elapsed()).max(RETRY_DELAYS.0);
            if self.stop.run_until_cancelled(tokio::time::sleep(remaining)).await.is_none() {
                return Ok(());
            }
        }
    }

    /// Takes the lock of a record. Returns `None` if the command is stopped while it waits.
    pub(super) async fn lock(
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
            self.status.wait_because(locked.failure.to_string());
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
pub(super) async fn release(lock: Lock) {
    let _ = tokio::time::timeout(Duration::from_secs(1), lock.release()).await;
}

pub(super) fn host() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

pub(super) async fn with_sessions<T>(
    source: (&Common, Side),
    target: (&Common, Side),
    work: impl AsyncFnOnce(&GridClient, &GridClient) -> Result<T, Problem>,
) -> Result<T, Problem> {
    let (source, target) = tokio::join!(connect(source), connect(target));
    let (sessions, mirrored) = match (source, target) {
        (Ok(source), Ok(target)) => {
            let mirrored = Box::pin(work(&source.client, &target.client)).await;
            (vec![source, target], mirrored)
        }
        (Ok(open), Err(problem)) | (Err(problem), Ok(open)) => (vec![open], Err(problem)),
        (Err(source), Err(target)) => {
            (Vec::new(), Err(if source.retry == Retry::Always { target } else { source }))
        }
    };
    futures_util::future::join_all(sessions.into_iter().map(Connected::close)).await;
    mirrored
}

pub(super) async fn connect((common, side): (&Common, Side)) -> Result<Connected, Problem> {
    // In text format, opening prints its own progress, which would be repeated for every attempt.
    let quiet = Common { output: Format::Json, ..common.clone() };
    Box::pin(Connected::open(&quiet)).await.map_err(|failure| side.not_connected(failure))
}
