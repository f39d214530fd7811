//! Acquires a lock in turn.

mod held;

use std::future::{Future, IntoFuture};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

pub use self::held::Lock;
use odgm_shard_protocol::object::{ObjectId, ObjectKey};
use odgm_shard_protocol::protocol::parameters::{duration_text, millis};
use odgm_shard_protocol::protocol::{Body, Code};
use odgm_transport::uptime;

use self::held::{Grant, Target};
use super::collection::invalid;
use super::lease::{CLEANUP_TIMEOUT, RETRY_DELAY, THIS_PROCESS, closed, until_decided};
use super::write::Request;
use super::{ClientError, Collection, Result, wire};

/// Bounds of the time that one request waits in the queue. A caller that dies keeps its place that much longer.
const WAITS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(5));
/// Number of consecutive grants that arrive too late to be used, before the time to live is reported as too short.
const MAX_LATE_GRANTS: u32 = 5;
/// Maximum time to live of a lock. It keeps the arithmetic on times in range.
const MAX_TTL: Duration = Duration::from_secs(365 * 86_400);

impl Collection<'_> {
    /// Acquires a lock when awaited. Callers get it in the order of their requests. It is renewed in the
    /// background until it is released; if this program dies, it expires after `ttl`.
    ///
    /// A lock can be lost, for example when the network fails. Stop the work when [`Lock::lost`] completes,
    /// and pass the [fencing token](Lock::token) to the resource that the lock protects:
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// # async fn dock(_: u64) {}
    /// # async fn example(locks: odgm::Collection<'_>) -> odgm::Result<()> {
    /// let lock = locks.lock("dock1", Duration::from_secs(10)).holder("robot7").await?;
    /// tokio::select! {
    ///     () = dock(lock.token()) => {}
    ///     () = lock.lost() => println!("another robot may have the dock"),
    /// }
    /// lock.release().await
    /// # }
    /// ```
    pub fn lock(&self, name: &str, ttl: Duration) -> PendingLock {
        let target = match ObjectId::parse(name).map_err(invalid) {
            Ok(_) if ttl.is_zero() || ttl > MAX_TTL => {
                Err(ClientError::Invalid("the ttl of a lock must be from 1ms to 365d".to_owned()))
            }
            parsed => parsed.map(|object| Target {
                client: self.client.clone(),
                collection: self.name.clone(),
                key: ObjectKey { object, entry: None },
                ttl,
                renewal: ttl / 3,
            }),
        };
        PendingLock { target, holder: THIS_PROCESS.clone(), wait: None }
    }
}

/// A request for a lock, which is sent when it is awaited. Dropping the future gives up the place in the queue.
#[derive(Debug)]
#[must_use = "a lock is not requested unless awaited"]
pub struct PendingLock {
    target: Result<Target>,
    holder: Bytes,
    wait: Option<Duration>,
}

impl PendingLock {
    /// Sets the value of the lock while this caller holds it, by default `HOST:PID`. At most 4 KiB.
    pub fn holder(self, holder: impl Into<Bytes>) -> Self {
        PendingLock { holder: holder.into(), ..self }
    }

    /// Fails with `LOCKED` if the lock is not granted within `wait`. By default there is no limit.
    pub fn wait(self, wait: Duration) -> Self {
        PendingLock { wait: Some(wait), ..self }
    }

    /// Sets the time between renewals, by default a third of the time to live, and at most two thirds. A longer one
    /// saves traffic, but the lock then survives only a shorter outage.
    pub fn renew_every(self, interval: Duration) -> Self {
        let renewing = |target: Target| Target {
            renewal: interval.max(target.ttl / 10).min(target.ttl / 3 * 2),
            ..target
        };
        PendingLock { target: self.target.map(renewing), ..self }
    }

    /// Continues to hold the lock with this token, ahead of all waiters. Returns `None` if it has ended. This is only
    /// for the successor of a holder that has certainly stopped, because both would believe that they hold it.
    ///
    /// # Errors
    /// As [`GridClient::put`](super::GridClient::put).
    #[doc(hidden)]
    pub async fn inherit(self, token: u64, incarnation: [u8; 16]) -> Result<Option<Lock>> {
        Grant { target: self.target?, token, incarnation }.resume().await
    }

    /// Acquires the lock, unless `stop` completes first. Returns `None` then, after leaving the queue.
    ///
    /// # Errors
    /// `LOCKED` after [`PendingLock::wait`]; `EXISTS` if the object holds data; otherwise as
    /// [`GridClient::put`](super::GridClient::put). The caller waits through outages.
    pub async fn unless(self, stop: impl Future<Output = ()>) -> Result<Option<Lock>> {
        let until = self.wait.and_then(|wait| uptime::now().checked_add(wait));
        let contender = Contender { target: self.target?, holder: self.holder, rid: wire::generated_rid() };
        let client = contender.target.client.clone();
        let _waiting = client.cleanups.token();
        let mut place = Place(Some(contender));
        let contender = place.0.as_mut().expect("it was just set");
        tokio::select! {
            acquired = contender.acquire(until) => {
                // A refusal is final, so there is no place to give up.
                if matches!(acquired, Ok(_) | Err(ClientError::Refused(_))) {
                    place.0 = None;
                }
                acquired.map(Some)
            }
            () = client.closing.cancelled() => Err(closed()),
            () = stop => {
                if tokio::time::timeout(CLEANUP_TIMEOUT, contender.leave()).await.is_ok() {
                    place.0 = None;
                }
                Ok(None)
            }
        }
    }
}

impl IntoFuture for PendingLock {
    type Output = Result<Lock>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let acquired = self.unless(std::future::pending());
        acquired.map(|lock| Ok(lock?.expect("the request is never stopped"))).boxed()
    }
}

/// A caller that wants a lock.
struct Contender {
    target: Target,
    holder: Bytes,
    rid: String,
}

/// Gives up a contender's place when dropped.
struct Place(Option<Contender>);

impl Drop for Place {
    fn drop(&mut self) {
        if let Some(contender) = self.0.take() {
            let client = contender.target.client.clone();
            client.in_background(async move { contender.leave().await });
        }
    }
}

impl Contender {
    async fn acquire(&mut self, until: Option<Duration>) -> Result<Lock> {
        let (ttl, mut is_queued, mut late_grants) = (self.target.ttl, false, 0);
        loop {
            let sent = uptime::now();
            let left = until.map_or(Duration::MAX, |until| until.saturating_sub(sent));
            // The last request does not wait, which gives up the place.
            let wait = Duration::from_millis(millis((ttl / 3).clamp(WAITS.0, WAITS.1).min(left)));
            let requested = self.request(wait).await;
            let took = uptime::now().saturating_sub(sent);
            match requested {
                Ok(grant) if took < ttl / 2 => return Ok(grant.keep(sent)),
                // The time of the grant is unknown. A repeat renews the lock.
                Ok(_) if late_grants < MAX_LATE_GRANTS => late_grants += 1,
                Ok(grant) => {
                    drop(grant.release().await);
                    let message = format!("a ttl of {ttl:?} is too short: the request took {took:?}");
                    return Err(ClientError::Invalid(message));
                }
                // The lock was granted and has expired, but the reply was lost.
                Err(error) if error.code() == Some(Code::Conflict) => self.rid = wire::generated_rid(),
                Err(error) if wait.is_zero() => return Err(error),
                Err(error) if error.code() == Some(Code::Locked) => (is_queued, late_grants) = (true, 0),
                Err(error) if error.is_outage() && took >= left => return Err(error),
                Err(error) if error.is_outage() || (is_queued && error.is_temporary()) => {
                    tokio::time::sleep(RETRY_DELAY).await
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn request(&self, wait: Duration) -> Result<Grant> {
        let Target { client, collection, key, ttl, .. } = &self.target;
        let parameters = vec![
            ("op", "lock".to_owned()),
            ("ttl", duration_text(*ttl)),
            ("wait", format!("{}ms", wait.as_millis())),
        ];
        let body = Body { payload: Some(self.holder.clone()), ..Body::default() };
        let reply = client.command(collection, key, Request { parameters, body, wait }, &self.rid).await?;
        let incarnation = wire::attachment(&reply)?.incarnation;
        Ok(Grant { target: self.target.clone(), token: wire::json(&reply)?, incarnation })
    }

    /// Leaves the queue, or releases the lock if it was granted meanwhile. After a failure, either expires.
    async fn leave(&self) {
        let withdraw = || async { self.request(Duration::ZERO).await?.release().await };
        drop(until_decided(self.target.ttl, withdraw).await);
    }
}
