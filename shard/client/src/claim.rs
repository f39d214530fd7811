//! Work queues: claims the oldest unclaimed object of a collection's partitions.

use std::future::IntoFuture;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use odgm_shard_protocol::model::{CLAIM_ENTRY, claim_key};
use odgm_shard_protocol::object::{CollectionName, ObjectId, ObjectKey, Partition};
use odgm_shard_protocol::protocol::parameters::duration_text;
use odgm_shard_protocol::protocol::reply::decode_claimed;
use odgm_shard_protocol::protocol::{Body, Code, Plane};

use super::write::Request;
use super::{ClientError, Collection, Condition, Consistency, Edit, Found, GridClient, Result, Watch, wire};

/// Maximum time that one request waits. If its caller dies meanwhile, an object may be claimed for nobody.
const WAIT: Duration = Duration::from_secs(5);
/// Interval at which several partitions are polled if no event announces work.
const POLL: Duration = Duration::from_secs(2);

impl Collection<'_> {
    /// Claims an unclaimed object when awaited, or returns `None` if there is none. Each partition gives its
    /// oldest first. Unless the claim is finished or renewed within `ttl`, another caller gets the object.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(orders: odgm_shard_client::Collection<'_>) -> odgm_shard_client::Result<()> {
    /// while let Some(order) = orders.claim(Duration::from_secs(30)).wait(Duration::MAX).await? {
    ///     println!("{}: {:?}", order.id(), order.found().value);
    ///     order.finish().await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn claim(&self, ttl: Duration) -> PendingClaim {
        let queue = Queue { client: self.client.clone(), collection: self.name.clone(), ttl };
        PendingClaim { queue, worker: Bytes::new(), wait: Duration::ZERO }
    }
}

#[derive(Debug, Clone)]
struct Queue {
    client: Arc<GridClient>,
    collection: CollectionName,
    ttl: Duration,
}

/// A request for a claim, which is sent when it is awaited.
#[derive(Debug)]
#[must_use = "nothing is claimed unless this is awaited"]
pub struct PendingClaim {
    queue: Queue,
    worker: Bytes,
    wait: Duration,
}

impl PendingClaim {
    /// Sets the value of the entry `claim`, such as the worker's name. At most 4 KiB.
    pub fn worker(self, worker: impl Into<Bytes>) -> Self {
        PendingClaim { worker: worker.into(), ..self }
    }

    /// Waits up to this long for an object.
    pub fn wait(self, wait: Duration) -> Self {
        PendingClaim { wait, ..self }
    }

    async fn run(self) -> Result<Option<Claim>> {
        let (Queue { client, collection, .. }, started) = (&self.queue, Instant::now());
        let left = || self.wait.saturating_sub(started.elapsed());
        let mut events = None;
        loop {
            let partitions = client.recent_partitions(collection, POLL).await?;
            // A request can wait in one partition only, because waiting in several could claim several objects.
            let wait = if partitions == 1 { left().min(WAIT) } else { Duration::ZERO };
            let first = rand::random_range(0..partitions);
            for partition in (first..partitions).chain(0..first) {
                if let Some(claim) = self.claim_in(Partition(partition), wait).await? {
                    return Ok(Some(claim));
                }
            }
            match &mut events {
                _ if left().is_zero() && client.meta(collection).await?.partitions == partitions => {
                    return Ok(None);
                }
                _ if left().is_zero() => {}
                _ if partitions == 1 => {}
                // Work may have arrived before the subscription, so all partitions are tried again first.
                None => events = Some(client.watch(collection, "**")?),
                Some(events) => drop(tokio::time::timeout(left().min(POLL), announced_work(events)).await),
            }
        }
    }

    async fn claim_in(&self, partition: Partition, wait: Duration) -> Result<Option<Claim>> {
        let Queue { client, collection, ttl } = &self.queue;
        loop {
            let parameters = vec![
                ("op", "claim".to_owned()),
                ("ttl", duration_text(*ttl)),
                ("wait", format!("{}ms", wait.as_millis())),
            ];
            let body = Body { payload: Some(self.worker.clone()), ..Body::default() };
            let key = client.options.keys.partition(Plane::Command, collection, partition);
            let request = Request { parameters, body, wait };
            let reply = match client.send(collection, key, request, &wire::generated_rid()).await {
                Err(error) if error.code() == Some(Code::NotFound) || error.is_misdirected() => {
                    return Ok(None);
                }
                reply => reply?,
            };
            let claimed = decode_claimed(&reply);
            let claimed =
                claimed.ok_or_else(|| ClientError::Malformed("invalid reply to a claim".to_owned()))?;
            let key = ObjectKey { object: claimed.object, entry: None };
            // The object may have been deleted since.
            if let Some(found) = client.find(collection, &key, Consistency::Strongest).await? {
                let (revision, incarnation) = (claimed.done.revision, wire::attachment(&reply)?.incarnation);
                return Ok(Some(Claim { queue: self.queue.clone(), key, found, revision, incarnation }));
            }
        }
    }
}

impl IntoFuture for PendingClaim {
    type Output = Result<Option<Claim>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.run().boxed()
    }
}

/// Waits for an event that may make an object claimable, and discards the events that have arrived by then.
/// Never completes if the login may not receive events.
async fn announced_work(events: &mut Watch) {
    loop {
        match events.next().await {
            Ok(Some(event)) => match &event.key.entry {
                None if !event.deleted => break,
                Some(entry) if event.deleted && entry.as_str() == CLAIM_ENTRY => break,
                _ => {}
            },
            Err(ClientError::Lagged) => break,
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }
    while let Some(Ok(Some(_))) = events.next().now_or_never() {}
}

/// A claimed object. Its methods fail with `CONFLICT` if the claim has expired or the object was changed.
#[derive(Debug)]
#[must_use = "an unfinished claim expires, and its object is claimed again"]
pub struct Claim {
    queue: Queue,
    key: ObjectKey,
    found: Found,
    revision: u64,
    incarnation: [u8; 16],
}

impl Claim {
    /// Returns the id of the object.
    pub fn id(&self) -> &ObjectId {
        &self.key.object
    }

    /// Returns the value of the object.
    pub fn found(&self) -> &Found {
        &self.found
    }

    /// Restarts the time to live of the claim.
    ///
    /// # Errors
    /// As [`GridClient::put`].
    pub async fn renew(&mut self) -> Result<()> {
        self.revision = self.send(&claim_key(self.id()), Edit::Touch(duration_text(self.queue.ttl))).await?;
        Ok(())
    }

    /// Deletes the object. Of all callers that ever claim an object, this succeeds for one.
    ///
    /// # Errors
    /// As [`GridClient::put`].
    pub async fn finish(self) -> Result<()> {
        self.send(&self.key, Edit::Delete).await.map(drop)
    }

    /// Returns the object to its place in the queue.
    ///
    /// # Errors
    /// As [`GridClient::put`].
    pub async fn release(self) -> Result<()> {
        self.send(&claim_key(self.id()), Edit::Delete).await.map(drop)
    }

    async fn send(&self, key: &ObjectKey, edit: Edit) -> Result<u64> {
        let request =
            Request::of(edit, &Condition::Revision(self.revision))?.in_incarnation(self.incarnation);
        let Queue { client, collection, .. } = &self.queue;
        let reply = client.command(collection, key, request, &wire::generated_rid()).await?;
        Ok(wire::attachment(&reply)?.revision)
    }
}
