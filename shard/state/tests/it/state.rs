//! Tests of the object table and its views against the contract and against a simple model.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod census;
mod claims;
mod commands;
mod deletion;
mod expiry;
mod filters;
mod history;
mod index;
mod listing;
mod locks;
mod merge;
mod mirror;
mod model;
mod past;
mod requests;
mod rows;
mod salvage;
mod table;
mod topics;
mod usage;

use std::sync::Arc;

use bytes::Bytes;
use odgm_shard_protocol::object::{EntryName, ObjectId, ObjectKey, Value};
use odgm_shard_state::state::{
    Applied, Batch, Change, Command, Condition, Input, LockRequest, ObjectTable, Operation, Outcome,
    Position, Upkeep,
};
use odgm_storage::data::ApplicationDataStorage;
use odgm_storage::data::memory::MemoryData;

/// One second in NTP64 format.
const SECOND: u64 = 1 << 32;
/// Initial wall clock time.
const NOW: u64 = 1_800_000_000 * SECOND;

fn storage() -> Arc<dyn ApplicationDataStorage> {
    Arc::new(MemoryData::new(1 << 30))
}

fn key(path: &str) -> ObjectKey {
    let (object, entry) = match path.split_once('/') {
        Some((object, entry)) => (object, Some(EntryName::parse(entry).unwrap())),
        None => (path, None),
    };
    ObjectKey { object: ObjectId::parse(object).unwrap(), entry }
}

fn path(key: &ObjectKey) -> String {
    match &key.entry {
        None => key.object.to_string(),
        Some(entry) => format!("{}/{entry}", key.object),
    }
}

fn value(text: &str) -> Value {
    Value {
        payload: Bytes::copy_from_slice(text.as_bytes()),
        encoding: "text/plain".into(),
        attachment: None,
    }
}

fn put(path: &str, text: &str) -> Operation {
    put_if(path, text, Condition::None)
}

fn put_if(path: &str, text: &str, condition: Condition) -> Operation {
    Operation::Put { key: key(path), value: value(text), ttl_ms: None, condition }
}

fn delete(path: &str) -> Operation {
    Operation::Delete { key: key(path), if_revision: None }
}

fn increment(path: &str, by: i64) -> Operation {
    Operation::Increment { key: key(path), by }
}

/// A request for a lock with a time to live of 3 s, whose caller waits 2 s.
fn lock_request(object: &str, ticket: &str) -> LockRequest {
    let (object, ticket) = (ObjectId::parse(object).unwrap(), Bytes::copy_from_slice(ticket.as_bytes()));
    LockRequest {
        object,
        payload: ticket.clone(),
        ticket,
        encoding: String::new(),
        ttl_ms: 3_000,
        wait_ms: 2_000,
    }
}

fn upgrade(timed_tokens: bool) -> Operation {
    Operation::Upkeep(Upkeep::Upgrade { share: Default::default(), timed_tokens })
}

fn batch(time: u64, commands: Vec<Command>) -> Input {
    Input::Batch(Batch { time, rid_window_ms: 60_000, commands })
}

/// A table that tracks the log position for the next batch.
struct Fixture {
    table: ObjectTable,
    index: u64,
    time: u64,
}

impl Fixture {
    fn new() -> Self {
        Fixture { table: ObjectTable::open(storage()).unwrap(), index: 0, time: NOW }
    }

    fn apply(&mut self, commands: Vec<Command>) -> Applied {
        self.index += 1;
        let position = Position { term: 1, index: self.index };
        self.table.apply(vec![(position, batch(self.time, commands))]).unwrap()
    }

    fn run(&mut self, operation: Operation) -> (Outcome, Vec<Change>) {
        let mut applied = self.apply(vec![Command { rid: None, operation }]);
        (applied.outcomes.remove(0).remove(0), applied.changes)
    }

    fn with_rid(&mut self, rid: &str, operation: Operation) -> (Outcome, Vec<Change>) {
        let rid = Some(Bytes::copy_from_slice(rid.as_bytes()));
        let mut applied = self.apply(vec![Command { rid, operation }]);
        (applied.outcomes.remove(0).remove(0), applied.changes)
    }

    /// Advances the clock, and deletes the keys that have expired.
    fn pass(&mut self, seconds: u64) {
        self.time += seconds * SECOND;
        let due = self.table.view().due(0, self.time / SECOND * 1000, usize::MAX).unwrap();
        self.run(Operation::Upkeep(Upkeep::Expire(due)));
    }

    /// Sets the clock forward by an hour, and records the step twice, as two batches in flight do.
    fn step_clock(&mut self) {
        let from = self.time;
        self.time += 3600 * SECOND;
        for _ in 0..2 {
            self.run(Operation::Upkeep(Upkeep::ClockStep { from, to: self.time }));
        }
    }

    fn text(&self, path: &str) -> Option<String> {
        let record = self.table.view().get(&key(path)).unwrap()?;
        Some(String::from_utf8(record.value.payload.to_vec()).unwrap())
    }

    /// Returns the revision, created revision and version of an object.
    fn numbers(&self, object: &str) -> Option<(u64, u64, u64)> {
        let head = self.table.view().head(&ObjectId::parse(object).unwrap()).unwrap()?;
        Some((head.revision, head.created_revision, head.version))
    }
}

fn done(outcome: &Outcome) -> (u64, u64, u64) {
    match outcome {
        Outcome::Done(done) => (done.revision, done.created_revision, done.version),
        other => panic!("not done: {other:?}"),
    }
}
