//! Remembered answers: a repeat of a request id within the window gets the first answer.
//!
//! The answers are records of a queue, in order of age. Each command removes up to [`FORGET_PER_COMMAND`] answers that are out
//! of the window from the front. So an apply is short after a pause too, and the result does not depend on how commands are
//! split over batches or calls. An answer that is out of the window counts as forgotten even while its row exists.
//!
//! The place of each id is kept in memory (about 60 bytes each) and read from the rows at start: a new id, which nearly all
//! are, costs no read.

use std::collections::{HashMap, VecDeque};

use odgm_storage::data::{DataView, Direction, Keyspace, WriteBatch};
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::executor::Executor;
use super::layout::{self, Counters, Remembered};
use super::sequence::{Sequence, SequenceWriter};
use crate::state::{Command, Operation, Outcome, Refusal};
use crate::{Error, Result, codec};

/// More than one, so that forgetting overtakes remembering.
const FORGET_PER_COMMAND: usize = 2;

const ANSWERS: Sequence = Sequence { keyspace: Keyspace::Index, prefix: b"q" };

/// The places of the answers in the queue.
#[derive(Debug)]
pub(crate) struct Requests {
    /// The last place of each id, by its xxh3-128.
    places: HashMap<u128, u64>,
    /// Log time and hashed id of every place from `Counters::requests_start` on.
    queue: VecDeque<(u64, u128)>,
    /// The last answers, which no view has yet.
    unwritten: Vec<Remembered>,
    rows: SequenceWriter,
}

impl Requests {
    /// Reads where the answers of a state stand.
    pub(crate) fn load(view: &dyn DataView, counters: &Counters) -> Result<Self> {
        let rows = SequenceWriter::new(ANSWERS);
        let mut loaded =
            Requests { places: HashMap::new(), queue: VecDeque::new(), unwritten: Vec::new(), rows };
        for found in ANSWERS.read(view, counters.requests_start..=counters.requests_end, Direction::Forward) {
            let (place, record) = found?;
            let remembered = decode(&record)?;
            loaded.push(place, remembered.time, xxh3_128(&remembered.rid));
        }
        let (found, wanted) = (loaded.queue.len() as u64, counters.requests_end - counters.requests_start);
        if found != wanted {
            return Err(Error::Internal(format!("{found} remembered requests where {wanted} are counted")));
        }
        Ok(loaded)
    }

    /// Runs a command, or finds its first answer.
    pub(crate) fn run(
        &mut self,
        executor: &mut Executor<'_, '_>,
        command: Command,
        window_ms: u64,
    ) -> Result<Outcome> {
        let cutoff = executor.counters.log_time.saturating_sub(ntp64_ms(window_ms));
        self.forget(executor, cutoff);
        let Some(rid) = command.rid else { return executor.command(command.operation) };
        let (hashed, operation) = (xxh3_128(&rid), fingerprint(&command.operation));
        if let Some(place) = self.places.get(&hashed)
            && let Some(first) = self.remembered(executor, *place)?
            && first.time >= cutoff
            && first.rid == rid
        {
            let same = first.operation == operation;
            return Ok(if same { first.outcome } else { Outcome::Refused(Refusal::RidReused) });
        }
        let outcome = executor.command(command.operation)?;
        if matches!(outcome, Outcome::Refused(Refusal::Quota(_))) {
            return Ok(outcome);
        }
        let (time, place) = (executor.counters.log_time, executor.counters.requests_end);
        executor.counters.requests_end += 1;
        self.push(place, time, hashed);
        let remembered = Remembered { rid, operation, time, outcome: outcome.clone() };
        let record = layout::encode_record(&remembered);
        self.rows.push(executor.overlay.derived(), executor.counters.format, place, record);
        self.unwritten.push(remembered);
        Ok(outcome)
    }

    /// Puts all answers so far into the batch.
    pub(crate) fn end_row(&mut self, batch: &mut WriteBatch) {
        self.rows.end_row(batch);
    }

    /// The next commands run over a view that has all answers so far.
    pub(crate) fn end_call(&mut self) {
        self.unwritten = Vec::new();
    }

    fn remembered(&self, executor: &Executor<'_, '_>, place: u64) -> Result<Option<Remembered>> {
        let first_unwritten = executor.counters.requests_end - self.unwritten.len() as u64;
        if let Some(at) = place.checked_sub(first_unwritten) {
            return Ok(self.unwritten.get(at as usize).cloned());
        }
        let found = ANSWERS.read(executor.overlay.view(), place..=place, Direction::Forward).next();
        found.map(|found| decode(&found?.1)).transpose()
    }

    fn push(&mut self, place: u64, time: u64, hashed: u128) {
        self.places.insert(hashed, place);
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
            // A later answer may have taken the id since.
            if self.places.get(&hashed) == Some(&place) {
                self.places.remove(&hashed);
            }
        }
    }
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
    codec::encode_into(operation, &mut hasher);
    hasher.0.digest128()
}

/// A span of milliseconds as NTP64.
pub(crate) fn ntp64_ms(ms: u64) -> u64 {
    let seconds = (ms / 1000).min(u64::from(u32::MAX));
    (seconds << 32) | (((ms % 1000) << 32) / 1000)
}
