//! Limits how many pages a gateway requests at once, so that a thousand of its callers neither fill its memory nor
//! the queues of the shards.

use tokio::sync::{Semaphore, SemaphorePermit};
use xxhash_rust::xxh3::xxh3_64;

use crate::object::{CollectionName, Partition};

/// Partitions are spread over lanes, so that one that is unavailable delays few others.
const LANES: usize = 8;
/// Number of concurrent requests in a lane.
const TURNS: usize = 2;

/// The turns to request a page.
#[derive(Debug)]
pub struct Turns([Semaphore; LANES]);

impl Default for Turns {
    fn default() -> Self {
        Turns(std::array::from_fn(|_| Semaphore::new(TURNS)))
    }
}

impl Turns {
    /// Waits for a turn, in the order of the calls. Cancel-safe.
    pub async fn take(&self, collection: &CollectionName, partition: Partition) -> SemaphorePermit<'_> {
        let lane = xxh3_64(collection.as_str().as_bytes()).wrapping_add(partition.0.into()) % LANES as u64;
        self.0[lane as usize].acquire().await.expect("the semaphore is never closed")
    }
}
