//! Keeps a claim by renewals, and ends it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::model::claim_key;
use odgm_shard_protocol::object::{CollectionName, ObjectId, ObjectKey};
use odgm_shard_protocol::protocol::command::MAX_HOLDER_BYTES;
use odgm_shard_protocol::protocol::parameters::duration_text;
use odgm_shard_protocol::protocol::reply::decode_claimed;
use odgm_shard_protocol::protocol::{Body, Code};
use odgm_transport::session::Sample;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::lock::RETRY_DELAY;
use crate::write::Request;
use crate::{ClientError, Consistency, Found, GridClient, Result, wire};

#[derive(Debug, Clone)]
pub(super) struct Queue {
    pub(super) client: Arc<GridClient>,
    pub(super) collection: CollectionName,
    pub(super) ttl: Duration,
}

/// A claimed object. Its methods fail with `CONFLICT` if the claim has expired or the object was changed.
///
/// During an outage, `finish`, `release` and `fail` retry for the time to live.
#[derive(Debug)]
#[must_use = "a claim that is dropped expires, and its object is claimed again"]
pub struct Claim {
    id: ObjectId,
    found: Found,
    attempt: u64,
    held: Arc<Mutex<Held>>,
    renewals: Option<AbortOnDropHandle<()>>,
}

impl Claim {
    /// Returns the id of the object.
    pub fn id(&self) -> &ObjectId {
        &self.id
    }

    /// Returns the value of the object.
    pub fn found(&self) -> &Found {
        &self.found
    }

    /// Returns which attempt this is: one more than the number of claims that failed or expired.
    pub fn attempt(&self) -> u64 {
        self.attempt
    }

    /// Restarts the time to live of the claim now, and thereby checks that it is still held.
    ///
    /// # Errors
    /// As [`GridClient::put`].
    pub async fn renew(&mut self) -> Result<()> {
        let mut held = self.held.lock().await;
        held.settle().await?;
        let client = held.queue.client.clone();
        held.renew(&client).await
    }

    /// Deletes the object. Of all callers that ever claim an object, this succeeds for one.
    ///
    /// # Errors
    /// As [`GridClient::put`].
    pub async fn finish(mut self) -> Result<()> {
        self.end(self.own_key(), "delete", None).await
    }

    /// Returns the object to its place in the queue at once. This does not count as an attempt.
    ///
    /// # Errors
    /// As [`GridClient::put`].
    pub async fn release(mut self) -> Result<()> {
        self.end(claim_key(&self.id), "delete", None).await
    }

    /// Reports that the attempt failed. The object returns after a delay, or is set aside. The first 4 KiB of `reason`
    /// are kept. While a node runs a version that counts no attempts, this releases the object.
    ///
    /// # Errors
    /// As [`GridClient::put`].
    pub async fn fail(mut self, reason: &str) -> Result<()> {
        let reason = reason[..reason.floor_char_boundary(MAX_HOLDER_BYTES as usize)].to_owned();
        match self.end(self.own_key(), "fail", Some(reason.into())).await {
            Err(error) if matches!(error.code(), Some(Code::Unsupported | Code::InvalidParameter)) => {
                self.release().await
            }
            failed => failed,
        }
    }

    fn own_key(&self) -> ObjectKey {
        ObjectKey { object: self.id.clone(), entry: None }
    }

    /// Repeats a request until a node decides or the claim has expired. The request is conditional, so a repeat changes
    /// nothing even if the nodes have forgotten its id.
    async fn end(&mut self, key: ObjectKey, op: &str, payload: Option<Bytes>) -> Result<()> {
        self.renewals = None;
        let mut held = self.held.lock().await;
        let (begun, rid) = (Instant::now(), wire::generated_rid());
        loop {
            let sending = async {
                held.settle().await?;
                held.send(&key, op, payload.clone(), &rid).await
            };
            let Err(error) = Box::pin(sending).await else { return Ok(()) };
            let is_decided =
                !error.is_temporary() || matches!(error.code(), Some(Code::Quota | Code::ReadOnly));
            if is_decided || begun.elapsed() >= held.queue.ttl {
                return Err(error);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// The condition of a claim's requests. Each renewal changes it.
#[derive(Debug)]
pub(super) struct Held {
    queue: Queue,
    key: ObjectKey,
    revision: u64,
    incarnation: [u8; 16],
    attempt: u64,
    /// The request id of a renewal whose outcome is unknown.
    renewing: Option<String>,
}

impl Held {
    pub(super) fn new(queue: Queue, reply: &Sample) -> Result<Self> {
        let claimed = decode_claimed(reply)
            .ok_or_else(|| ClientError::Malformed("invalid reply to a claim".to_owned()))?;
        let (key, incarnation) =
            (ObjectKey { object: claimed.object, entry: None }, wire::attachment(reply)?.incarnation);
        Ok(Held {
            queue,
            key,
            revision: claimed.done.revision,
            incarnation,
            attempt: claimed.done.attempt(),
            renewing: None,
        })
    }

    /// Reads the object. Returns `None` if it has changed since the claim, which could then not be finished.
    pub(super) async fn read(self, renews: bool) -> Result<Option<Claim>> {
        let found = self.queue.client.find(&self.queue.collection, &self.key, Consistency::Strongest).await?;
        let Some(found) = found.filter(|found| found.revision == self.revision) else { return Ok(None) };
        let (id, attempt, queue) = (self.key.object.clone(), self.attempt, self.queue.clone());
        let held = Arc::new(Mutex::new(self));
        let renewals = renews.then(|| AbortOnDropHandle::new(tokio::spawn(keep(queue, held.clone()))));
        Ok(Some(Claim { id, found, attempt, held, renewals }))
    }

    pub(super) async fn release(&self) -> Result<()> {
        self.send(&claim_key(&self.key.object), "delete", None, &wire::generated_rid()).await
    }

    /// Repeats a renewal whose outcome is unknown, to learn the revision.
    async fn settle(&mut self) -> Result<()> {
        let client = self.queue.client.clone();
        if self.renewing.is_some() { self.renew(&client).await } else { Ok(()) }
    }

    /// Cancel-safe.
    async fn renew(&mut self, client: &GridClient) -> Result<()> {
        let mut request = self.request("touch", None);
        request.parameters.push(("ttl", duration_text(self.queue.ttl)));
        let (was_settled, key) = (self.renewing.is_none(), claim_key(&self.key.object));
        let rid = self.renewing.get_or_insert_with(wire::generated_rid);
        let reply = client.command(&self.queue.collection, &key, request, rid).await;
        if reply.as_ref().err().is_none_or(|error| was_settled && matches!(error, ClientError::Refused(_))) {
            self.renewing = None;
        }
        self.revision = wire::attachment(&reply?)?.revision;
        Ok(())
    }

    async fn send(&self, key: &ObjectKey, op: &str, payload: Option<Bytes>, rid: &str) -> Result<()> {
        let Queue { client, collection, .. } = &self.queue;
        client.command(collection, key, self.request(op, payload), rid).await.map(drop)
    }

    fn request(&self, op: &str, payload: Option<Bytes>) -> Request {
        let parameters = vec![("op", op.to_owned()), ("if_revision", self.revision.to_string())];
        Request { parameters, body: Body { payload, ..Body::default() }, wait: Duration::ZERO }
            .in_incarnation(self.incarnation)
    }
}

/// Renews a claim after each third of its time to live, until that is refused.
async fn keep(Queue { client, ttl, .. }: Queue, held: Arc<Mutex<Held>>) {
    let mut pause = ttl / 3;
    loop {
        tokio::time::sleep(pause).await;
        let mut held = held.lock().await;
        // A repeat may only report a renewal that happened long ago.
        let is_repeat = held.renewing.is_some();
        pause = match Box::pin(held.renew(&client.for_renewals(ttl))).await {
            Ok(()) if !is_repeat => ttl / 3,
            Err(error) if !error.is_temporary() => return,
            _ => RETRY_DELAY,
        };
    }
}
