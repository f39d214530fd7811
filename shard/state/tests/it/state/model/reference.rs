//! The model that the table is compared with.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use odgm_shard_protocol::object::{ObjectId, ObjectKey};
use odgm_shard_state::state::{
    Check, CheckKind, Command, Condition, Due, LockRequest, Operation, Outcome, Refusal, Step, Upkeep,
};

use crate::state::{SECOND, key};

#[derive(Default, Clone)]
pub(super) struct ModelObject {
    /// Payloads by key.
    pub(super) values: BTreeMap<ObjectKey, Bytes>,
    /// Deadlines of the keys that have one, in Unix milliseconds.
    pub(super) deadlines: BTreeMap<ObjectKey, u64>,
    /// The request id that the object was granted to as a lock.
    ticket: Option<Bytes>,
    pub(super) revision: u64,
    pub(super) created: u64,
    pub(super) version: u64,
}

/// The simplest possible implementation of the contract.
#[derive(Default, Clone)]
pub(super) struct Model {
    pub(super) objects: BTreeMap<ObjectId, ModelObject>,
    pub(super) revision: u64,
    pub(super) log_time: u64,
    rids: HashMap<Bytes, (Operation, Told, u64)>,
    /// The waiters of each lock, with the time at which each loses its place.
    waiters: BTreeMap<ObjectId, Vec<(LockRequest, u64)>>,
    pub(super) changes: Vec<(ObjectKey, Option<Bytes>, u64, u64, u64)>,
}

/// The part of an outcome that the model predicts: its numbers and the value of an increment, or the reason
/// for rejection.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Told {
    Claimed(ObjectId, u64),
    Done(u64, u64, u64, Option<Bytes>),
    Txn(bool, u64, Vec<(u64, u64, u64, Option<Bytes>)>),
    Refused(std::mem::Discriminant<Refusal>, u64),
}

pub(super) fn told(outcome: &Outcome) -> Told {
    let numbers = |done: &odgm_shard_state::state::Done| {
        (done.revision, done.created_revision, done.version, done.value.clone())
    };
    match outcome {
        Outcome::Done(done) => {
            let (revision, created, version, value) = numbers(done);
            Told::Done(revision, created, version, value)
        }
        Outcome::Txn(done) => {
            let results = done.results.iter().map(|step| numbers(&step.done)).collect();
            Told::Txn(done.then, done.revision, results)
        }
        Outcome::Claimed(claimed) => Told::Claimed(claimed.object.clone(), claimed.done.revision),
        Outcome::Refused(refusal) => {
            let fact = match refusal {
                Refusal::NotFound { entries } => *entries,
                Refusal::Exists { revision } | Refusal::Conflict { revision } => *revision,
                Refusal::Recreated { created_revision, .. } => *created_revision,
                Refusal::Locked { position, .. } => position.unwrap_or(0),
                _ => 0,
            };
            Told::Refused(std::mem::discriminant(refusal), fact)
        }
    }
}

type Numbers = (u64, u64, u64, Option<Bytes>);

impl Model {
    fn value(&self, key: &ObjectKey) -> Option<&Bytes> {
        self.objects.get(&key.object)?.values.get(key)
    }

    fn object_revision(&self, key: &ObjectKey) -> u64 {
        self.objects.get(&key.object).map_or(0, |object| object.revision)
    }

    fn deadline(&self, key: &ObjectKey) -> u64 {
        self.objects.get(&key.object).and_then(|object| object.deadlines.get(key)).copied().unwrap_or(0)
    }

    fn expires(&self, ttl_ms: Option<u64>) -> u64 {
        ttl_ms.map_or(0, |ttl_ms| (self.log_time >> 32) * 1000 + ttl_ms)
    }

    fn set(&mut self, key: &ObjectKey, payload: Option<Bytes>) -> Numbers {
        let deadline = if payload.is_some() { self.deadline(key) } else { 0 };
        self.set_until(key, payload, deadline)
    }

    fn set_until(&mut self, key: &ObjectKey, payload: Option<Bytes>, deadline: u64) -> Numbers {
        self.revision += 1;
        let object = self.objects.entry(key.object.clone()).or_default();
        object.revision = self.revision;
        object.version += 1;
        if object.version == 1 {
            object.created = self.revision;
        }
        let numbers = (object.revision, object.created, object.version, None);
        if payload.is_none() && key.entry.is_none() {
            object.ticket = None;
        }
        match payload.clone() {
            Some(payload) => object.values.insert(key.clone(), payload),
            None => object.values.remove(key),
        };
        match deadline {
            0 => object.deadlines.remove(key),
            deadline => object.deadlines.insert(key.clone(), deadline),
        };
        if object.values.is_empty() {
            self.objects.remove(&key.object);
        }
        self.changes.push((key.clone(), payload, numbers.0, numbers.1, numbers.2));
        numbers
    }

    fn delete(&mut self, key: &ObjectKey) -> Numbers {
        let before = self.objects.get(&key.object).cloned().unwrap_or_default();
        let mut gone: Vec<ObjectKey> = match key.entry {
            None => before.values.keys().cloned().collect(),
            Some(_) => before.values.keys().filter(|known| *known == key).cloned().collect(),
        };
        gone.sort_by_key(|key| (key.entry.is_none(), key.entry.clone()));
        let revision = if before.version > 0 { self.object_revision(key) } else { self.revision };
        let mut numbers = (revision, before.created, before.version, None);
        for key in gone {
            numbers = self.set(&key, None);
        }
        numbers
    }

    fn increment(&mut self, key: &ObjectKey, by: i64) -> Result<Numbers, Refusal> {
        let bad = || Refusal::BadIncrement { reason: String::new() };
        let present = self.value(key).map_or(Ok(0), |value| {
            std::str::from_utf8(value).ok().and_then(|text| text.parse().ok()).ok_or_else(bad)
        })?;
        let sum = Bytes::from(i64::checked_add(present, by).ok_or_else(bad)?.to_string());
        let numbers = self.set(key, Some(sum.clone()));
        Ok((numbers.0, numbers.1, numbers.2, Some(sum)))
    }

    fn step(&mut self, step: &Step) -> Result<Numbers, Refusal> {
        match step {
            Step::Put { key, value, ttl_ms } => {
                if let Some(object) = self.objects.get_mut(&key.object).filter(|_| key.entry.is_none()) {
                    object.ticket = None;
                }
                Ok(self.set_until(key, Some(value.payload.clone()), self.expires(*ttl_ms)))
            }
            Step::Touch { key, ttl_ms } => {
                let payload = self
                    .value(key)
                    .cloned()
                    .ok_or_else(|| Refusal::NotFound { entries: self.entries(key) })?;
                Ok(self.set_until(key, Some(payload), self.expires(*ttl_ms)))
            }
            // Each generated patch replaces all that the earlier ones set.
            Step::Merge { key, patch, ttl_ms, .. } => {
                if self
                    .value(key)
                    .is_some_and(|value| serde_json::from_slice::<serde_json::Value>(value).is_err())
                {
                    return Err(Refusal::BadMerge { reason: String::new() });
                }
                let deadline = if ttl_ms.is_some() { self.expires(*ttl_ms) } else { self.deadline(key) };
                Ok(self.set_until(key, Some(patch.clone()), deadline))
            }
            Step::Delete { key } => Ok(self.delete(key)),
            Step::Increment { key, by } => self.increment(key, *by),
        }
    }

    fn entries(&self, key: &ObjectKey) -> u64 {
        let object = self.objects.get(&key.object);
        object.map_or(0, |object| object.values.keys().filter(|key| key.entry.is_some()).count() as u64)
    }

    fn created(&self, key: &ObjectKey) -> u64 {
        self.objects.get(&key.object).map_or(0, |object| object.created)
    }

    fn step_if(&mut self, step: &Step, condition: &Condition) -> Result<Numbers, Refusal> {
        let key = step.key();
        let (revision, created_revision) = (self.object_revision(key), self.created(key));
        match (condition, self.value(key)) {
            (Condition::Revision(wanted), _) if *wanted != revision => Err(Refusal::Conflict { revision }),
            (Condition::Created(wanted), _) if *wanted != created_revision => {
                Err(Refusal::Recreated { revision, created_revision })
            }
            (Condition::Absent, Some(_)) => Err(Refusal::Exists { revision }),
            (Condition::Present, None) => Err(Refusal::NotFound { entries: self.entries(key) }),
            _ => self.step(step),
        }
    }

    fn is_holder(&self, request: &LockRequest) -> bool {
        self.objects.get(&request.object).is_some_and(|lock| lock.ticket.as_ref() == Some(&request.ticket))
    }

    fn grant(&mut self, request: &LockRequest) -> Told {
        let (key, deadline) = (key(request.object.as_str()), self.expires(Some(request.ttl_ms)));
        let (revision, created, version, _) = self.set_until(&key, Some(request.payload.clone()), deadline);
        self.objects.get_mut(&request.object).unwrap().ticket = Some(request.ticket.clone());
        Told::Done(revision, created, version, Some(created.to_string().into()))
    }

    fn lock(&mut self, request: &LockRequest) -> Result<Told, Refusal> {
        if self.is_holder(request) || !self.objects.contains_key(&request.object) {
            return Ok(self.grant(request));
        }
        let waiter = (request.clone(), self.expires(Some(request.wait_ms + request.ttl_ms)));
        let queue = self.waiters.entry(request.object.clone()).or_default();
        match queue.iter_mut().find(|(queued, _)| queued.ticket == request.ticket) {
            Some(queued) => *queued = waiter,
            None => queue.push(waiter),
        }
        queue.retain(|(queued, _)| queued.wait_ms > 0);
        let place = queue.iter().position(|(queued, _)| queued.ticket == request.ticket);
        Err(Refusal::Locked { position: place.map(|place| place as u64 + 1), revision: 0 })
    }

    /// Grants the free locks, in the order in which the changes from `first` on freed them.
    fn hand_over(&mut self, first: usize) {
        let deleted = self.changes[first..].iter().filter(|change| change.1.is_none());
        for object in deleted.map(|change| change.0.object.clone()).collect::<Vec<_>>() {
            while !self.objects.contains_key(&object)
                && self.waiters.get(&object).is_some_and(|queue| !queue.is_empty())
            {
                let (request, until) = self.waiters.get_mut(&object).unwrap().remove(0);
                if until > self.expires(Some(0)) {
                    let granted = self.grant(&request);
                    let operation = Operation::Lock(LockRequest { wait_ms: 0, ..request.clone() });
                    self.rids.insert(request.ticket, (operation, granted, self.log_time));
                }
            }
        }
    }

    fn claim(&mut self, worker: &Bytes, ttl_ms: u64) -> Result<Told, Refusal> {
        let is_claimable = |id: &&ObjectId| {
            let own = key(id.as_str());
            let has_expired = (1..=self.expires(Some(0))).contains(&self.deadline(&own));
            self.value(&own).is_some() && !has_expired && self.value(&key(&format!("{id}/claim"))).is_none()
        };
        let oldest = self.objects.keys().filter(is_claimable).min_by_key(|id| self.objects[*id].created);
        let oldest = oldest.ok_or(Refusal::NothingToClaim)?.clone();
        let claim = key(&format!("{oldest}/claim"));
        Ok(Told::Claimed(oldest, self.set_until(&claim, Some(worker.clone()), self.expires(Some(ttl_ms))).0))
    }

    fn holds(&self, check: &Check) -> bool {
        let is_there = match check.key.entry {
            None => self.objects.contains_key(&check.key.object),
            Some(_) => self.value(&check.key).is_some(),
        };
        match &check.kind {
            CheckKind::Revision(revision) => self.object_revision(&check.key) == *revision,
            CheckKind::Created(revision) => self.created(&check.key) == *revision,
            CheckKind::Absent => !is_there,
            CheckKind::Present => is_there,
            CheckKind::Value(payload) => self.value(&check.key) == Some(payload),
        }
    }

    fn operation(&mut self, operation: &Operation) -> Result<Told, Refusal> {
        let (revision, created, version, value) = match operation {
            Operation::Touch { key, ttl_ms } => {
                self.step(&Step::Touch { key: key.clone(), ttl_ms: *ttl_ms })?
            }
            Operation::Conditional { step, condition } => self.step_if(step, condition)?,
            Operation::Lock(request) => return self.lock(request),
            Operation::Claim { worker, ttl_ms } => return self.claim(&worker.payload, *ttl_ms),
            Operation::Upkeep(Upkeep::Expire(due)) => {
                for Due { key, expires_unix_ms } in due {
                    let over = *expires_unix_ms <= (self.log_time >> 32) * 1000;
                    if *expires_unix_ms > 0 && over && self.deadline(key) == *expires_unix_ms {
                        self.delete(key);
                    }
                }
                (self.revision, 0, 0, None)
            }
            Operation::Upkeep(_) => (self.revision, 0, 0, None),
            Operation::Load(_)
            | Operation::Capture(_)
            | Operation::CaptureWildcard(_)
            | Operation::Mirror { .. }
            | Operation::Fail { .. }
            | Operation::Peek => {
                unreachable!("the generator of commands makes none of these")
            }
            Operation::Put { key, value, condition, ttl_ms } => self
                .step_if(&Step::Put { key: key.clone(), value: value.clone(), ttl_ms: *ttl_ms }, condition)?,
            Operation::Delete { key, if_revision } => {
                let condition = if_revision.map_or(Condition::None, Condition::Revision);
                self.step_if(&Step::Delete { key: key.clone() }, &condition)?
            }
            Operation::Increment { key, by } => self.increment(key, *by)?,
            Operation::Txn { checks, then, otherwise } => {
                let holds = checks.iter().all(|check| self.holds(check));
                let before = self.clone();
                let mut results = Vec::new();
                for step in if holds { then } else { otherwise } {
                    match self.step(step) {
                        Ok(numbers) => results.push(numbers),
                        Err(refusal) => {
                            *self = before;
                            return Err(refusal);
                        }
                    }
                }
                return Ok(Told::Txn(holds, self.revision, results));
            }
        };
        Ok(Told::Done(revision, created, version, value))
    }

    pub(super) fn run(&mut self, command: &Command, window_ms: u64) -> Told {
        let (cutoff, first) = (self.log_time.saturating_sub(window_ms / 1000 * SECOND), self.changes.len());
        let refused = |refusal| told(&Outcome::Refused(refusal));
        let identity = match command.operation.clone() {
            Operation::Lock(request) => Operation::Lock(LockRequest { wait_ms: 0, ..request }),
            other => other,
        };
        if let Some(rid) = &command.rid
            && let Some((operation, outcome, time)) = self.rids.get(rid).cloned()
            && time >= cutoff
        {
            return match &identity {
                _ if operation != identity => refused(Refusal::RidReused),
                Operation::Lock(request) if self.is_holder(request) => self.grant(request),
                Operation::Lock(_) => refused(Refusal::LockEnded),
                _ => outcome,
            };
        }
        let result = self.operation(&command.operation);
        let is_final = !matches!(result, Err(Refusal::Locked { .. } | Refusal::NothingToClaim));
        let outcome = result.unwrap_or_else(refused);
        if let Some(rid) = command.rid.clone().filter(|_| is_final) {
            self.rids.insert(rid, (identity, outcome.clone(), self.log_time));
        }
        self.hand_over(first);
        outcome
    }
}
