//! Applies the commands that a shard admits to its state machine, and reads the result.
//!
//! The input is a sequence of [messages](super::message), separated by [`SEPARATOR`]. The first byte selects the
//! settings. An admitted command must not make `apply` fail, because that stops every replica.

use std::collections::BTreeMap;
use std::sync::Arc;

use odgm_shard::codec;
use odgm_shard::object::{EntryName, ObjectKey, Value};
use odgm_shard::protocol::{Code, DataQuery, Plane, ReadRequest, ReplyEncoder, request};
use odgm_shard::state::{
    Accumulator, Batch, ChangeKind, Command, Evaluator, Horizon, IndexSource, IndexSpec, Input, ObjectTable,
    ObjectView, Operation, Outcome, Position, Retain, Selection, Settings, Share, Upkeep,
};
use odgm_storage::data::Direction;
use odgm_storage::data::memory::MemoryData;

use super::message::{self, Message, NOW, VALUE_BYTES};

/// Never occurs in UTF-8. An empty message lets a second pass, and runs the upkeep.
const SEPARATOR: u8 = 0xfe;

/// Returns whether any command was applied.
pub(super) fn run(input: &[u8]) -> bool {
    let Some((&settings, messages)) = input.split_first() else { return false };
    let (mut partition, (keys, shard)) = (Partition::new(settings), message::shard(1));
    let (encoder, mut is_accepted) = (ReplyEncoder::new(keys.clone(), shard.clone(), [1; 16]), false);
    for message in messages.split(|byte| *byte == SEPARATOR).take(64) {
        if message.is_empty() {
            partition.pass_a_second();
        }
        let Some(Message { key, parameters, body }) = Message::parse(message) else { continue };
        if let Ok(Some(request)) = request::command(&keys, &shard, VALUE_BYTES, &key, parameters, body) {
            let reply = encoder.outcome(&request.target, partition.apply(request.command));
            assert!(!reply.as_ref().is_err_and(|refusal| refusal.code == Code::Internal), "{reply:?}");
            is_accepted = true;
        } else if let Ok(Some(request)) = request::read(&keys, Plane::Data, &shard, &key, parameters) {
            let horizon = Horizon::at(odgm_shard::ntp::unix_ms(partition.time));
            read(&partition.table.view().hiding_expired(Some(horizon)), request);
        }
    }
    partition.check(&encoder);
    is_accepted
}

/// A table, and the values that a subscriber would derive from its changes.
struct Partition {
    storage: Arc<MemoryData>,
    table: ObjectTable,
    time: u64,
    watched: BTreeMap<ObjectKey, Value>,
}

impl Partition {
    fn new(bits: u8) -> Self {
        let storage = Arc::new(MemoryData::new(1 << 30));
        let table = ObjectTable::open(storage.clone()).unwrap();
        let mut partition = Partition { storage, table, time: NOW, watched: BTreeMap::new() };
        let history = [
            Some(Retain::default()),
            Some(Retain { count: 2, bytes: 200, age_ms: 1000 }),
            Some(Retain { count: u64::MAX, bytes: u64::MAX, age_ms: 36_500 * 86_400_000 }),
            None,
        ][usize::from(bits % 4)];
        let indexes = vec![
            IndexSpec { name: "n".into(), source: IndexSource::Path("/n".into()) },
            IndexSpec { name: "e".into(), source: IndexSource::Entry(EntryName::parse("e").unwrap()) },
        ];
        let share =
            if bits & 4 == 0 { Share::default() } else { Share { objects: Some(3), bytes: Some(600) } };
        let newer = [
            Upkeep::CombineRows,
            if bits & 16 == 0 {
                Upkeep::Upgrade { share, timed_tokens: false }
            } else {
                Upkeep::Limit(share)
            },
        ]
        .into_iter()
        .filter(|_| bits & 8 == 0);
        partition.upkeep(newer.chain([Upkeep::Configure(Settings { history, indexes }), Upkeep::IndexStep]));
        partition
    }

    fn apply(&mut self, command: Command) -> Outcome {
        assert_eq!(codec::decode(&codec::encode(&command)).as_ref(), Some(&command));
        self.apply_all(vec![command]).remove(0)
    }

    fn upkeep(&mut self, steps: impl Iterator<Item = Upkeep>) {
        self.apply_all(steps.map(|step| Command { rid: None, operation: Operation::Upkeep(step) }).collect());
    }

    fn apply_all(&mut self, commands: Vec<Command>) -> Vec<Outcome> {
        let position = Position { term: 1, index: self.table.applied().map_or(1, |last| last.index + 1) };
        let (batch, before) =
            (Batch { time: self.time, rid_window_ms: 2000, commands }, self.table.revision());
        let mut applied = self.table.apply(vec![(position, Input::Batch(batch))]).unwrap();
        assert!(applied.changes.iter().map(|change| change.revision).eq(before + 1..=self.table.revision()));
        for change in applied.changes {
            match change.kind {
                ChangeKind::Put(value) => self.watched.insert(change.key, value),
                ChangeKind::Delete => self.watched.remove(&change.key),
            };
        }
        applied.outcomes.remove(0)
    }

    fn pass_a_second(&mut self) {
        self.time += 1 << 32;
        let due = self.table.view().due(0, odgm_shard::ntp::unix_ms(self.time), 100).unwrap();
        self.upkeep(
            [Upkeep::Expire(due), Upkeep::Sweep, Upkeep::IndexStep, Upkeep::RemoveEntries].into_iter(),
        );
    }

    /// After a restart, the stored keys are those of the changes, and the history has no gaps.
    fn check(self, encoder: &ReplyEncoder) {
        let (view, all) = (ObjectTable::open(self.storage).unwrap().view(), Selection::all());
        let stored = view.list(&all, None).map(Result::unwrap).map(|(key, record)| (key, record.value));
        assert_eq!(BTreeMap::from_iter(stored), self.watched);
        assert_eq!(view.usage().unwrap().keys, self.watched.len() as u64);
        let history = view.history().unwrap();
        let mut revisions = history.oldest..=history.last;
        for change in view.changes(history.oldest, history.last, Direction::Forward).map(Result::unwrap) {
            assert_eq!(Some(change.revision), revisions.next());
            encoder.event(change);
        }
        assert!(!history.enabled || revisions.is_empty());
    }
}

/// A list is ordered, agrees with point reads, and has the same matches with and without an index.
fn read(view: &ObjectView, ReadRequest { query, parameters }: ReadRequest) {
    let selection = match query {
        DataQuery::Concrete(key) => Selection::key(&key),
        DataQuery::Wildcard(selection) => selection,
    };
    if let Some(find) = &parameters.find {
        // The index may be unknown, or not built yet.
        let hits = view.find(&find.query, &selection, find.after.clone()).into_iter().flatten();
        assert!(hits.map(Result::unwrap).all(|(_, key, _)| selection.contains(&key)));
    }
    let (evaluator, after) =
        (Evaluator::new(&parameters.filter, &parameters.aggregates), parameters.after.as_ref());
    let (mut totals, mut matches) = (Accumulator::default(), Vec::new());
    for (key, record) in view.list(&selection, after).map(Result::unwrap) {
        assert!(selection.contains(&key) && matches.last().or(after).is_none_or(|last| *last < key));
        assert_eq!(view.get(&key).unwrap().is_none(), record.value.encoding == Value::NONE_ENCODING);
        if let Some(terms) = evaluator.evaluate(&record.value) {
            totals.add(terms);
            matches.push(key);
        }
    }
    totals.result();
    let candidates = view.candidates(&selection, &parameters.filter, after, parameters.limit).unwrap();
    let planned =
        candidates.map(Result::unwrap).filter(|(_, record)| evaluator.evaluate(&record.value).is_some());
    assert_eq!(Vec::from_iter(planned.map(|(key, _)| key)), matches);
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let (commands, reads, mut seeds) = (message::commands(), message::reads(), Vec::new());
    for (number, settings) in (0..commands.len()).zip(0_u8..) {
        let (command, read) =
            (|at: usize| commands[at % commands.len()].clone(), reads[number % reads.len()].clone());
        let second = Vec::new;
        let messages = [
            command(0),
            command(1),
            second(),
            command(number),
            command(number + 1),
            read.clone(),
            second(),
            read,
        ];
        seeds.push([vec![settings], messages.join(&SEPARATOR)].concat());
    }
    seeds
}
