//! Clients that use locks, work queues and merges through the Rust client, and record what they observe.

mod locks;
mod merges;
mod queues;
mod samples;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use odgm_checker::coordination::{Observation, Write};
use odgm_shard_client::{self as client, ClientError, Collection};
use odgm_shard_protocol::protocol::Code;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::connection::Connection;
use super::worker::Shared;

/// The collections that these clients need, with their numbers of partitions. They must be of kind `raft` and
/// empty. The client waits for a claim differently in one partition and in several.
pub const COORDINATION_COLLECTIONS: [(&str, u32); 4] =
    [(LOCKS, 1), (QUEUES[0], 1), (QUEUES[1], 2), (SAMPLES, 1)];
/// The one of them that must capture the keys below its name.
pub const SAMPLES: &str = "samples";
/// The collection of the locks and the documents.
pub(super) const LOCKS: &str = "locks";
const QUEUES: [&str; 2] = ["queue", "queues"];

/// The role of each client.
pub(super) const ROLES: [Role; 10] = {
    use Role::{Locker, Merger, Producer, Sampler, Worker};
    [Locker, Locker, Locker, Locker, Merger, Merger, Producer, Worker, Worker, Sampler]
};

/// What a client does.
#[derive(Debug, Clone, Copy)]
pub(super) enum Role {
    Locker,
    Merger,
    Producer,
    Worker,
    Sampler,
}

/// A client.
#[derive(Debug)]
pub(super) struct Coordinator {
    number: u64,
    connection: Connection,
    shared: Arc<Shared>,
    random: StdRng,
    count: u64,
}

impl Coordinator {
    pub(super) fn new(number: usize, connection: Connection, shared: Arc<Shared>, seed: u64) -> Self {
        let number = number as u64;
        let random = StdRng::seed_from_u64(seed ^ (number + 1).wrapping_mul(0xbf58_476d_1ce4_e5b9));
        Coordinator { number, connection, shared, random, count: 0 }
    }

    /// Plays a role until asked to stop.
    pub(super) async fn run(mut self, role: Role) {
        while !self.shared.stop.load(Ordering::SeqCst) {
            self.count += 1;
            let (done, pause) = match role {
                Role::Locker => (self.use_lock().await, 20..200),
                Role::Merger => (self.merge().await, 50..250),
                Role::Producer => (self.produce().await, 100..400),
                Role::Worker => (self.work().await, 0..50),
                Role::Sampler => (self.overwrite_samples().await, 100..400),
            };
            if let Err(error) = done {
                self.check(&error);
            }
            tokio::time::sleep(self.millis(pause)).await;
        }
        self.connection.close().await;
    }

    /// Checks a healed cluster whose clients have stopped. Retries until the caller gives up.
    pub(super) async fn audit(mut self) {
        while let Err(error) = self.acquire_every_lock().await {
            self.check(&error);
        }
        while let Err(error) = self.drain().await {
            self.check(&error);
        }
        while let Err(error) = self.read_overwritten().await {
            self.check(&error);
        }
        while let Err(error) = self.read_documents().await {
            self.check(&error);
        }
        self.connection.close().await;
    }

    /// Reports errors that no fault explains.
    fn check(&self, error: &ClientError) {
        match (error, error.code()) {
            (ClientError::Malformed(_), _) => self.shared.record.violated(error.to_string()),
            (_, None) => {}
            // A node that was replaced may not know the collection yet.
            (_, Some(code)) if code.retry() || matches!(code, Code::Conflict | Code::NoCollection) => {}
            (_, Some(_)) => self.shared.record.violated(format!("unexpected rejection: {error}")),
        }
    }

    async fn collection(&mut self, name: &str) -> client::Result<Collection<'static>> {
        let unreachable = ClientError::Unknown { waited: Duration::ZERO, last: None, rid: None };
        self.connection.client().await.ok_or(unreachable)?.collection(name)
    }

    /// Records a change, unless its condition did not hold. Any other failure leaves its outcome unknown.
    fn record<T>(
        &self,
        object: String,
        outcome: client::Result<T>,
        observation: impl FnOnce(Write) -> Observation,
    ) -> client::Result<()> {
        if outcome.as_ref().err().and_then(ClientError::code) != Some(Code::Conflict) {
            let write = Write { object, client: self.number, acknowledged: outcome.is_ok() };
            self.shared.record.observe(observation(write));
        }
        outcome.map(drop)
    }

    fn millis(&mut self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.random.random_range(range))
    }
}
