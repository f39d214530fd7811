//! Keeps a claim by renewals, and ends it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use odgm_shard_protocol::model::{ClaimToken, claim_key};
use odgm_shard_protocol::object::{ObjectId, ObjectKey};
use odgm_shard_protocol::protocol::command::MAX_HOLDER_BYTES;
use odgm_shard_protocol::protocol::reply::decode_claimed;
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_storage_base::unpoisoned::Unpoisoned;
use odgm_transport::session::Sample;
use odgm_transport::uptime;

use super::by_revision::ByRevision;
use super::target::{Action, Queue, Target};
use crate::lease::{CLEANUP_TIMEOUT, Ending, Lease, RETRY_DELAY, validity};
use crate::{ClientError, Found, GridClient, Result, wire};

/// A claimed object. Its methods fail with `CONFLICT` if the claim has ended, for example because it has expired.
///
/// During an outage, `finish`, `release` and `fail` retry for the time to live. Dropping a claim releases it in the
/// background, and counts an attempt only during a panic. Report an error with [`Claim::fail`], not with `?`.
#[derive(Debug)]
#[must_use = "a claim that is dropped is released, and its object is claimed again"]
pub struct Claim {
    found: Found,
    held: Arc<Held>,
    lease: Lease,
}

impl Claim {
    /// Returns the id of the object.
    pub fn id(&self) -> &ObjectId {
        self.held.id()
    }

    /// Returns the value of the object.
    pub fn found(&self) -> &Found {
        &self.found
    }

    /// Returns which attempt this is: one more than the number of claims that failed or expired.
    pub fn attempt(&self) -> u64 {
        self.held.target.attempt
    }

    /// Returns the token for [`Change::if_claim`](crate::Change::if_claim). Before cluster format 8, nodes accept none.
    pub fn token(&self) -> u64 {
        self.held.token
    }

    /// Returns false once a renewal was refused or the client is closed, and while no renewal has succeeded in time.
    pub fn is_held(&self) -> bool {
        let Queue { client, ttl, .. } = &self.held.target.queue;
        let is_recent = |sent| uptime::now().saturating_sub(sent) < validity(*ttl);
        self.held.state().sent.is_some_and(is_recent) && !client.closing.is_cancelled()
    }

    /// Restarts the time to live of the claim now, and thereby checks that it is still held. If the value has been
    /// replaced, this ends the claim with `CONFLICT`.
    ///
    /// # Errors
    /// As [`GridClient::put`].
    pub async fn renew(&mut self) -> Result<()> {
        self.held.confirm().await
    }

    /// Deletes the object. Of all callers that ever claim a value, this succeeds for one. A value that was put
    /// meanwhile stays as a new job, and this fails with `CONFLICT`.
    ///
    /// # Errors
    /// As [`GridClient::put`].
    pub async fn finish(self) -> Result<()> {
        self.lease.end(Ending::Finish).await
    }

    /// Like [`Claim::finish`], but continues in the background if no node replies within 2 s, and reports no error.
    pub async fn finish_eventually(self) {
        if let Ok(Err(error)) = tokio::time::timeout(CLEANUP_TIMEOUT, self.lease.end(Ending::Finish)).await {
            tracing::warn!(object = %self.held.id(), %error, "failed to finish a claim");
        }
    }

    /// Returns the object to the queue, at once in its first three deliveries. This does not count as an attempt.
    ///
    /// # Errors
    /// As [`GridClient::put`].
    pub async fn release(self) -> Result<()> {
        self.lease.end(Ending::Release).await
    }

    /// Reports that the attempt failed. The object returns after a delay, or is set aside. The first 4 KiB of `reason`
    /// are kept. While a node runs a version that counts no attempts, this releases the object.
    ///
    /// # Errors
    /// As [`GridClient::put`].
    pub async fn fail(self, reason: &str) -> Result<()> {
        let reason = reason[..reason.floor_char_boundary(MAX_HOLDER_BYTES as usize)].to_owned();
        self.lease.end(Ending::Fail(reason.into())).await
    }
}

/// A granted claim. Its requests may run concurrently.
#[derive(Debug)]
pub(super) struct Held {
    target: Target,
    token: u64,
    by_revision: Option<ByRevision>,
    state: Mutex<State>,
}

#[derive(Debug, Clone, Copy)]
struct State {
    /// When the last successful request was sent. `None` after a renewal was refused.
    sent: Option<Duration>,
    is_replaced: bool,
}

impl Held {
    pub(super) fn new(queue: Queue, reply: Sample, sent: Duration) -> Result<Self> {
        let claimed = decode_claimed(&reply)
            .ok_or_else(|| ClientError::Malformed("invalid reply to a claim".to_owned()))?;
        let (reply, key) = (Found::read(reply)?, ObjectKey { object: claimed.object, entry: None });
        Ok(Held {
            target: Target { queue, key, incarnation: reply.incarnation, attempt: claimed.done.attempt() },
            token: reply.revision,
            by_revision: claimed.done.claim_token().is_none().then(|| ByRevision::new(&reply)),
            state: Mutex::new(State { sent: Some(sent), is_replaced: false }),
        })
    }

    pub(super) fn id(&self) -> &ObjectId {
        &self.target.key.object
    }

    /// Reads the object. Returns `None` if the claim has already ended, or its value was replaced.
    pub(super) async fn read(self, renews: bool) -> Result<Option<Claim>> {
        let Queue { client, ttl, .. } = self.target.queue.clone();
        let Some(found) = self.target.find(&client, &self.target.key).await? else { return Ok(None) };
        if found.revision != self.token {
            match self.confirm().await {
                Err(error) if matches!(error.code(), Some(Code::Conflict | Code::NotFound)) => {
                    return Ok(None);
                }
                confirmed => confirmed?,
            }
        }
        let held = Arc::new(self);
        let renewals = if renews { held.clone().keep().boxed() } else { std::future::ready(()).boxed() };
        let shared = held.clone();
        let lease = Lease::start(&client, ttl, renewals, move |ending, rid| {
            let held = shared.clone();
            async move { held.end(ending, &rid).await }.boxed()
        });
        Ok(Some(Claim { found, held, lease }))
    }

    /// A release or a failure succeeds too if the value was replaced, because nothing of the claimed job is left then.
    pub(super) async fn end(&self, mut ending: Ending, rid: &str) -> Result<()> {
        let is_finish = matches!(ending, Ending::Finish);
        loop {
            let (key, op, payload) = match ending {
                Ending::Release => (claim_key(self.id()), "delete", None),
                Ending::Finish => (self.target.key.clone(), "delete", None),
                Ending::Fail(reason) => (self.target.key.clone(), "fail", Some(reason)),
            };
            let Err(error) = self.send(&self.target.queue.client, Action { key, op, payload }, rid).await
            else {
                return Ok(());
            };
            ending = match error.code() {
                Some(Code::Conflict) if self.state().is_replaced && !is_finish => return Ok(()),
                Some(Code::Unsupported | Code::InvalidParameter) if op == "fail" => Ending::Release,
                _ => return Err(error),
            };
        }
    }

    /// Renews the claim after each third of its time to live, until that is refused.
    async fn keep(self: Arc<Self>) {
        let Queue { client, ttl, .. } = &self.target.queue;
        let client = client.for_renewals(*ttl);
        while let Some(sent) = self.state().sent {
            uptime::sleep_until(sent.saturating_add(*ttl / 3)).await;
            if self.renew(&client).await.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Renews the claim, or ends it if its value was replaced.
    async fn confirm(&self) -> Result<()> {
        let reply = self.renew(&self.target.queue.client).await?;
        if reply.payload.as_deref() != Some(ClaimToken::REPLACED.as_bytes()) {
            return Ok(());
        }
        *self.state.lock().unpoisoned() = State { sent: None, is_replaced: true };
        self.end(Ending::Release, &wire::generated_rid()).await?;
        let refusal = Refusal::new(Code::Conflict, "the claimed value was replaced").with("replaced", true);
        Err(ClientError::Refused(refusal.with("revision", Found::read(reply)?.revision)))
    }

    async fn renew(&self, client: &GridClient) -> Result<Sample> {
        let (sent, touch) = (uptime::now(), Action { key: claim_key(self.id()), op: "touch", payload: None });
        let reply = self.send(client, touch, &wire::generated_rid()).await;
        if !reply.as_ref().is_err_and(ClientError::is_temporary) {
            self.state.lock().unpoisoned().sent = reply.is_ok().then_some(sent);
        }
        reply
    }

    async fn send(&self, client: &GridClient, action: Action, rid: &str) -> Result<Sample> {
        let reply = match &self.by_revision {
            // A search ends a claim with the id by which it got it.
            None => {
                self.target
                    .send(client, &action, ("if_claim", self.token), &format!("{rid}-{}", self.token))
                    .await
            }
            Some(by_revision) => Box::pin(by_revision.send(client, &self.target, &action, rid)).await,
        };
        if matches!(&reply, Err(ClientError::Refused(refusal)) if refusal.facts.contains_key("replaced")) {
            self.state.lock().unpoisoned().is_replaced = true;
        }
        reply
    }

    fn state(&self) -> State {
        *self.state.lock().unpoisoned()
    }
}
