//! Keeps a claim by renewals, and ends it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use odgm_shard_protocol::model::{ClaimEntry, claim_key};
use odgm_shard_protocol::object::{CollectionName, ObjectId, ObjectKey};
use odgm_shard_protocol::protocol::command::MAX_HOLDER_BYTES;
use odgm_shard_protocol::protocol::parameters::duration_text;
use odgm_shard_protocol::protocol::reply::decode_claimed;
use odgm_shard_protocol::protocol::{Body, Code};
use odgm_storage_base::unpoisoned::Unpoisoned;
use odgm_transport::session::Sample;
use odgm_transport::uptime;

use super::conflict::{Cause, Stamp, cause};
use crate::lease::{CLEANUP_TIMEOUT, Ending, Lease, RETRY_DELAY, validity};
use crate::write::Request;
use crate::{ClientError, Consistency, Found, GridClient, Result, wire};

/// How often an outdated entry `claim` is deleted in vain, while its object keeps changing, before it may expire.
const MAX_RACES: usize = 5;

#[derive(Debug, Clone)]
pub(super) struct Queue {
    pub(super) client: Arc<GridClient>,
    pub(super) collection: CollectionName,
    pub(super) ttl: Duration,
}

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
        self.held.attempt
    }

    /// Returns false once a renewal was refused or the client is closed, and while no renewal has succeeded in time.
    pub fn is_held(&self) -> bool {
        let Queue { client, ttl, .. } = &self.held.queue;
        let is_recent = |sent| uptime::now().saturating_sub(sent) < validity(*ttl);
        self.held.state().sent.is_some_and(is_recent) && !client.closing.is_cancelled()
    }

    /// Restarts the time to live of the claim now, and thereby checks that it is still held.
    ///
    /// # Errors
    /// As [`GridClient::put`].
    pub async fn renew(&mut self) -> Result<()> {
        self.held.renew(&self.held.queue.client).await
    }

    /// Deletes the object. Of all callers that ever claim a value, this succeeds for one. A value that was put
    /// meanwhile stays as a new job.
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

    /// Returns the object to its place in the queue at once. This does not count as an attempt.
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

/// A granted claim. Its requests have the revision of the object as their condition, and may run concurrently.
#[derive(Debug)]
pub(super) struct Held {
    queue: Queue,
    key: ObjectKey,
    incarnation: [u8; 16],
    attempt: u64,
    state: Mutex<State>,
}

#[derive(Debug, Clone, Copy)]
struct State {
    /// The last known change of the entry `claim`.
    known: Stamp,
    /// When the last successful request was sent. `None` after a renewal was refused.
    sent: Option<Duration>,
    is_replaced: bool,
}

impl Held {
    pub(super) fn new(queue: Queue, reply: Sample, sent: Duration) -> Result<Self> {
        let claimed = decode_claimed(&reply)
            .ok_or_else(|| ClientError::Malformed("invalid reply to a claim".to_owned()))?;
        let reply = Found::read(reply)?;
        Ok(Held {
            queue,
            key: ObjectKey { object: claimed.object, entry: None },
            incarnation: reply.incarnation,
            attempt: claimed.done.attempt(),
            state: Mutex::new(State { known: Stamp::of(&reply), sent: Some(sent), is_replaced: false }),
        })
    }

    pub(super) fn id(&self) -> &ObjectId {
        &self.key.object
    }

    /// Reads the object. Returns `None` if it has changed since the claim, which could then not be finished.
    pub(super) async fn read(self, renews: bool) -> Result<Option<Claim>> {
        let Queue { client, ttl, .. } = self.queue.clone();
        let found = self.find(&client, &self.key).await?;
        let Some(found) = found.filter(|found| found.revision == self.state().known.revision) else {
            self.reconcile(&client).await?;
            return Ok(None);
        };
        let held = Arc::new(self);
        let renewals = if renews { held.clone().keep().boxed() } else { std::future::ready(()).boxed() };
        let shared = held.clone();
        let lease = Lease::start(&client, ttl, renewals, move |ending, rid| {
            let held = shared.clone();
            async move { held.end(ending, &rid).await }.boxed()
        });
        Ok(Some(Claim { found, held, lease }))
    }

    /// Succeeds too if the value was replaced, because nothing of the claimed job is left then.
    pub(super) async fn end(&self, mut ending: Ending, rid: &str) -> Result<()> {
        loop {
            let (key, op, payload) = match ending {
                Ending::Release => (claim_key(self.id()), "delete", None),
                Ending::Finish => (self.key.clone(), "delete", None),
                Ending::Fail(reason) => (self.key.clone(), "fail", Some(reason)),
            };
            let Err(error) = self.send(&self.queue.client, &key, op, payload, rid).await else {
                return Ok(());
            };
            ending = match error.code() {
                Some(Code::Conflict) if self.state().is_replaced => return Ok(()),
                Some(Code::Unsupported | Code::InvalidParameter) if op == "fail" => Ending::Release,
                _ => return Err(error),
            };
        }
    }

    /// Renews the claim after each third of its time to live, until that is refused.
    async fn keep(self: Arc<Self>) {
        let client = self.queue.client.for_renewals(self.queue.ttl);
        while let Some(sent) = self.state().sent {
            uptime::sleep_until(sent.saturating_add(self.queue.ttl / 3)).await;
            if self.renew(&client).await.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    async fn renew(&self, client: &GridClient) -> Result<()> {
        let sent = uptime::now();
        let reply = self.send(client, &claim_key(self.id()), "touch", None, &wire::generated_rid()).await;
        let mut state = self.state.lock().unpoisoned();
        if reply.as_ref().is_err_and(|error| !error.is_temporary()) {
            state.sent = None;
        }
        state.known = state.known.max(Stamp::of(&Found::read(reply?)?));
        state.sent = Some(sent);
        Ok(())
    }

    /// Repeats a request whose revision was outdated by a renewal of this claim.
    async fn send(
        &self,
        client: &GridClient,
        key: &ObjectKey,
        op: &str,
        payload: Option<Bytes>,
        rid: &str,
    ) -> Result<Sample> {
        loop {
            let revision = self.state().known.revision;
            let request = self.request(op, revision, payload.clone());
            let rid = format!("{rid}-{revision}");
            let reply = Box::pin(client.command(&self.queue.collection, key, request, &rid)).await;
            if reply.as_ref().err().and_then(ClientError::code) != Some(Code::Conflict) {
                return reply;
            }
            self.reconcile(client).await?;
            if self.state().known.revision == revision {
                return reply;
            }
        }
    }

    /// Learns of a renewal whose reply was lost, or offers a new value to the workers.
    async fn reconcile(&self, client: &GridClient) -> Result<()> {
        let key = claim_key(self.id());
        for _ in 0..MAX_RACES {
            let Some(entry) = self.find(client, &key).await? else { break };
            let Some(value) = self.find(client, &self.key).await? else { break };
            match cause(self.state().known, Stamp::of(&entry), Stamp::of(&value)) {
                Cause::Lost => break,
                Cause::Renewed => {
                    self.state.lock().unpoisoned().known = Stamp::of(&entry);
                    break;
                }
                Cause::Replaced => {}
            }
            let is_new = !std::mem::replace(&mut self.state.lock().unpoisoned().is_replaced, true);
            if is_new {
                tracing::warn!(object = %self.id(), "a claimed object was written; its new value is a new job");
            }
            let outdated =
                if is_new && self.attempt > 1 { ClaimEntry::Attempts.key(self.id()) } else { key.clone() };
            let (request, rid) = (self.request("delete", entry.revision, None), wire::generated_rid());
            match Box::pin(client.command(&self.queue.collection, &outdated, request, &rid)).await {
                Ok(_) if outdated == key => break,
                Err(error) if error.code() != Some(Code::Conflict) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    async fn find(&self, client: &GridClient, key: &ObjectKey) -> Result<Option<Found>> {
        Box::pin(client.find(&self.queue.collection, key, Consistency::Strongest)).await
    }

    fn request(&self, op: &str, revision: u64, payload: Option<Bytes>) -> Request {
        let mut parameters = vec![("op", op.to_owned()), ("if_revision", revision.to_string())];
        parameters.extend((op == "touch").then(|| ("ttl", duration_text(self.queue.ttl))));
        Request { parameters, body: Body { payload, ..Body::default() }, wait: Duration::ZERO }
            .in_incarnation(self.incarnation)
    }

    fn state(&self) -> State {
        *self.state.lock().unpoisoned()
    }
}
