//! A client that changes and reads the objects of the workload and records the results.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use odgm_checker::history::{Action, Answer, Operation, Wanted};
use odgm_shard_client::{Acknowledged, ClientError, Consistency, GridClient, Put, PutCondition};
use odgm_shard_protocol::protocol::{Code, Effect};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;

use super::connection::Connection;
use super::record::Record;
use super::workload::{COUNTERS, REGISTERS, Workload};
use crate::key;

/// Timeout of an operation, including retries. A retry gets the first outcome only within 60 s, and the last
/// retry needs time to complete.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(40);

/// State shared by the clients of a load.
#[derive(Debug)]
pub struct Shared {
    /// The objects that the clients use.
    pub workload: Workload,
    /// The results that the clients received.
    pub record: Record,
    /// Set to make the workers stop.
    pub(crate) stop: AtomicBool,
    /// Set once all workers have stopped.
    pub(crate) gone: AtomicBool,
    /// All generations below this one have been checked.
    pub(crate) closed: watch::Sender<u64>,
}

/// A client.
#[derive(Debug)]
pub(crate) struct Worker {
    number: usize,
    connection: Connection,
    shared: Arc<Shared>,
    random: StdRng,
    count: u64,
    /// The last revision seen for each object of the current generation.
    seen: HashMap<String, u64>,
    generation: u64,
    /// Maximum pause between two operations.
    pause: Duration,
}

impl Worker {
    pub(crate) fn new(
        number: usize,
        connection: Connection,
        shared: Arc<Shared>,
        seed: u64,
        pause: Duration,
    ) -> Self {
        let random = StdRng::seed_from_u64(seed ^ (number as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let seen = HashMap::new();
        Worker { number, connection, shared, random, count: 0, seen, generation: 0, pause }
    }

    /// Runs operations until asked to stop.
    pub(crate) async fn run(mut self) {
        while !self.shared.stop.load(Ordering::SeqCst) {
            let generation = self.shared.workload.enter(self.number);
            if generation != self.generation {
                (self.generation, self.seen) = (generation, HashMap::new());
            }
            let (object, action) = self.draw(generation);
            self.operate(object, action).await;
            self.shared.workload.leave(self.number);
            let pause = self.random.random_range(self.pause / 4..=self.pause);
            tokio::time::sleep(pause).await;
        }
        self.connection.close().await;
    }

    fn draw(&mut self, generation: u64) -> (String, Action) {
        let workload = &self.shared.workload;
        if self.random.random_ratio(3, 10) {
            let object = workload.counter(generation, self.random.random_range(0..COUNTERS));
            let read = self.random.random_ratio(1, 3);
            let by = self.random.random_range(1..=9);
            return (object, if read { Action::Read } else { Action::Increment { by } });
        }
        let object = workload.register(generation, self.random.random_range(0..REGISTERS));
        let revision = self.seen.get(&object).copied().unwrap_or(0);
        let condition = match self.random.random_range(0..100) {
            0..35 => return (object, Action::Read),
            35..43 => return (object, Action::Delete { if_revision: None }),
            43..48 => return (object, Action::Delete { if_revision: Some(revision) }),
            48..64 => Wanted::Revision(revision),
            64..72 => Wanted::Absent,
            72..78 => Wanted::Present,
            _ => Wanted::Nothing,
        };
        self.count += 1;
        (object, Action::Put { value: format!("{}-{}", self.number, self.count), condition })
    }

    /// Retries an operation until its outcome is known, and records the result.
    async fn operate(&mut self, object: String, action: Action) {
        self.count += 1;
        let rid = format!("t{}-{}", self.number, self.count);
        let began = Instant::now();
        let (mut called, mut unsure) = (began, false);
        let (answer, version) = loop {
            // Without a session, the operation cannot have taken effect.
            if let Some(client) = self.connection.client().await {
                let told = ask(client, &self.shared, &object, &action, &rid).await;
                match told {
                    Told::Answer(answer, version) => break (answer, version),
                    Told::NotNow => {}
                    Told::Unsure => unsure = true,
                }
            }
            if began.elapsed() > OPERATION_TIMEOUT {
                break (if unsure { Answer::Unknown } else { Answer::Refused }, None);
            }
            if action == Action::Read {
                // A read without a reply changed nothing, so only its last attempt counts.
                called = Instant::now();
            }
        };
        match &answer {
            Answer::Done { revision, .. }
            | Answer::Value { revision, .. }
            | Answer::Conflict { revision }
            | Answer::Exists { revision } => {
                self.seen.insert(object.clone(), *revision);
            }
            _ => {}
        }
        let workload = &self.shared.workload;
        let (called, answered) = (workload.nanos(called), workload.nanos(Instant::now()));
        let partition = workload.partition(&object);
        let client = self.number as u64;
        let operation = Operation { client, object, action, called, answered, answer };
        self.shared.record.add(partition, operation, version);
    }
}

/// The result of one round.
enum Told {
    /// A reply, with the object's version if it has one; 0 after a delete.
    Answer(Answer, Option<u64>),
    /// The operation did not take effect.
    NotNow,
    /// The operation may have taken effect.
    Unsure,
}

async fn ask(client: &GridClient, shared: &Shared, object: &str, action: &Action, rid: &str) -> Told {
    let (collection, key, rid) = (&shared.workload.collection, key(object), Some(rid));
    let told = match action {
        Action::Read => {
            return match client.get(collection, &key, Consistency::Linearizable).await {
                Ok(found) => {
                    let (value, revision) = (text(&found.value), found.revision);
                    Told::Answer(Answer::Value { value, revision }, Some(found.version))
                }
                Err(error) => refused(shared, object, error),
            };
        }
        Action::Put { value, condition } => {
            let condition = match condition {
                Wanted::Nothing => PutCondition::None,
                Wanted::Revision(revision) => PutCondition::Revision(*revision),
                Wanted::Absent => PutCondition::Absent,
                Wanted::Present => PutCondition::Present,
            };
            let put = Put { condition, ..Put::value(value.clone()) };
            client.put(collection, &key, put, rid).await
        }
        Action::Delete { if_revision } => client.delete(collection, &key, *if_revision, rid).await,
        Action::Increment { by } => client.increment(collection, &key, *by, rid).await,
    };
    match told {
        Ok(Acknowledged { revision, version, value, .. }) => {
            let value = matches!(action, Action::Increment { .. }).then(|| text(&value));
            let version = if matches!(action, Action::Delete { .. }) { 0 } else { version };
            Told::Answer(Answer::Done { revision, value }, Some(version))
        }
        Err(error) => refused(shared, object, error),
    }
}

fn refused(shared: &Shared, object: &str, error: ClientError) -> Told {
    let ClientError::Refused(refused) = error else {
        if matches!(error, ClientError::Invalid(_) | ClientError::Malformed(_)) {
            shared.record.violated(format!("{object}: {error}"));
        }
        return Told::Unsure;
    };
    let revision = refused.facts.get("revision").and_then(serde_json::Value::as_u64).unwrap_or(0);
    match refused.code {
        Code::NotFound => Told::Answer(Answer::Absent, None),
        Code::Conflict => Told::Answer(Answer::Conflict { revision }, None),
        Code::Exists => Told::Answer(Answer::Exists { revision }, None),
        Code::NotLeader | Code::Busy | Code::ReadOnly => Told::NotNow,
        code if code.applied() == Effect::Unknown => Told::Unsure,
        _ => {
            shared.record.violated(format!("{object}: unexpected rejection: {refused}"));
            Told::NotNow
        }
    }
}

fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value).into_owned()
}
