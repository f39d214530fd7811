//! Random commands on two replicas, which take turns in answering. The model is a copy of the state before each.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_shard_protocol::protocol::past::{Action, UndoStep};
use odgm_shard_state::state::past::Past;
use odgm_shard_state::state::undo::Undo;
use odgm_shard_state::state::{
    Change, ChangeKind, Command, Condition, Horizon, Input, ObjectTable, ObjectView, Operation, Position,
    Record, Retain, Selection, Step, Upkeep,
};
use odgm_storage::data::ApplicationDataStorage;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{KEEP, keep, retain};
use crate::state::model::rows;
use crate::state::{NOW, SECOND, batch, delete, key, storage, upgrade, value};

type State = BTreeMap<ObjectKey, Record>;

struct World {
    random: StdRng,
    /// The first applies each input at once. The second applies many together, after a restart.
    stores: [Arc<dyn ApplicationDataStorage>; 2],
    table: ObjectTable,
    unapplied: Vec<(Position, Input)>,
    time: u64,
    states: BTreeMap<u64, State>,
    changes: Vec<Change>,
    seen: BTreeMap<String, usize>,
}

fn selection() -> Selection {
    Selection::new([vec!["k$*", "**"]])
}

fn listed(view: &ObjectView) -> State {
    view.list(&selection(), None).map(Result::unwrap).collect()
}

fn content(record: Option<&Record>) -> Option<(&Value, u64)> {
    record.map(|record| (&record.value, record.expires_unix_ms))
}

impl World {
    fn now_ms(&self) -> u64 {
        self.time / SECOND * 1000
    }

    fn present(&self) -> ObjectView {
        self.table.view().hiding_expired(Some(Horizon::at(self.now_ms())))
    }

    fn note(&mut self, what: impl ToString) {
        *self.seen.entry(what.to_string()).or_default() += 1;
    }

    fn tick(&mut self) {
        self.time += 10 * SECOND;
        self.states.insert(self.time, listed(&self.present()));
    }

    /// As in a node, no command sees an expired key.
    fn apply(&mut self, operations: Vec<Operation>) {
        let expire = Upkeep::Expire(self.table.view().due(0, self.now_ms(), usize::MAX).unwrap());
        let operations = [Operation::Upkeep(expire)].into_iter().chain(operations);
        let commands = operations.map(|operation| Command { rid: None, operation }).collect();
        let index = self.table.applied().map_or(1, |applied| applied.index + 1);
        let input = (Position { term: 1, index }, batch(self.time, commands));
        self.unapplied.push(input.clone());
        self.changes.extend(self.table.apply(vec![input]).unwrap().changes);
    }

    fn change_leader(&mut self) {
        self.table = ObjectTable::open(self.stores[1].clone()).unwrap();
        self.table.apply(std::mem::take(&mut self.unapplied)).unwrap();
        assert!(rows(&self.stores[0]) == rows(&self.stores[1]), "the replicas differ");
        self.stores.swap(0, 1);
    }

    fn step(&mut self, object: u32) -> Step {
        let random = &mut self.random;
        let key = key(&format!("k{object}{}", ["", "", "/a", "/b", "/c"][random.random_range(0..5)]));
        let ttl_ms = random.random_bool(0.15).then(|| random.random_range(1..20) * 10_000);
        let json = format!(
            "{{\"{}\":{}}}",
            "n".repeat(if random.random_bool(0.1) { 3000 } else { 1 }),
            random.random::<u16>()
        );
        match random.random_range(0..20) {
            0..3 => Step::Delete { key },
            3..6 => Step::Merge { key, patch: json.into(), ttl_ms, max_bytes: 1 << 20 },
            6 => Step::Touch { key, ttl_ms },
            // Usually fails, and rolls its transaction back.
            7 => Step::Increment { key, by: 1 },
            _ => Step::Put { key, value: value(&json), ttl_ms },
        }
    }

    fn operation(&mut self) -> Operation {
        match self.random.random_range(0..20) {
            0..4 => Operation::Txn {
                checks: Vec::new(),
                then: (0..3).map(|it| self.step(it)).collect(),
                otherwise: Vec::new(),
            },
            4 => Operation::Upkeep(Upkeep::RemoveEntries),
            object => Operation::conditional(self.step(object % 4), Condition::None),
        }
    }

    /// The first delete uses up the budget of the log entry, so the others leave entries behind.
    fn delete_in_steps(&mut self, ballast: &Bytes) {
        let value = Value { payload: ballast.clone(), ..Value::default() };
        let put = Operation::Put { key: key("z/z"), value, ttl_ms: None, condition: Condition::None };
        self.apply([put].into_iter().chain(["z", "k0", "k1", "k2"].map(delete)).collect());
        self.note(format!("deleting {}", self.table.view().has_deletions()));
    }

    fn past(&mut self, time: u64) -> Past {
        Past::new(Arc::new(self.present()), time, &[], [2, 7, 1000, 1000][self.random.random_range(0..4)])
            .unwrap()
    }

    fn readable_times(&self) -> Vec<u64> {
        self.states.range(self.table.view().earliest().unwrap()..).map(|(time, _)| *time).collect()
    }

    fn check_reads(&mut self) {
        for time in self.readable_times() {
            let (view, expected) = (self.past(time).view(), &self.states[&time]);
            assert_eq!(&listed(&view), expected, "at {}", (time - NOW) / SECOND);
            for key in ["k0", "k1/b"].map(key) {
                assert_eq!(view.get(&key).unwrap().as_ref(), expected.get(&key));
            }
            self.note("state");
        }
    }

    /// Unless a limit was lowered, every retained change has its previous value.
    fn check_previous(&self, is_complete: bool) {
        let (view, selection) = (self.table.view(), selection());
        let (oldest, mut last) = (view.history().unwrap().oldest, BTreeMap::new());
        let replaced = view.replaced(oldest, &selection).unwrap().map(Result::unwrap);
        let replaced = BTreeMap::from_iter(replaced.map(|it| (it.revision, it.kind)));
        for change in self.changes.iter().filter(|change| selection.contains(&change.key)) {
            let expected = last.insert(&change.key, &change.kind).unwrap_or(&ChangeKind::Delete);
            match replaced.get(&change.revision) {
                Some(found) => assert_eq!(found, expected),
                None => assert!(change.revision < oldest || !is_complete, "{change:?}"),
            }
        }
    }

    fn plan(&mut self, to: u64, until: u64) -> Vec<UndoStep> {
        let (start, end) = (&self.past(to), &self.past(until));
        let (present, now) = (&self.present(), Horizon::at(self.now_ms()));
        let undo = Undo { start, end, present, selection: &selection(), now, sample_has_expired: &|_| None };
        let (mut steps, mut after) = (Vec::new(), None);
        loop {
            let take = |step| {
                steps.extend(step);
                self.random.random_bool(0.7)
            };
            after = undo.plan(after.as_ref(), take).unwrap();
            if after.is_none() {
                // The client restores the entries of an object before its other writes.
                steps.sort_by_key(|it: &UndoStep| {
                    (it.object.clone(), it.entry.is_none(), it.action != Action::Restore)
                });
                return steps;
            }
        }
    }

    fn write(&mut self, steps: &[UndoStep]) {
        let write = |step: &UndoStep| {
            let value =
                Value { payload: step.payload.0.clone(), encoding: step.encoding.clone(), attachment: None };
            match step.action {
                Action::Delete => Operation::Delete { key: step.key(), if_revision: None },
                _ => {
                    Operation::Put { key: step.key(), value, ttl_ms: step.ttl_ms, condition: Condition::None }
                }
            }
        };
        self.apply(steps.iter().filter(|step| step.action.writes()).map(write).collect());
    }

    /// Returns the state that an undo must leave.
    fn undone(&self, to: u64, until: u64) -> State {
        let (start, end, now) = (&self.states[&to], &self.states[&until], &self.states[&self.time]);
        let has_expired = |state: &State, key: &ObjectKey| {
            state.get(key).is_some_and(|it| (1..=self.now_ms()).contains(&it.expires_unix_ms))
        };
        let is_put_later = |key: &ObjectKey| {
            self.changes.iter().any(|it| it.key == *key && it.time >= until && it.kind != ChangeKind::Delete)
        };
        let is_later_work = |key: &ObjectKey| {
            is_put_later(key) || (end.contains_key(key) && !now.contains_key(key) && !has_expired(end, key))
        };
        let stays = |key: &ObjectKey| has_expired(start, key) || is_later_work(key);
        let mut result = now.clone();
        for key in start.keys().chain(end.keys()) {
            let own = ObjectKey { object: key.object.clone(), entry: None };
            let expired_with_object = has_expired(end, &own) && start.contains_key(&own) && !stays(&own);
            let created = |state: &State| {
                state.iter().find(|(it, _)| it.object == key.object).map(|(_, it)| it.created_revision)
            };
            let lasts = |it: &ObjectKey| {
                it.object == key.object && (*it == own || (start.contains_key(it) && !has_expired(end, it)))
            };
            let is_replaced =
                created(end) != created(now) && !has_expired(end, &own) && end.keys().any(lasts);
            if is_replaced || (content(start.get(key)) == content(end.get(key)) && !expired_with_object) {
                continue;
            }
            let needs_object = start.keys().any(|it| it.object == key.object)
                || now.iter().any(|(it, record)| it.object == key.object && record.time >= until);
            match start.get(key) {
                _ if (stays(key) && !expired_with_object) || has_expired(start, key) || is_put_later(key) => {
                    None
                }
                _ if !now.contains_key(&own) && stays(&own) => None,
                Some(record) => result.insert(key.clone(), record.clone()),
                None if *key == own && needs_object => None,
                None => result.remove(key),
            };
        }
        result
    }

    /// Interrupts an undo, and completes it with a second one.
    fn check_undo(&mut self) {
        self.apply(vec![Operation::Upkeep(Upkeep::RemoveEntries)]);
        self.tick();
        let times = self.readable_times();
        let first = self.random.random_range(0..times.len());
        let until = if self.random.random() {
            self.time
        } else {
            times[self.random.random_range(first..times.len())]
        };
        let (to, expected) = (times[first], self.undone(times[first], until));
        let steps = self.plan(to, until);
        steps.iter().for_each(|step| self.note(format!("{:?}", step.action)));
        let (done, rest) = steps.split_at(self.random.random_range(0..=steps.len()));
        self.write(done);
        let rest =
            if self.table.view().earliest().unwrap() <= to { self.plan(to, until) } else { rest.to_vec() };
        self.write(&rest);
        let found = listed(&self.present());
        for key in found.keys().chain(expected.keys()) {
            assert_eq!(content(found.get(key)), content(expected.get(key)), "{key} after {steps:?}");
        }
    }
}

fn run(seed: u64, ballast: &Bytes, seen: BTreeMap<String, usize>) -> BTreeMap<String, usize> {
    eprintln!("seed {seed}");
    let stores = [storage(), storage()];
    let table = ObjectTable::open(stores[0].clone()).unwrap();
    let random = StdRng::seed_from_u64(seed);
    let mut world = World {
        random,
        stores,
        table,
        unapplied: Vec::new(),
        time: NOW,
        states: BTreeMap::new(),
        changes: Vec::new(),
        seen,
    };
    let all = Retain { bytes: 1 << 30, ..Retain::default() };
    let limits = [
        all,
        Retain { count: 70, ..all },
        Retain { age_ms: 150_000, ..all },
        Retain { bytes: 40_000, ..all },
    ];
    let (has_large, lowers) = (seed.is_multiple_of(13) && seed % 4 != 3, seed % 5 == 4);
    world.apply(vec![
        upgrade(false),
        Operation::Upkeep(Upkeep::CombineRows),
        keep(KEEP),
        retain(limits[seed as usize % 4]),
    ]);
    for round in 1..=60 {
        world.tick();
        match round {
            17 | 20 if has_large => world.delete_in_steps(ballast),
            39 if lowers => world.apply(vec![retain(Retain { bytes: 5000, ..all })]),
            _ => {
                let operations = (0..world.random.random_range(0..5)).map(|_| world.operation()).collect();
                world.apply(operations);
            }
        }
        if round % 7 == 0 {
            world.change_leader();
        }
        if round % 10 == 0 {
            world.check_reads();
            world.check_previous(!lowers);
        }
        if round % 12 == 0 {
            world.check_undo();
        }
    }
    world.seen
}

#[test]
fn reads_of_the_past_and_undo_agree_with_the_model() {
    let seeds = std::env::var("PROPTEST_CASES").map_or(40, |cases| cases.parse().unwrap());
    let ballast = Bytes::from(vec![0; 32 << 20]);
    let seen = (0..seeds).fold(BTreeMap::new(), |seen, seed| run(seed, &ballast, seen));
    for case in ["Restore", "Revert", "Delete", "Changed", "Expired", "HasEntries", "deleting true"] {
        assert!(seen.contains_key(case), "{case}: {seen:?}");
    }
    assert!(seen["state"] > 80 * seeds as usize, "{seen:?}");
}
