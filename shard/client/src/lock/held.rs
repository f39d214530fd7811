//! Keeps a granted lock by renewals.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_shard_protocol::protocol::Code;
use odgm_shard_protocol::protocol::parameters::duration_text;
use odgm_transport::uptime;
use tokio::sync::watch;

use crate::lease::{CLEANUP_TIMEOUT, Ending, Lease, RETRY_DELAY, validity};
use crate::write::Request;
use crate::{Condition, Edit, GridClient, Result, wire};

/// A held lock. Dropping it releases the lock in the background.
#[derive(Debug)]
#[must_use = "the lock is released when this is dropped"]
pub struct Lock {
    grant: Grant,
    /// Until when the lock is certainly held. The channel closes when the renewals end.
    held_until: watch::Receiver<Duration>,
    lease: Lease,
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

    /// Releases the lock. Succeeds if it was already lost. During an outage, this retries for the time to live.
    ///
    /// # Errors
    /// As [`GridClient::put`]. The lock then expires after its time to live.
    pub async fn release(self) -> Result<()> {
        let is_held = self.is_held();
        let releasing = self.lease.end(Ending::Release);
        if is_held {
            return releasing.await;
        }
        drop(tokio::time::timeout(CLEANUP_TIMEOUT, releasing).await);
        Ok(())
    }
}

/// A lock, and the client that requests it.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub(super) client: Arc<GridClient>,
    pub(super) collection: CollectionName,
    pub(super) key: ObjectKey,
    pub(super) ttl: Duration,
    /// The time between two renewals.
    pub(super) renewal: Duration,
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
        let (extend, held_until) = watch::channel(sent + validity(self.target.ttl));
        let renewals = self.clone().renew(sent, extend).boxed();
        let grant = self.clone();
        let lease = Lease::start(&self.target.client, self.target.ttl, renewals, move |_, _| {
            let grant = grant.clone();
            async move { grant.release().await }.boxed()
        });
        Lock { grant: self, held_until, lease }
    }

    /// Renews a lock that another process was granted, and keeps it.
    pub(super) async fn resume(self) -> Result<Option<Lock>> {
        let sent = uptime::now();
        match self.send(&self.target.client, Edit::Touch(duration_text(self.target.ttl))).await {
            Err(error) if matches!(error.code(), Some(Code::Conflict | Code::Compacted | Code::NotFound)) => {
                Ok(None)
            }
            renewed => renewed.map(|()| Some(self.keep(sent))),
        }
    }

    /// Renews the lock regularly. Returns when it may be lost.
    async fn renew(self, mut sent: Duration, extend: watch::Sender<Duration>) {
        loop {
            let held_until = sent + validity(self.target.ttl);
            let renewed = tokio::select! {
                renewed = self.renew_once(sent + self.target.renewal) => renewed,
                () = uptime::sleep_until(held_until) => None,
            };
            match renewed {
                Some(renewed) if uptime::now() < held_until => sent = renewed,
                _ => return,
            }
            extend.send_replace(sent + validity(self.target.ttl));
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
