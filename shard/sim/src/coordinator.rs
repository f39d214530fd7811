//! Simulated clients that use locks, work queues and merges as docs/reference/protocol.md describes them.
//!
//! A claim takes any object of its partition, so a group has either a queue, or locks and documents.

mod locks;
mod merges;
mod queue;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use odgm_checker::coordination::{Observation, Write};
use odgm_shard_protocol::object::{ObjectId, ObjectKey, partition_of};
use odgm_shard_protocol::protocol::reply::{Answer, decode};
use odgm_shard_protocol::protocol::{Code, Keys, Plane, Refusal};
use odgm_transport::Session;
use odgm_transport::session::{Call, Sample};
use openraft_rt::AsyncRuntime;

use super::client::{ATTEMPT, RETRY_TIMEOUT};
use super::cluster::Cluster;
use super::facts::{Seen, Spot};
use super::fault_kind::Kind;
use super::replica::{SERVER_TIMEOUT, partition};
use super::runtime::SimulatedRuntime;
use super::world;

/// How long a healed cluster may take to grant a lock or to offer the remaining items of a queue.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(30);

/// What a client does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Locker,
    /// Lets one long lease after another expire, so that one is pending at every step and election.
    Keeper,
    Merger,
    Producer,
    Worker,
}

/// A client of one group.
pub(crate) struct Coordinator {
    cluster: Arc<Cluster>,
    group: u64,
    number: u64,
    role: Role,
    session: Arc<dyn Session>,
    keys: Keys,
    count: u64,
}

/// The outcome of a request.
enum Reply {
    Done(Box<Sample>),
    /// The state machine rejected the request.
    Refused(Refusal),
    /// The request may or may not take effect.
    Unknown,
}

/// A query without its timeout.
struct Request<'a> {
    plane: Plane,
    /// An object or an entry; `None` for the partition.
    key: Option<&'a str>,
    parameters: String,
    payload: Option<String>,
    /// How long the node may hold the request.
    wait: Duration,
}

impl<'a> Request<'a> {
    fn command(key: &'a str, parameters: String, payload: Option<String>) -> Self {
        Request { plane: Plane::Command, key: Some(key), parameters, payload, wait: Duration::ZERO }
    }
}

impl Coordinator {
    /// Runs the clients of a group until the given time. Returns one of them for [`Coordinator::audit`].
    pub(crate) async fn run_group(cluster: Arc<Cluster>, group: u64, until: Duration) -> Self {
        let roles = match world::one_in(3) {
            true => [(Role::Worker, cluster.around.plan.clients), (Role::Producer, 1)],
            false => [(Role::Locker, cluster.around.plan.clients + 1), (Role::Merger, 2)],
        };
        let keeps = roles[0].0 == Role::Locker && has_keeper(&cluster);
        let roles = roles.into_iter().flat_map(|(role, count)| (0..count).map(move |_| role));
        let roles = roles.chain(keeps.then_some(Role::Keeper));
        let clients = (group * 100 + 1..).zip(roles).map(|(number, role)| {
            let session = cluster.around.front.session(&format!("client-{group}-{number}"));
            let keys = Keys::new("odgm").expect("one concrete chunk is a root");
            let client =
                Coordinator { cluster: cluster.clone(), group, number, role, session, keys, count: 0 };
            SimulatedRuntime::spawn(client.run(until))
        });
        let clients: Vec<_> = clients.collect();
        join_all(clients).await.into_iter().flatten().next().expect("clients are never cancelled")
    }

    async fn run(mut self, until: Duration) -> Self {
        while world::now() < until {
            SimulatedRuntime::sleep(millis(0, 80)).await;
            if self.cluster.is_idle() || self.cluster.only_reads() {
                continue;
            }
            match self.role {
                Role::Locker => self.use_lock(until).await,
                Role::Keeper => self.keep_lock(until).await,
                Role::Merger => self.merge().await,
                Role::Producer => self.produce().await,
                Role::Worker => self.work().await,
            }
        }
        self
    }

    /// Checks a healed group whose clients have stopped. Leaves no key that could expire.
    pub(crate) async fn audit(mut self) {
        match self.role {
            Role::Locker | Role::Keeper | Role::Merger => {
                self.acquire_every_lock().await;
                self.read_documents().await;
            }
            Role::Producer | Role::Worker => self.drain().await,
        }
        // The events of the last changes are still in flight.
        SimulatedRuntime::sleep(Duration::from_millis(100)).await;
    }

    fn see(&self, seen: Seen) {
        self.cluster.around.oracle.see(Spot { node: 0, group: self.group }, seen);
    }

    /// Records a change, unless it was refused.
    fn record(&self, object: &str, reply: &Reply, observation: impl FnOnce(Write) -> Observation) {
        if !matches!(reply, Reply::Refused(_)) {
            let acknowledged = matches!(reply, Reply::Done(_));
            let write = Write { object: object.to_owned(), client: self.number, acknowledged };
            self.see(Seen::Observed(observation(write)));
        }
    }

    /// Returns a name in this client's partition.
    fn name(&self, prefix: &str, number: u64) -> String {
        let partitions = u32::try_from(self.cluster.around.plan.shards).unwrap_or(1);
        let is_ours = |name: &String| {
            ObjectId::parse(name).is_ok_and(|id| partition_of(&id, partitions) == partition(self.group))
        };
        let mut names = (0..).map(|salt| format!("{prefix}{number}-{salt}"));
        names.find(is_ours).expect("some name maps to this partition")
    }

    fn next_rid(&mut self) -> String {
        self.count += 1;
        format!("rid-{}-{}", self.number, self.count)
    }

    /// Sends a command on one key with a new request id, until its outcome is known.
    async fn command(&mut self, key: &str, parameters: &str, payload: Option<String>) -> Reply {
        let parameters = format!("{parameters};rid={}", self.next_rid());
        self.retry(&Request::command(key, parameters, payload)).await
    }

    async fn retry(&self, request: &Request<'_>) -> Reply {
        let deadline = world::now() + RETRY_TIMEOUT;
        loop {
            match self.attempt(request).await {
                Reply::Unknown if world::now() < deadline => SimulatedRuntime::sleep(millis(5, 150)).await,
                reply => return reply,
            }
        }
    }

    async fn attempt(&self, request: &Request<'_>) -> Reply {
        let (collection, partition) = (&self.cluster.around.collection, partition(self.group));
        let key = match request.key.map(str::parse::<ObjectKey>) {
            Some(key) => self.keys.object(request.plane, collection, partition, &key.expect("a valid name")),
            None => self.keys.partition(request.plane, collection, partition),
        };
        let mut call = Call::new(key, ATTEMPT + request.wait);
        call.parameters = format!("{};timeout={}ms", request.parameters, SERVER_TIMEOUT.as_millis());
        call.payload = request.payload.clone().map(Bytes::from);
        let Ok(mut replies) = self.session.call(call) else { return Reply::Unknown };
        while let Some(reply) = replies.next().await {
            match decode(reply) {
                Answer::Sample(sample) => return Reply::Done(Box::new(sample)),
                Answer::Refused(refused) => match refused.code {
                    Code::NotFound | Code::Conflict | Code::Locked => return Reply::Refused(refused),
                    code if code.retry() || code == Code::Internal => {}
                    _ => self.see(Seen::Failed { reason: format!("{}: {refused}", request.parameters) }),
                },
                Answer::End(_) | Answer::Foreign(_) => {}
            }
        }
        Reply::Unknown
    }
}

fn has_keeper(cluster: &Cluster) -> bool {
    cluster.around.plan.faults.contains(&Kind::ClockSet)
}

fn millis(low: u64, high: u64) -> Duration {
    Duration::from_millis(world::between(low, high))
}

/// Returns a time to live. Most expire several times in a run, and some outlast an election.
fn random_ttl() -> Duration {
    if world::one_in(4) { millis(1_500, 3_000) } else { millis(100, 600) }
}
