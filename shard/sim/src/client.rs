//! Simulated clients, which run random operations and interpret the responses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odgm_checker::history::{Action, Answer, Operation, Wanted, nanos, text_of};
use odgm_shard_protocol::object::{ObjectId, ObjectKey, Value, partition_of};
use odgm_shard_protocol::protocol::reply::{self, decode, decode_done, decode_record};
use odgm_shard_protocol::protocol::{
    Attachment, Code, Consistency, Effect, Keys, Plane, ReadParameters, encode_command,
};
use odgm_shard_server::cluster::Replication;
use odgm_shard_server::state::{Command, Condition, Operation as Change};
use odgm_transport::Session;
use odgm_transport::session::{Call, Congestion, Declaration, Priority, Sample};
use openraft_rt::AsyncRuntime;

use super::cluster::Cluster;
use super::facts::{Seen, Spot};
use super::fault_kind::Kind;
use super::replica::{SERVER_TIMEOUT, partition};
use super::runtime::SimulatedRuntime;
use super::world;

/// Timeout of one attempt. It is longer than the server's timeout.
pub(super) const ATTEMPT: Duration = Duration::from_millis(1_100);
/// How long an operation is retried.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(6);

/// A client of one group.
pub(crate) struct Client {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) number: u64,
    pub(crate) group: u64,
    pub(crate) session: Arc<dyn Session>,
    keys: Keys,
    count: u64,
    /// Observed revisions, for use in conditions.
    known: BTreeMap<String, u64>,
    /// The time since which requests have gone unanswered, by object.
    silent: BTreeMap<String, Duration>,
}

/// The outcome of one attempt.
enum Attempt {
    /// A definite result, with the timestamp of the value written or read, if any.
    Decided(Answer, u64),
    /// The server reported that this attempt had no effect.
    NotNow,
    /// The server reported that the outcome is unknown.
    Unsure,
    Silence,
}

/// Returns the registers and the counters of a group.
pub(crate) fn objects(cluster: &Cluster, group: u64) -> (Vec<String>, Vec<String>) {
    let plan = &cluster.around.plan;
    let partitions = u32::try_from(plan.shards).unwrap_or(1);
    let of_group = |kind: &'static str| {
        let names = (0..).map(move |number| format!("{kind}{number}"));
        let ours = names.filter(|name| {
            ObjectId::parse(name).is_ok_and(|id| partition_of(&id, partitions) == partition(group))
        });
        ours.take(usize::try_from(plan.objects).unwrap_or(1)).collect()
    };
    (of_group("register"), of_group("number"))
}

/// Returns the name of a client on its network.
pub(crate) fn session_name(group: u64, number: u64) -> String {
    format!("client-{group}-{number}")
}

impl Client {
    pub(crate) fn new(cluster: Arc<Cluster>, group: u64, number: u64) -> Self {
        let session = cluster.around.front.session(&session_name(group, number));
        let keys = Keys::new("odgm").expect("one concrete chunk is a root");
        Client {
            cluster,
            number,
            group,
            session,
            keys,
            count: 0,
            known: BTreeMap::new(),
            silent: BTreeMap::new(),
        }
    }

    fn at(&self) -> Spot {
        Spot { node: 0, group: self.group }
    }

    /// Returns whether the replicas of the group may diverge, which rules out conditional operations.
    fn diverges(&self) -> bool {
        matches!(self.cluster.around.plan.kind, Replication::Mst | Replication::Eventual)
    }

    /// Runs random operations until the given time.
    pub(crate) async fn run(mut self, until: Duration) -> Self {
        let (registers, numbers) = objects(&self.cluster, self.group);
        let diverges = self.diverges();
        let lasts = self.cluster.around.plan.faults.contains(&Kind::ClockSet);
        while world::now() < until {
            let pause = if world::one_in(4) { world::between(0, 200) } else { world::between(0, 20) };
            SimulatedRuntime::sleep(Duration::from_millis(pause)).await;
            if self.cluster.is_idle() {
                continue;
            }
            let only_reads = self.cluster.only_reads();
            if lasts && !only_reads && world::one_in(10) {
                // The final check only tests whether any of these puts remains.
                let _ = self.put_for(Duration::from_millis(world::between(100, 2_000)), ATTEMPT).await;
                continue;
            }
            if !diverges && !only_reads && world::one_in(8) {
                self.publish(None);
            }
            let counts = !diverges && world::one_in(3);
            let from = if counts { &numbers } else { &registers };
            let object = from[usize::try_from(world::below(from.len() as u64)).unwrap_or(0)].clone();
            if !diverges && world::one_in(10) {
                self.read_locally(&object).await;
                continue;
            }
            let action = if only_reads { Action::Read } else { self.choose(&object, counts) };
            self.operate(&object, action).await;
        }
        self
    }

    /// Puts a key that expires.
    pub(crate) async fn put_for(&mut self, ttl: Duration, retry_timeout: Duration) -> Answer {
        self.count += 1;
        let (rid, began) = (format!("rid-{}-{}", self.number, self.count), world::now());
        let value = Value { payload: Bytes::from(rid.clone()), ..Value::default() };
        let ttl_ms = u64::try_from(ttl.as_millis()).ok();
        let change = Change::Put { key: self.lasting(), value, ttl_ms, condition: Condition::None };
        loop {
            let call = self.command(&self.lasting(), change.clone(), &rid);
            match self.ask(call).await.1 {
                Attempt::Decided(answer, _) => return answer,
                _ if world::now() >= began + retry_timeout => return Answer::Refused,
                _ => SimulatedRuntime::sleep(Duration::from_millis(100)).await,
            }
        }
    }

    /// Returns the key that is only ever put with a ttl.
    pub(crate) fn lasting(&self) -> ObjectKey {
        self.own_key("lasting")
    }

    /// Returns a key of this group that no recorded operation uses.
    pub(crate) fn own_key(&self, name: &str) -> ObjectKey {
        let partitions = u32::try_from(self.cluster.around.plan.shards).unwrap_or(1);
        let names = (0..).filter_map(|number| ObjectId::parse(&format!("{name}{number}")).ok());
        let mut ours = names.filter(|id| partition_of(id, partitions) == partition(self.group));
        ObjectKey { object: ours.next().expect("some name maps to this partition"), entry: None }
    }

    /// Sends a plain put with a new value, to a key of this group or to a captured key. Returns the value.
    pub(crate) fn publish(&self, captured: Option<String>) -> String {
        // A captured sample may be stored twice, so `ExactlyOnce` must skip it.
        let value = format!("{}{:x}", if captured.is_some() { 's' } else { 'c' }, world::random());
        let own = || {
            self.keys.object(
                Plane::Data,
                &self.cluster.around.collection,
                partition(self.group),
                &self.own_key("plain"),
            )
        };
        let key = captured.and_then(|key| key.try_into().ok()).unwrap_or_else(own);
        self.send_sample(key, Some(&value));
        value
    }

    /// Sends a put, or without a value a delete.
    pub(crate) fn send_sample(&self, key: odgm_transport::KeyExpr<'static>, value: Option<&str>) {
        let sample = Sample {
            key,
            payload: value.map(|value| value.to_owned().into()),
            encoding: String::new(),
            attachment: None,
            timestamp: None,
        };
        // The session is open for the whole run.
        let _ = self.session.publish(sample, Priority::Data, Congestion::Block);
    }

    /// Retries an unrecorded operation. Returns `None` if it stays undecided.
    pub(crate) async fn decide(&self, object: &str, action: &Action) -> Option<Answer> {
        let (rid, deadline) = (format!("rid-{:x}", world::random()), world::now() + RETRY_TIMEOUT);
        while world::now() < deadline {
            if let Attempt::Decided(answer, _) =
                self.ask(self.call(object, action, &rid, self.consistency())).await.1
            {
                return Some(answer);
            }
            SimulatedRuntime::sleep(Duration::from_millis(50)).await;
        }
        None
    }

    /// Returns the value of the key that plain puts write.
    pub(crate) async fn published(&self) -> Option<String> {
        let call = self.call(self.own_key("plain").object.as_str(), &Action::Read, "", Consistency::Local);
        if let Attempt::Decided(Answer::Value { value, .. }, _) = self.ask(call).await.1 {
            Some(value)
        } else {
            None
        }
    }

    /// Makes one attempt at an unrecorded read or write, and returns whether it was served.
    pub(crate) async fn is_served(&self, action: &Action) -> bool {
        let consistency = self.consistency();
        let call = self.call(
            self.own_key("plain").object.as_str(),
            action,
            &format!("rid-{:x}", world::random()),
            consistency,
        );
        matches!(self.ask(call).await.1, Attempt::Decided(..))
    }

    /// Checks that a key expires on time after the cluster has healed.
    pub(crate) async fn check_ttl(&mut self) {
        let written = self.put_for(Duration::from_secs(1), RETRY_TIMEOUT).await;
        SimulatedRuntime::sleep(Duration::from_secs(5)).await;
        let consistency = self.consistency();
        let object = self.lasting().object.to_string();
        let began = world::now();
        let read = loop {
            match self.ask(self.call(&object, &Action::Read, "", consistency)).await.1 {
                Attempt::Decided(answer, _) => break answer,
                _ if world::now() >= began + RETRY_TIMEOUT => break Answer::Unknown,
                _ => SimulatedRuntime::sleep(Duration::from_millis(100)).await,
            }
        };
        self.cluster.around.oracle.see(self.at(), Seen::Lasted { written, read });
    }

    /// Reads every object.
    pub(crate) async fn read_all(&mut self) {
        let (registers, numbers) = objects(&self.cluster, self.group);
        for object in registers.into_iter().chain(numbers) {
            self.operate(&object, Action::Read).await;
        }
    }

    fn choose(&mut self, object: &str, counts: bool) -> Action {
        let revision = self.known.get(object).copied().unwrap_or(0);
        match world::below(10) {
            4 if self.diverges() => Action::Delete { if_revision: None },
            0..=3 => Action::Read,
            4 if counts && world::one_in(4) => Action::Delete { if_revision: None },
            _ if counts => Action::Increment { by: i64::try_from(world::between(1, 9)).unwrap_or(1) },
            4 => Action::Delete { if_revision: world::one_in(2).then_some(revision).filter(|r| *r > 0) },
            choice => {
                self.count += 1;
                let value = format!("c{}-{}", self.number, self.count);
                let condition = match choice {
                    _ if self.diverges() => Wanted::Nothing,
                    5 => Wanted::Absent,
                    6 => Wanted::Present,
                    7 => Wanted::Revision(revision),
                    _ => Wanted::Nothing,
                };
                Action::Put { value, condition }
            }
        }
    }

    /// Retries an operation until it is decided, as clients are advised to, and reports the result to the
    /// oracle.
    async fn operate(&mut self, object: &str, action: Action) {
        self.count += 1;
        let rid = format!("rid-{}-{}", self.number, self.count);
        let began = world::now();
        let (mut called, mut unsure) = (began, false);
        let (answer, time) = loop {
            let attempt = self.attempt(object, &action, &rid).await;
            match attempt {
                Attempt::Decided(answer, time) => break (answer, time),
                Attempt::NotNow => {}
                Attempt::Unsure | Attempt::Silence => unsure = true,
            }
            if world::now() > began + RETRY_TIMEOUT {
                break (if unsure { Answer::Unknown } else { Answer::Refused }, 0);
            }
            SimulatedRuntime::sleep(Duration::from_millis(world::between(5, 150))).await;
            if action == Action::Read {
                // An unanswered read is treated as if it never happened.
                called = world::now();
            }
        };
        match &answer {
            Answer::Done { revision, .. } | Answer::Value { revision, .. } => {
                self.known.insert(object.to_owned(), *revision);
            }
            Answer::Conflict { revision } | Answer::Exists { revision } => {
                self.known.insert(object.to_owned(), *revision);
            }
            _ => {}
        }
        let operation = self.operation(object, action, called, answer);
        let seen = match self.diverges() {
            true => Seen::Stamped { operation, time },
            false => Seen::Answered { operation },
        };
        self.cluster.around.oracle.see(self.at(), seen);
    }

    fn operation(&self, object: &str, action: Action, called: Duration, answer: Answer) -> Operation {
        Operation {
            client: self.number,
            object: object.to_owned(),
            action,
            called: nanos(called),
            answered: nanos(world::now()),
            answer,
        }
    }

    async fn attempt(&mut self, object: &str, action: &Action, rid: &str) -> Attempt {
        let since = world::now();
        let consistency = self.consistency();
        let (answered, attempt) = self.ask(self.call(object, action, rid, consistency)).await;
        if answered {
            self.silent.remove(object);
        } else {
            let since = *self.silent.entry(object.to_owned()).or_insert(since);
            let serving = self.cluster.serving_since(self.group);
            let reachable = serving.is_some_and(|serving| serving <= since);
            // Measure the silence from the time a replica started serving, if that is later.
            let waited = world::now() - serving.map_or(since, |serving| serving.max(since));
            let object = object.to_owned();
            if serving.is_some() && waited >= Duration::from_secs(3) && !reachable {
                self.silent.insert(object.clone(), world::now());
            }
            self.cluster.around.oracle.see(self.at(), Seen::Unanswered { object, waited, reachable });
        }
        attempt
    }

    async fn read_locally(&mut self, object: &str) {
        let called = world::now();
        let (_, attempt) = self.ask(self.call(object, &Action::Read, "", Consistency::Local)).await;
        if let Attempt::Decided(answer, _) = attempt {
            let operation = self.operation(object, Action::Read, called, answer);
            self.cluster.around.oracle.see(self.at(), Seen::ReadLocally { operation });
        }
    }

    /// Returns the strongest consistency that the collection offers.
    fn consistency(&self) -> Consistency {
        if self.diverges() { Consistency::Local } else { Consistency::Linearizable }
    }

    fn call(&self, object: &str, action: &Action, rid: &str, consistency: Consistency) -> Call {
        let object = ObjectId::parse(object).expect("the name consists of letters and digits");
        let key = ObjectKey { object, entry: None };
        let (collection, partition) = (&self.cluster.around.collection, partition(self.group));
        let change = match action {
            Action::Read => {
                let key = self.keys.object(Plane::Data, collection, partition, &key);
                let mut call = Call::new(key, ATTEMPT);
                let (consistency, timeout) = (Some(consistency), Some(SERVER_TIMEOUT));
                call.parameters =
                    ReadParameters { consistency, timeout, ..ReadParameters::default() }.encode();
                return call;
            }
            Action::Put { value, condition } => {
                let condition = match condition {
                    Wanted::Nothing => Condition::None,
                    Wanted::Revision(revision) => Condition::Revision(*revision),
                    Wanted::Absent => Condition::Absent,
                    Wanted::Present => Condition::Present,
                };
                let value = Value { payload: Bytes::from(value.clone()), ..Value::default() };
                Change::Put { key: key.clone(), value, ttl_ms: None, condition }
            }
            Action::Delete { if_revision } => Change::Delete { key: key.clone(), if_revision: *if_revision },
            Action::Increment { by } => Change::Increment { key: key.clone(), by: *by },
        };
        self.command(&key, change, rid)
    }

    fn command(&self, key: &ObjectKey, change: Change, rid: &str) -> Call {
        let (collection, partition) = (&self.cluster.around.collection, partition(self.group));
        let command = Command { rid: Some(Bytes::copy_from_slice(rid.as_bytes())), operation: change };
        let encoded = encode_command(&command, Some(SERVER_TIMEOUT));
        let mut call = Call::new(self.keys.object(Plane::Command, collection, partition, key), ATTEMPT);
        call.parameters = encoded.parameters;
        call.payload = encoded.body.payload;
        call.encoding = encoded.body.encoding;
        call
    }

    /// Returns whether any reply arrived, and the most conclusive outcome.
    async fn ask(&self, call: Call) -> (bool, Attempt) {
        let read = !call.key.as_str().contains("@cmd");
        let Ok(mut replies) = self.session.call(call) else { return (false, Attempt::Silence) };
        let (mut answered, mut best) = (false, Attempt::Silence);
        while let Some(reply) = replies.next().await {
            match decode(reply) {
                reply::Answer::Sample(sample) if read => {
                    let Some(record) = decode_record(&sample) else { continue };
                    let value = text_of(&record.value.payload);
                    let answer = Answer::Value { value, revision: record.revision };
                    return (true, Attempt::Decided(answer, record.time));
                }
                reply::Answer::Sample(sample) => {
                    let Some(done) = decode_done(&sample) else { continue };
                    let value = done.value.map(|value| text_of(&value));
                    let answer = Answer::Done { revision: done.revision, value };
                    return (true, Attempt::Decided(answer, done.time));
                }
                reply::Answer::Refused(refused) => {
                    answered = true;
                    let revision =
                        refused.facts.get("revision").and_then(serde_json::Value::as_u64).unwrap_or(0);
                    best = match refused.code {
                        Code::NotFound => Attempt::Decided(Answer::Absent, 0),
                        Code::Conflict => Attempt::Decided(Answer::Conflict { revision }, 0),
                        Code::Exists => Attempt::Decided(Answer::Exists { revision }, 0),
                        code if code.applied() == Effect::Unknown => match best {
                            decided @ Attempt::Decided(..) => decided,
                            _ => Attempt::Unsure,
                        },
                        _ => match best {
                            Attempt::Silence => Attempt::NotNow,
                            best => best,
                        },
                    };
                }
                reply::Answer::End(_) | reply::Answer::Foreign(_) => {}
            }
        }
        (answered, best)
    }

    /// Watches the events of the group until the result is dropped. The events of divergent replicas, which
    /// each have their own order, are observed at their source instead.
    pub(crate) fn watch_events(&self) -> Option<Box<dyn Declaration>> {
        if self.diverges() {
            return None;
        }
        let key = self.keys.shard(Plane::Event, &self.cluster.around.collection, partition(self.group));
        let (oracle, at, keys) = (self.cluster.around.oracle.clone(), self.at(), self.keys.clone());
        let handler = Arc::new(move |sample: Sample| {
            let Some((_, _, key)) = keys.parse(Plane::Event, sample.key.as_str()) else { return };
            let Some(numbers) = sample.attachment.as_ref().and_then(Attachment::decode) else { return };
            let value = sample.payload.as_deref().map(text_of);
            let (object, revision) = (key.object.as_str().to_owned(), numbers.revision);
            oracle.see(at, Seen::Event { revision, object, value });
        });
        self.session.subscribe(&key, handler).ok()
    }
}
