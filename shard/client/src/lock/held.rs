//! Keeps a granted lock by renewals.
//!
//! A node starts the time to live after it receives a request. The client counts from when it sent the
//! request, and gives up a tenth earlier, so it never believes that it holds a lock that has expired.
//! All times are those of [`uptime`], so that a suspend of the machine counts.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_shard_protocol::protocol::Code;
use odgm_shard_protocol::protocol::parameters::duration_text;
use odgm_transport::session::Priority;
use odgm_transport::uptime;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::write::Request;
use crate::{Condition, Edit, GridClient, Result, wire};

/// Delay after a request that failed.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A held lock. Dropping it releases the lock in the background.
#[derive(Debug)]
#[must_use = "the lock is released when this is dropped"]
pub struct Lock {
    grant: Grant,
    /// Until when the lock is certainly held. The channel closes when the renewals end.
    held_until: watch::Receiver<Duration>,
    /// `None` once the lock is being released.
    renewals: Option<AbortOnDropHandle<()>>,
}

impl Lock {
    /// Returns the fencing token. It is greater than that of every earlier holder, also after a restore.
    pub fn token(&self) -> u64 {
        self.grant.token
    }

    /// Returns the incarnation of the collection that the token belongs to.
    pub fn incarnation(&self) -> [u8; 16] {
        self.grant.incarnation
    }

    /// Returns whether the lock is certainly still held, unless a client has deleted it since the last renewal.
    pub fn is_held(&self) -> bool {
        self.held_until.has_changed().is_ok() && uptime::now() < *self.held_until.borrow()
    }

    /// Returns the [`uptime`] until which the lock is certainly held. It changes with each renewal.
    pub fn held_until(&self) -> watch::Receiver<Duration> {
        self.held_until.clone()
    }

    /// Completes when the lock may be lost: a renewal was refused, or none succeeded in time. In the second
    /// case, a tenth of the time to live remains before another caller can get the lock.
    pub async fn lost(&self) {
        let mut held_until = self.held_until.clone();
        while held_until.changed().await.is_ok() {}
    }

    /// Releases the lock. Succeeds if it was already lost.
    ///
    /// # Errors
    /// As [`GridClient::put`]. The lock then expires after its time to live.
    pub async fn release(mut self) -> Result<()> {
        self.renewals = None;
        self.grant.release().await
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if self.renewals.take().is_some() {
            let grant = self.grant.clone();
            in_background(async move { drop(grant.release().await) });
        }
    }
}

/// A lock, and the client that requests it.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub(super) client: Arc<GridClient>,
    pub(super) collection: CollectionName,
    pub(super) key: ObjectKey,
    pub(super) ttl: Duration,
}

/// A lock that was granted.
#[derive(Debug, Clone)]
pub(super) struct Grant {
    pub(super) target: Target,
    pub(super) token: u64,
    pub(super) incarnation: [u8; 16],
}

impl Grant {
    /// Starts renewing a lock whose time to live began after `sent`.
    pub(super) fn keep(self, sent: Duration) -> Lock {
        let (extend, held_until) = watch::channel(sent + self.validity());
        let renewals = AbortOnDropHandle::new(tokio::spawn(self.clone().renew(sent, extend)));
        Lock { grant: self, held_until, renewals: Some(renewals) }
    }

    fn validity(&self) -> Duration {
        self.target.ttl - self.target.ttl / 10
    }

    /// Renews the lock after each third of its time to live. Returns when it may be lost.
    async fn renew(self, mut sent: Duration, extend: watch::Sender<Duration>) {
        loop {
            let held_until = sent + self.validity();
            let renewed = tokio::select! {
                renewed = self.renew_once(sent + self.target.ttl / 3) => renewed,
                () = uptime::sleep_until(held_until) => None,
            };
            match renewed {
                Some(renewed) if uptime::now() < held_until => sent = renewed,
                _ => return,
            }
            extend.send_replace(sent + self.validity());
        }
    }

    /// Returns when the successful request was sent, or `None` if the lock is lost.
    async fn renew_once(&self, at: Duration) -> Option<Duration> {
        let Target { client, ttl, .. } = &self.target;
        let client = client.for_renewals(*ttl);
        uptime::sleep_until(at).await;
        loop {
            let sent = uptime::now();
            match self.send(&client, Edit::Touch(duration_text(*ttl))).await {
                Ok(()) => return Some(sent),
                Err(error) if error.is_temporary() => tokio::time::sleep(RETRY_DELAY).await,
                Err(_) => return None,
            }
        }
    }

    pub(super) async fn release(&self) -> Result<()> {
        match self.send(&self.target.client, Edit::Delete).await {
            Err(error) if matches!(error.code(), Some(Code::Conflict | Code::Compacted)) => Ok(()),
            released => released,
        }
    }

    async fn send(&self, client: &GridClient, edit: Edit) -> Result<()> {
        let request = Request::of(edit, &Condition::Created(self.token))?.in_incarnation(self.incarnation);
        let Target { collection, key, .. } = &self.target;
        client.command(collection, key, request, &wire::generated_rid()).await.map(drop)
    }
}

impl GridClient {
    /// Returns a client for the renewals of a lock or claim.
    pub(crate) fn for_renewals(&self, ttl: Duration) -> GridClient {
        // A request to a stalled node must leave time for another.
        let attempt = self.options.attempt.min(ttl / 4);
        let mut client = self.with_timeouts(attempt, attempt);
        // A renewal must not wait behind large values, which the probes of the failover overtake too.
        client.priority = Priority::InteractiveHigh;
        client
    }
}

/// Runs cleanup on the current runtime. Without a runtime, the lock or the place expires by itself.
pub(crate) fn in_background(cleanup: impl Future<Output = ()> + Send + 'static) {
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        runtime.spawn(cleanup);
    }
}
