//! The clients of work queues. A worker waits, renews, returns, fails and finishes, and sometimes stalls or vanishes.

use std::time::{Duration, Instant};

use odgm_checker::coordination::{Attempt, Observation};
use odgm_shard_client::{self as client, Claim};
use rand::RngExt;

use super::{Coordinator, QUEUES};

/// Bounds of the time to live of a claim, in milliseconds.
const TTL_MS: std::ops::Range<u64> = 500..2_000;
const RETRY_DELAY: Duration = Duration::from_millis(200);

impl Coordinator {
    pub(super) async fn produce(&mut self) -> client::Result<()> {
        let (queue, item) = (self.any_queue(), format!("item{}-{}", self.number, self.count));
        let put = self.collection(queue).await?.put(&item, "work").await;
        self.record(item, put, Observation::Produced)
    }

    pub(super) async fn work(&mut self) -> client::Result<()> {
        let (queue, ttl, wait) = (self.any_queue(), self.millis(TTL_MS), self.millis(0..400));
        let pending = self.collection(queue).await?.claim(ttl).worker(self.number.to_string()).wait(wait);
        let pending = if self.random.random_bool(0.5) { pending.without_renewal() } else { pending };
        let Some(mut claim) = pending.retry_delay(RETRY_DELAY).await? else { return Ok(()) };
        let attempt = Attempt {
            object: claim.id().to_string(),
            number: claim.attempt(),
            time: self.shared.workload.nanos(Instant::now()),
        };
        self.shared.record.observe(Observation::Claimed(attempt.clone()));
        if self.random.random_ratio(1, 20) {
            // A worker that stalls tries to finish an item that another has claimed since.
            tokio::time::sleep(ttl + self.millis(0..1_000)).await;
        } else if self.random.random_ratio(1, 4) {
            claim.renew().await?;
        }
        match self.random.random_range(0..12) {
            // Without its session, the worker cannot release the claim, which must expire.
            0 if self.random.random_bool(0.5) => {
                self.connection.close().await;
                Ok(())
            }
            0 => Ok(()),
            1 => claim.release().await,
            2 | 3 => {
                // As for a lock, a tenth is left for the clocks.
                let time = self
                    .shared
                    .workload
                    .nanos(Instant::now() + RETRY_DELAY * 9 / 10 * (1 << (attempt.number - 1).min(8)));
                claim.fail("torture").await?;
                self.shared.record.observe(Observation::Failed(Attempt { time, ..attempt }));
                Ok(())
            }
            _ => self.finish(claim).await,
        }
    }

    /// Finishes items until the queues are empty. An item that is never offered again prevents that.
    pub(super) async fn drain(&mut self) -> client::Result<()> {
        for name in QUEUES {
            let queue = self.collection(name).await?;
            loop {
                match queue.claim(Duration::from_secs(10)).wait(Duration::from_millis(200)).await? {
                    Some(claim) => self.finish(claim).await?,
                    None if is_empty(&queue).await? => break,
                    None => {}
                }
            }
        }
        self.shared.record.observe(Observation::Drained);
        Ok(())
    }

    async fn finish(&self, claim: Claim) -> client::Result<()> {
        let item = claim.id().to_string();
        self.record(item, claim.finish().await, Observation::Finished)
    }

    fn any_queue(&mut self) -> &'static str {
        QUEUES[self.random.random_range(0..QUEUES.len())]
    }
}

async fn is_empty(queue: &client::Collection<'_>) -> client::Result<bool> {
    let mut lister = queue.list("**");
    while let Some(page) = lister.next_page().await? {
        if !page.objects.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}
