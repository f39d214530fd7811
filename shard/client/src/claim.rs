//! Work queues: claims the oldest unclaimed object of a collection's partitions.
//!
//! A worker waits with a peek, which claims nothing, so one that leaves or dies while it waits takes no object with it.

mod held;

use std::collections::BTreeSet;
use std::future::IntoFuture;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use odgm_shard_protocol::model::{ClaimEntry, Failure, Retries};
use odgm_shard_protocol::object::{ObjectId, Partition};
use odgm_shard_protocol::protocol::parameters::{duration_text, millis};
use odgm_shard_protocol::protocol::{Body, Code, Plane};
use odgm_transport::session::Call;

pub use self::held::Claim;
use self::held::{Held, Queue};
use super::attempt::Attempt;
use super::collection::invalid;
use super::lock::in_background;
use super::write::Request;
use super::{ClientError, Collection, Result, wire};

/// Maximum time that one peek waits.
const WAIT: Duration = Duration::from_secs(5);
/// Interval at which partitions are polled during an outage, or if their nodes know no peek.
const POLL: Duration = Duration::from_millis(500);

impl Collection<'_> {
    /// Claims an unclaimed object when awaited, or returns `None` if there is none. Each partition gives its
    /// oldest first. The claim is renewed in the background; if this program dies, it expires after `ttl`.
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// # async fn deliver(_: &[u8]) -> std::io::Result<()> { Ok(()) }
    /// # async fn example(orders: odgm::Collection<'_>) -> odgm::Result<()> {
    /// let ttl = Duration::from_secs(30);
    /// while let Some(order) = orders.claim(ttl).max_attempts(3).wait(Duration::MAX).await? {
    ///     println!("{}, attempt {}", order.id(), order.attempt());
    ///     let delivered = deliver(&order.found().value).await;
    ///     match delivered {
    ///         Ok(()) => order.finish().await?,
    ///         Err(error) => order.fail(&error.to_string()).await?,
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn claim(&self, ttl: Duration) -> PendingClaim {
        let queue = Queue { client: self.client.clone(), collection: self.name.clone(), ttl };
        PendingClaim {
            queue,
            worker: Bytes::new(),
            wait: Duration::ZERO,
            retries: Retries::default(),
            renews: true,
        }
    }

    /// Returns the objects that were set aside after [`PendingClaim::max_attempts`].
    ///
    /// ```no_run
    /// # async fn example(orders: odgm::Collection<'_>) -> odgm::Result<()> {
    /// for (order, failure) in orders.failed().await? {
    ///     println!("{order} failed {} times: {}", failure.attempts, failure.reason);
    ///     orders.put_back(order.as_str()).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Lister::next_page`](super::Lister::next_page).
    pub async fn failed(&self) -> Result<Vec<(ObjectId, Failure)>> {
        let (mut lister, mut failed) = (self.list(&format!("*/{}", ClaimEntry::Failed.name())), Vec::new());
        while let Some(page) = lister.next_page().await? {
            let entries = page.objects.into_iter().filter(|listed| listed.key.entry.is_some());
            failed.extend(entries.map(|listed| {
                (listed.key.object, serde_json::from_slice(&listed.found.value).unwrap_or_default())
            }));
        }
        Ok(failed)
    }

    /// Returns an object that was set aside to its place in the queue. Its attempts are counted from 1 again.
    ///
    /// # Errors
    /// `NOT_FOUND` if the object is not set aside; otherwise as [`GridClient::put`](super::GridClient::put).
    pub async fn put_back(&self, object: &str) -> Result<()> {
        let key = ClaimEntry::Failed.key(&ObjectId::parse(object).map_err(invalid)?);
        self.delete(&key.to_string()).if_present().await.map(drop)
    }
}

/// A request for a claim, which is sent when it is awaited. Dropping the future withdraws it.
#[derive(Debug, Clone)]
#[must_use = "nothing is claimed unless this is awaited"]
pub struct PendingClaim {
    queue: Queue,
    worker: Bytes,
    wait: Duration,
    retries: Retries,
    renews: bool,
}

impl PendingClaim {
    /// Sets the value of the entry `claim`, such as the worker's name. At most 4 KiB.
    pub fn worker(self, worker: impl Into<Bytes>) -> Self {
        PendingClaim { worker: worker.into(), ..self }
    }

    /// Waits up to this long for an object, also through outages.
    pub fn wait(self, wait: Duration) -> Self {
        PendingClaim { wait, ..self }
    }

    /// Sets the object aside once this many attempts have failed or expired. By default there is no limit.
    pub fn max_attempts(mut self, attempts: u64) -> Self {
        self.retries.max_attempts = Some(attempts);
        self
    }

    /// Sets the delay after the first failed attempt, by default 1 s. It doubles with each of the next eight.
    pub fn retry_delay(mut self, delay: Duration) -> Self {
        self.retries.delay_ms = millis(delay);
        self
    }

    /// Leaves renewals to [`Claim::renew`], so that the claim of a worker that hangs expires.
    pub fn without_renewal(self) -> Self {
        PendingClaim { renews: false, ..self }
    }

    async fn request(&self, partition: u32, rid: &str) -> Result<Option<Held>> {
        let Queue { client, collection, ttl } = &self.queue;
        let parameters = [("op", "claim".to_owned()), ("ttl", duration_text(*ttl))]
            .into_iter()
            .chain(self.retries.parameters())
            .collect();
        let body = Body { payload: Some(self.worker.clone()), ..Body::default() };
        let key = client.options.keys.partition(Plane::Command, collection, Partition(partition));
        match client.send(collection, key, Request { parameters, body, wait: Duration::ZERO }, rid).await {
            Err(error) if error.code() == Some(Code::NotFound) || error.is_misdirected() => Ok(None),
            reply => Held::new(self.queue.clone(), &reply?).map(Some),
        }
    }

    /// Waits until any partition has work. Without a wait, ends the earlier peeks with this id.
    async fn peek(&self, wait: Duration, rid: &str) -> Result<Attempt> {
        let Queue { client, collection, .. } = &self.queue;
        let key = client.options.keys.all_partitions(Plane::Command, collection);
        let _pending = client.pending(&key);
        let call =
            client.call(key, &[("op", "peek"), ("wait", &format!("{}ms", millis(wait))), ("rid", rid)]);
        client.attempt_on(&client.session, Call { timeout: call.timeout + wait, ..call }).await
    }
}

impl IntoFuture for PendingClaim {
    type Output = Result<Option<Claim>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Search { wanted: self, rid: wire::generated_rid(), unsettled: BTreeSet::new(), is_peeking: false }
            .run()
            .boxed()
    }
}

/// A call in progress. All its requests share an id, so a claim whose reply was lost is found again.
struct Search {
    wanted: PendingClaim,
    rid: String,
    /// The partitions in which an object may be claimed for this call.
    unsettled: BTreeSet<u32>,
    is_peeking: bool,
}

/// The partitions to try next.
#[derive(Clone, Copy)]
enum Next {
    Any,
    One(u32),
    All,
}

impl Search {
    async fn run(mut self) -> Result<Option<Claim>> {
        let (started, wait, mut next) = (Instant::now(), self.wanted.wait, Next::Any);
        let left = || wait.saturating_sub(started.elapsed());
        loop {
            let is_last = left() < Duration::from_millis(1);
            match self.claim(if is_last { Next::All } else { next }).await {
                Ok(None) if !is_last => {}
                Err(error) if error.is_temporary() && !is_last && !left().is_zero() => {
                    tracing::warn!(%error, "failed to claim; retrying");
                    tokio::time::sleep(POLL.min(left())).await;
                }
                outcome => return outcome,
            }
            next = self.await_work(left().min(WAIT)).await?;
        }
    }

    async fn await_work(&mut self, wait: Duration) -> Result<Next> {
        self.is_peeking = true;
        let pause = tokio::time::sleep(POLL.min(wait));
        let next = match self.wanted.peek(wait, &self.rid).await? {
            Attempt::Answered(reply) => {
                let Queue { client, collection, .. } = &self.wanted.queue;
                self.is_peeking = client.known_partitions(collection) != Some(1);
                let partition = reply.key.rsplit('/').next().and_then(|partition| partition.parse().ok());
                return Ok(partition.map_or(Next::All, Next::One));
            }
            Attempt::Refused(refused) if refused.code == Code::InvalidKey => Next::All,
            Attempt::Refused(_) | Attempt::Nothing => Next::Any,
        };
        self.is_peeking = false;
        pause.await;
        Ok(next)
    }

    async fn claim(&mut self, next: Next) -> Result<Option<Claim>> {
        let Queue { client, collection, .. } = self.wanted.queue.clone();
        loop {
            let partitions = client.recent_partitions(&collection, WAIT).await?;
            let first = rand::random_range(0..partitions);
            match next {
                Next::Any => return self.claim_in(first).await,
                Next::One(partition) => return self.claim_in(partition).await,
                Next::All => {}
            }
            for partition in (first..partitions).chain(0..first) {
                if let Some(claim) = self.claim_in(partition).await? {
                    return Ok(Some(claim));
                }
            }
            // The collection may have been repartitioned.
            if client.meta(&collection).await?.partitions == partitions {
                return Ok(None);
            }
        }
    }

    async fn claim_in(&mut self, partition: u32) -> Result<Option<Claim>> {
        loop {
            self.unsettled.insert(partition);
            let held = self.wanted.request(partition, &self.rid).await;
            if matches!(held, Ok(None) | Err(ClientError::Refused(_))) {
                self.unsettled.remove(&partition);
            }
            let Some(held) = held? else { return Ok(None) };
            let claim = held.read(self.wanted.renews).await?;
            // After a repartition, a repeat in another partition could name this very claim. Any others expire.
            self.unsettled.clear();
            match claim {
                Some(claim) => return Ok(Some(claim)),
                None => self.rid = wire::generated_rid(),
            }
        }
    }
}

impl Drop for Search {
    fn drop(&mut self) {
        let (unsettled, is_peeking) = (std::mem::take(&mut self.unsettled), self.is_peeking);
        if unsettled.is_empty() && !is_peeking {
            return;
        }
        let (wanted, rid) = (self.wanted.clone(), std::mem::take(&mut self.rid));
        // After a failure, the claim expires, and the peek ends by itself.
        in_background(async move {
            for partition in unsettled {
                if let Ok(Some(held)) = wanted.request(partition, &rid).await {
                    drop(held.release().await);
                }
            }
            if is_peeking {
                drop(wanted.peek(Duration::ZERO, &rid).await);
            }
        });
    }
}
