//! Limits how many pages of a partition a gateway requests at once, so that a thousand of its callers neither fill
//! its memory nor the queues of the shards. Partitions are independent: one that is unavailable delays no other.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use odgm_shard_protocol::object::{CollectionName, Partition};
use odgm_storage_base::unpoisoned::Unpoisoned;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Number of concurrent requests to a partition.
const TURNS: usize = 4;
/// Time after which a request lets another one start. It is a long scan, or waits for its partition.
const SLOW: Duration = Duration::from_millis(250);

/// The turns to request a page, for each partition that is in use.
#[derive(Debug, Default)]
pub struct Turns(Mutex<HashMap<(CollectionName, Partition), Weak<Semaphore>>>);

/// The right to send one request.
#[derive(Debug)]
pub struct Turn(OwnedSemaphorePermit);

impl Turns {
    /// Waits for a turn, in the order of the calls. Cancel-safe.
    pub async fn take(&self, collection: &CollectionName, partition: Partition) -> Turn {
        let permit = self.of((collection.clone(), partition)).acquire_owned().await;
        Turn(permit.expect("the semaphore is never closed"))
    }

    fn of(&self, key: (CollectionName, Partition)) -> Arc<Semaphore> {
        let mut all = self.0.lock().unpoisoned();
        all.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            all.retain(|_, turns| turns.strong_count() > 0);
            let turns = Arc::new(Semaphore::new(TURNS));
            all.insert(key, Arc::downgrade(&turns));
            turns
        })
    }
}

impl Turn {
    /// Runs a request, and passes the turn on when it ends or is slow.
    pub async fn run<T>(self, request: impl Future<Output = T>) -> T {
        let mut request = pin!(request);
        let quick = tokio::time::timeout(SLOW, &mut request).await;
        drop(self.0);
        match quick {
            Ok(result) => result,
            Err(_) => request.await,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_that_hang_delay_only_their_own_partition_and_only_briefly() {
        let (turns, began) = (Turns::default(), Instant::now());
        let [a, b] = ["a", "b"].map(|name| CollectionName::parse(name).unwrap());
        for _ in 0..TURNS {
            tokio::spawn(turns.take(&a, Partition(0)).await.run(std::future::pending::<()>()));
        }
        let is_free =
            |collection, partition| turns.take(collection, Partition(partition)).now_or_never().is_some();
        assert!(!is_free(&a, 0) && (1..100).all(|partition| is_free(&a, partition)) && is_free(&b, 0));
        drop(turns.take(&a, Partition(0)).await);
        assert_eq!(began.elapsed(), SLOW);
    }
}
