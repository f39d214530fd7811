//! The clock fault: clocks run an hour ahead and are then set back. Keys with a TTL must still expire on
//! time.

use std::ops::Range;
use std::time::{Duration, Instant};

use odgm_harness::key;
use odgm_shard_client::{Consistency, GridClient, Put};
use odgm_shard_protocol::object::CollectionName;
use rand::RngExt;

use crate::grid::EXPIRING;
use crate::nemesis::{Nemesis, RECOVERY};

const AHEAD: i64 = 3600;
/// How long the clocks stay ahead, in milliseconds.
const WRONG: Range<u64> = 1_000..8_000;
/// The TTL of the keys.
const TTL: Duration = Duration::from_secs(3);
/// Allowed delay of expiry on a busy machine, far less than the clock offset.
const LATE: Duration = Duration::from_secs(60);
/// Polling interval.
const PAUSE: Duration = Duration::from_millis(200);

impl Nemesis {
    /// Sets the clock of one node, or of all nodes, an hour ahead and then back.
    pub(crate) async fn set_clock_back(&mut self, node: usize) {
        let count = self.grid.count();
        let nodes = if self.random.random_bool(0.5) { node..node + 1 } else { 0..count };
        nodes.clone().for_each(|node| self.grid.set_clock(node, AHEAD));
        self.pass(WRONG).await;
        let strike = self.fired.values().sum::<u64>();
        self.put_expiring(&format!("before-{strike}")).await;
        nodes.for_each(|node| self.grid.set_clock(node, 0));
        self.put_expiring(&format!("after-{strike}")).await;
        for name in [format!("before-{strike}"), format!("after-{strike}")] {
            self.await_ends(&name).await;
        }
    }

    /// No other fault is active, so every put must be accepted.
    async fn put_expiring(&mut self, name: &str) {
        for collection in EXPIRING {
            let put = Put { ttl: Some(format!("{}s", TTL.as_secs())), ..Put::value("x") };
            let put = async |client: &GridClient, collection: &CollectionName| {
                client.put(collection, &key(name), put.clone(), None).await.map(drop)
            };
            if let Err(error) = self.ask(collection, RECOVERY, put).await {
                let wrong = format!("failed to put {collection}/{name} around a clock step: {error}");
                self.shared.record.violated(wrong);
            }
        }
    }

    async fn await_ends(&mut self, name: &str) {
        for collection in EXPIRING {
            let start = Instant::now();
            let find = async |client: &GridClient, collection: &CollectionName| {
                client.find(collection, &key(name), Consistency::Strongest).await.map(|found| found.is_some())
            };
            while self.ask(collection, RECOVERY, find).await != Ok(false) {
                if start.elapsed() > TTL + LATE {
                    let wrong = format!(
                        "{collection}/{name} with ttl {TTL:?} did not expire after a clock was set back"
                    );
                    self.shared.record.violated(wrong);
                    break;
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// Retries a request until it succeeds or times out.
    async fn ask<T>(
        &mut self,
        collection: &str,
        retry_timeout: Duration,
        question: impl AsyncFn(&GridClient, &CollectionName) -> odgm_shard_client::Result<T>,
    ) -> Result<T, String> {
        let collection = CollectionName::parse(collection).map_err(|error| error.to_string())?;
        let start = Instant::now();
        loop {
            let outcome = match self.grid.client().await {
                Some(client) => question(client, &collection).await.map_err(|error| error.to_string()),
                None => Err("no node accepts connections".to_owned()),
            };
            match outcome {
                Err(_) if start.elapsed() < retry_timeout => {
                    tokio::time::sleep(Duration::from_millis(100)).await
                }
                outcome => return outcome,
            }
        }
    }
}
