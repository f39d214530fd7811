//! Remembered outcomes: a retry with the same request id within the window gets the first outcome.
//!
//! The outcomes are stored in a queue, oldest first. Each command removes up to `FORGET_PER_COMMAND`
//! outcomes that are outside the window from the front. An apply is therefore short even after a pause, and
//! the result does not depend on how commands are split across batches or calls. An outcome outside the
//! window counts as forgotten even while its row exists.
//!
//! The queue position of each id is kept in memory (about 60 bytes each) and loaded from the rows at startup,
//! so a new id, the common case, costs no read. The id of a successful claim also has an empty row, `p` and its
//! xxh3-128 (16, big-endian), by which a reader tells its retry from a claim that would find nothing.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use ahash::{HashMap, HashMapExt};
use bytes::Bytes;
use odgm_shard_protocol::model::series::Mark;
use odgm_storage::data::{DataView, Direction, Keyspace, WriteBatch};
use odgm_storage::unpoisoned::Unpoisoned;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::counters::Counters;
use super::executor::Executor;
use super::layout;
use super::outcome::Remembered;
use super::sequence::{Sequence, SequenceWriter};
use crate::ntp::ntp64_ms;
use crate::planted::{Bug, planted};
use crate::state::{Command, Mode, Operation, Outcome, Refusal, Step, Upkeep};
use crate::{Error, Result, codec};

/// Outcomes removed per command. Greater than one, so that removal outpaces insertion.
const FORGET_PER_COMMAND: usize = 2;

const ANSWERS: Sequence = Sequence { keyspace: Keyspace::Index, prefix: b"q" };

/// The latest position of each id in the queue, keyed by its xxh3-128. A table shares it with its views.
#[derive(Debug, Clone, Default)]
pub struct Places(Arc<Mutex<HashMap<u128, u64>>>);

impl Places {
    fn lock(&self) -> MutexGuard<'_, HashMap<u128, u64>> {
        self.0.lock().unpoisoned()
    }

    fn get(&self, rid: &[u8]) -> Option<u64> {
        self.lock().get(&xxh3_128(rid)).copied()
    }

    /// Returns whether the view has an outcome of this command, which may be outside the window by now.
    pub(super) fn remembers(&self, view: &dyn DataView, command: &Command) -> Result<bool> {
        let Some(place) = command.rid.as_ref().and_then(|rid| self.get(rid)) else { return Ok(false) };
        Ok(read(view, place)?.is_some_and(|first| {
            Some(&first.rid) == command.rid.as_ref() && first.operation == fingerprint(&command.operation)
        }))
    }
}

/// The positions of the outcomes in the queue.
#[derive(Debug)]
pub struct Requests {
    places: Places,
    /// Log time and hashed id of every position from `Counters::requests_start` on.
    queue: VecDeque<(u64, u128)>,
    /// Like `places`, for claims alone, because another command may reuse the id of an old claim.
    claims: HashMap<u128, u64>,
    /// The latest outcomes, which are not yet in any view.
    unwritten: Vec<Remembered>,
    rows: SequenceWriter,
}

impl Requests {
    /// Loads the positions of the outcomes from a view.
    pub(crate) fn load(view: &dyn DataView, counters: &Counters) -> Result<Self> {
        let rows = SequenceWriter::new(ANSWERS);
        let mut loaded = Requests {
            places: Places::default(),
            queue: VecDeque::new(),
            claims: HashMap::new(),
            unwritten: Vec::new(),
            rows,
        };
        for found in ANSWERS.read(view, counters.requests_start..=counters.requests_end, Direction::Forward) {
            let (place, record) = found?;
            let remembered = decode(&record)?;
            loaded.push(place, &remembered);
        }
        let (found, wanted) = (loaded.queue.len() as u64, counters.requests_end - counters.requests_start);
        if found != wanted {
            return Err(Error::Internal(format!("found {found} remembered requests, expected {wanted}")));
        }
        Ok(loaded)
    }

    /// Keeps the positions in `places` from now on, in place of its contents.
    pub fn share(&mut self, places: &Places) {
        let loaded = std::mem::take(&mut *self.places.lock());
        *places.lock() = loaded;
        self.places = places.clone();
    }

    /// Runs a command, or returns its remembered outcome.
    pub fn run(
        &mut self,
        executor: &mut Executor<'_, '_>,
        mut command: Command,
        window_ms: u64,
    ) -> Result<Outcome> {
        let cutoff = executor.counters.log_time.saturating_sub(ntp64_ms(window_ms));
        self.forget(executor, cutoff);
        let first_change = executor.changes.len();
        let adopted = match &mut command.operation {
            Operation::Upkeep(Upkeep::Adopt(handoff)) => std::mem::take(&mut handoff.outcomes),
            _ => Vec::new(),
        };
        let outcome = match command.rid {
            Some(rid) => self.run_once(executor, rid, command.operation, cutoff)?,
            None => executor.command(command.operation)?,
        };
        for first in adopted.into_iter().filter(|_| matches!(outcome, Outcome::Done(_))) {
            self.forget(executor, cutoff);
            self.remember(executor, first.rid, first.operation, first.outcome);
        }
        // A grant is the outcome of the waiter's request, though another command caused it.
        for (request, done) in executor.coordinate(first_change)? {
            let rid = request.ticket.clone();
            self.remember(executor, rid, fingerprint(&Operation::Lock(request)), Outcome::Done(done));
        }
        Ok(outcome)
    }

    fn run_once(
        &mut self,
        executor: &mut Executor<'_, '_>,
        rid: Bytes,
        operation: Operation,
        cutoff: u64,
    ) -> Result<Outcome> {
        let fingerprint = fingerprint(&operation);
        if let Some(place) = self.places.get(&rid)
            && let Some(first) = self.remembered(executor, place)?
            && first.time >= cutoff
            && first.rid == rid
        {
            return Ok(match operation {
                _ if first.operation != fingerprint => Outcome::Refused(Refusal::RidReused),
                Operation::Lock(_) if executor.counters.gate.mode != Mode::Open => {
                    Outcome::Refused(Refusal::Closed)
                }
                Operation::Lock(request) if !planted(Bug::RepeatFirstGrant) => {
                    executor.repeat_lock(&request)?.map_or_else(Outcome::Refused, Outcome::Done)
                }
                _ => first.outcome,
            });
        }
        let outcome = executor.command(operation)?;
        if !matches!(&outcome, Outcome::Refused(refusal) if !refusal.is_final()) {
            self.remember(executor, rid, fingerprint, outcome.clone());
        }
        Ok(outcome)
    }

    fn remember(&mut self, executor: &mut Executor<'_, '_>, rid: Bytes, operation: u128, outcome: Outcome) {
        let (time, place) = (executor.counters.log_time, executor.counters.requests_end);
        executor.counters.requests_end += 1;
        if matches!(outcome, Outcome::Claimed(_)) && !planted(Bug::ForgetLostClaim) {
            executor.overlay.set_index_row(claim_row(xxh3_128(&rid)), Some(Bytes::new()));
        }
        let remembered = Remembered { rid, operation, time, outcome };
        self.push(place, &remembered);
        codec::with_encoded(layout::VERSION, &remembered, |record| {
            self.rows.push(executor.overlay.derived(), executor.counters.format, place, &[record])
        });
        self.unwritten.push(remembered);
    }

    /// Flushes all pending outcomes to the batch.
    pub fn end_row(&mut self, batch: &mut WriteBatch) {
        self.rows.end_row(batch);
    }

    /// Ends an apply call. The next commands run on a view that contains all outcomes so far.
    pub fn end_call(&mut self) {
        self.unwritten = Vec::new();
    }

    fn remembered(&self, executor: &Executor<'_, '_>, place: u64) -> Result<Option<Remembered>> {
        let first_unwritten = executor.counters.requests_end - self.unwritten.len() as u64;
        if let Some(at) = place.checked_sub(first_unwritten) {
            return Ok(self.unwritten.get(at as usize).cloned());
        }
        read(executor.overlay.view(), place)
    }

    fn push(&mut self, place: u64, remembered: &Remembered) {
        let (time, hashed) = (remembered.time, xxh3_128(&remembered.rid));
        if let Outcome::Claimed(_) = remembered.outcome {
            self.claims.insert(hashed, place);
        }
        self.places.lock().insert(hashed, place);
        self.queue.push_back((time, hashed));
    }

    fn forget(&mut self, executor: &mut Executor<'_, '_>, cutoff: u64) {
        for _ in 0..FORGET_PER_COMMAND {
            let Some((_, hashed)) = self.queue.front().copied().filter(|(time, _)| *time < cutoff) else {
                return;
            };
            self.queue.pop_front();
            let place = executor.counters.requests_start;
            executor.counters.requests_start += 1;
            self.rows.remove(executor.overlay.derived(), place);
            // A later outcome may have reused the id.
            let mut places = self.places.lock();
            if places.get(&hashed) == Some(&place) {
                places.remove(&hashed);
            }
            if self.claims.get(&hashed) == Some(&place) {
                self.claims.remove(&hashed);
                executor.overlay.set_index_row(claim_row(hashed), None);
            }
        }
    }
}

/// Iterates lazily over the outcomes in the queue from position `from` on, with their positions.
pub fn outcomes<'a>(
    view: &'a dyn DataView,
    counters: &Counters,
    from: u64,
) -> impl Iterator<Item = Result<(u64, Remembered)>> + use<'a> {
    let places = from.max(counters.requests_start)..=counters.requests_end;
    let found = ANSWERS.read(view, places, Direction::Forward);
    found.map(|found| found.and_then(|(place, record)| Ok((place, decode(&record)?))))
}

/// Returns whether a claim with this request id may be remembered.
pub(super) fn has_claimed(view: &dyn DataView, rid: &[u8]) -> Result<bool> {
    Ok(view.exists(Keyspace::Index, &claim_row(xxh3_128(rid)))?)
}

fn read(view: &dyn DataView, place: u64) -> Result<Option<Remembered>> {
    let found = ANSWERS.read(view, place..=place, Direction::Forward).next();
    found.map(|found| decode(&found?.1)).transpose()
}

fn claim_row(hashed: u128) -> Bytes {
    [&b"p"[..], &hashed.to_be_bytes()].concat().into()
}

fn decode(record: &[u8]) -> Result<Remembered> {
    layout::decode_record("remembered request", record)
}

fn fingerprint(operation: &Operation) -> u128 {
    struct Hasher(Xxh3);
    impl std::io::Write for Hasher {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.update(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let mut hasher = Hasher(Xxh3::new());
    codec::encode_into(&without_variable_parts(operation), &mut hasher);
    hasher.0.digest128()
}

/// Clears what may differ between the attempts of one request: the time to wait for a lock, the size limit of
/// the node that accepted a merge, and the marks of samples.
fn without_variable_parts(operation: &Operation) -> Cow<'_, Operation> {
    let may_wait_or_merge = operation.is_application_command()
        && !matches!(operation, Operation::Load(_) | Operation::Mirror { .. });
    if !may_wait_or_merge && !operation.has_marks() {
        return Cow::Borrowed(operation);
    }
    let clear = |step: &mut Step| {
        if let Step::Merge { max_bytes, .. } = step {
            *max_bytes = 0;
        }
    };
    let mut operation = operation.clone();
    operation.edit_puts(|key, _, ttl_ms| {
        if ttl_ms.take_if(|ttl_ms| Mark::decode(key, *ttl_ms).is_some())
            == Some(Mark::NAMED_ON_ARRIVAL.encode())
        {
            key.entry = None;
        }
    });
    match &mut operation {
        Operation::Lock(request) => request.wait_ms = 0,
        Operation::Conditional { step, .. } => clear(step),
        Operation::Txn { then, otherwise, .. } => then.iter_mut().chain(otherwise).for_each(clear),
        _ => {}
    }
    Cow::Owned(operation)
}
