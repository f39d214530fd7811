//! Work queues: claims the oldest unclaimed object of a collection's partitions.

mod by_revision;
mod held;
mod search;
mod target;

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use odgm_shard_protocol::model::{ClaimEntry, Failure, Retries};
use odgm_shard_protocol::object::ObjectId;
use odgm_shard_protocol::protocol::parameters::millis;

pub use self::held::Claim;
use self::search::Wanted;
use self::target::Queue;
use super::collection::invalid;
use super::lease::THIS_PROCESS;
use super::{Collection, Result};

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
    ///     let ended = match delivered {
    ///         Ok(()) => order.finish().await,
    ///         Err(error) => order.fail(&error.to_string()).await,
    ///     };
    ///     if let Err(error) = ended {
    ///         eprintln!("the order may be offered again: {error}");
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn claim(&self, ttl: Duration) -> PendingClaim {
        let queue = Queue { client: self.client.clone(), collection: self.name.clone(), ttl };
        PendingClaim(Wanted {
            queue,
            worker: THIS_PROCESS.clone(),
            wait: Duration::ZERO,
            retries: Retries::default(),
            renews: true,
        })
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
pub struct PendingClaim(Wanted);

impl PendingClaim {
    /// Sets the value of the entry `claim`, by default `HOST:PID`. At most 4 KiB.
    pub fn worker(self, worker: impl Into<Bytes>) -> Self {
        PendingClaim(Wanted { worker: worker.into(), ..self.0 })
    }

    /// Waits up to this long for an object, also through outages.
    pub fn wait(self, wait: Duration) -> Self {
        PendingClaim(Wanted { wait, ..self.0 })
    }

    /// Sets the object aside once this many attempts have failed or expired. By default there is no limit.
    pub fn max_attempts(mut self, attempts: u64) -> Self {
        self.0.retries.max_attempts = Some(attempts);
        self
    }

    /// Sets the delay after the first failed attempt, by default 1 s. It doubles with each of the next eight.
    pub fn retry_delay(mut self, delay: Duration) -> Self {
        self.0.retries.delay_ms = millis(delay);
        self
    }

    /// Leaves renewals to [`Claim::renew`], so that the claim of a worker that hangs expires.
    pub fn without_renewal(self) -> Self {
        PendingClaim(Wanted { renews: false, ..self.0 })
    }
}

impl IntoFuture for PendingClaim {
    type Output = Result<Option<Claim>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.0.search().boxed()
    }
}
