//! The retention together with the state machine, under clocks that are wrong and step.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::model::series::{Thinning, name, time_of};
use odgm_shard_protocol::object::{ObjectId, ObjectKey, Value};
use odgm_shard_protocol::quantity::Period;
use odgm_storage::data::memory::MemoryData;

use super::sweep::{self, Sweep};
use super::{Retention, SampleClock, with_wall_clock};
use crate::cluster::capture::CaptureSpec;
use crate::replication::LogTime;
use crate::state::series::{SampleReader, entries_of};
use crate::state::{
    Batch, Command, Horizon, Input, ObjectTable, Operation, Outcome, Position, Selection, Step, Upkeep,
};

/// All times are Unix seconds.
const NOW: u64 = 1_800_000_000;
const HOUR: u64 = 3600;
const YEAR: u64 = 365 * 24 * HOUR;

fn rule(seconds: u64) -> Retention {
    let mut capture = CaptureSpec::new("fleet/*");
    capture.series = Some(Period(Duration::from_secs(seconds)));
    capture.strip_prefix = Some(true);
    Retention::new(&[capture], None).unwrap()
}

fn key(object: &str, time: u64) -> ObjectKey {
    ObjectKey { object: ObjectId::parse(object).unwrap(), entry: Some(name(time << 32)) }
}

/// Puts samples with a time to live of a minute.
fn puts(object: &str, times: impl IntoIterator<Item = u64>) -> Operation {
    let put = |time| Step::Put { key: key(object, time), value: Value::default(), ttl_ms: Some(60_000) };
    Operation::Load(times.into_iter().map(put).collect())
}

/// A partition that keeps samples for an hour.
struct Partition {
    table: ObjectTable,
    rule: Retention,
    log: u64,
    wall: u64,
}

impl Partition {
    fn at(now: u64) -> Self {
        let table = ObjectTable::open(Arc::new(MemoryData::new(1 << 30))).unwrap();
        Partition { table, rule: rule(HOUR), log: now, wall: now }
    }

    fn time(&self) -> LogTime {
        with_wall_clock(LogTime::steady(self.log << 32), self.wall << 32)
    }

    fn apply(&mut self, rid: Option<Bytes>, operation: Operation) -> Outcome {
        let position = Position { term: 1, index: self.table.applied().map_or(1, |last| last.index + 1) };
        let batch =
            Batch { time: self.log << 32, rid_window_ms: 60_000, commands: vec![Command { rid, operation }] };
        self.table.apply(vec![(position, Input::Batch(batch))]).unwrap().outcomes.remove(0).remove(0)
    }

    /// Returns the number of samples that the outcome reports as dropped.
    fn write(&mut self, rid: Option<Bytes>, mut operation: Operation) -> usize {
        self.rule.admit(&mut operation, &self.time(), self.wall << 32);
        match self.apply(rid, operation) {
            Outcome::Txn(done) => done.results.iter().filter(|step| step.done.revision == 0).count(),
            other => panic!("{other:?}"),
        }
    }

    fn set_clock(&mut self, wall: u64) {
        let from = self.log;
        self.wall = wall;
        if wall > from {
            self.log = wall;
            self.apply(None, Operation::Upkeep(Upkeep::ClockStep { from: from << 32, to: wall << 32 }));
        }
    }

    /// Lets time elapse, runs the upkeep, and returns the times of the remaining samples.
    fn after(&mut self, seconds: u64) -> Vec<u64> {
        self.log += seconds;
        self.wall += seconds;
        let clock = SampleClock::new(&self.table.view(), &self.time()).unwrap();
        let mut due = self.table.view().due(0, self.log * 1000, 1000).unwrap();
        let spared = sweep::spare(&self.table.view(), &self.rule, &clock, &mut due).unwrap();
        for upkeep in spared.into_iter().chain([Upkeep::Expire(due)]) {
            self.apply(None, Operation::Upkeep(upkeep));
        }
        let mut pass = Sweep::default();
        while !pass.is_complete() {
            let keys = pass.next_page(&self.table.view(), &self.rule, &clock).unwrap();
            self.apply(None, Operation::Upkeep(Upkeep::RemoveSamples(keys)));
        }
        let view = self.table.view();
        view.list(&Selection::all(), None).map(|row| time_of(&row.unwrap().0).unwrap() >> 32).collect()
    }

    fn has_deadline_rows(&self) -> bool {
        !self.table.view().due(0, u64::MAX, 1).unwrap().is_empty()
    }
}

#[test]
fn samples_expire_by_their_names_and_the_current_retention() {
    let mut it = Partition::at(NOW);
    assert_eq!(it.write(None, puts("a", NOW - 2000..NOW)), 0);
    assert_eq!(it.write(None, puts("b", [NOW - HOUR, NOW - 1000, NOW + 60, NOW + 61])), 2);
    assert!(!it.has_deadline_rows());
    it.rule = rule(2 * HOUR);
    assert_eq!(it.after(HOUR).len(), 2002);
    it.rule = rule(HOUR + 2);
    assert_eq!(it.after(0), [NOW - 1, NOW + 60]);
}

#[test]
fn entries_of_objects_that_are_not_captured_keep_their_time_to_live() {
    let mut it = Partition::at(NOW);
    assert_eq!(it.write(None, puts("a%2Fb", [NOW - YEAR, NOW])), 0);
    assert_eq!(it.after(59).len(), 2);
    assert!(it.after(1).is_empty());
}

#[test]
fn a_retry_gets_its_first_outcome_although_a_sample_has_become_too_old() {
    let mut it = Partition::at(NOW);
    for _ in 0..2 {
        assert_eq!(it.write(Some(Bytes::from_static(b"rid")), puts("a", [NOW - HOUR + 1, NOW])), 0);
        assert_eq!(it.after(5), [NOW]);
    }
}

#[test]
fn an_upgrade_shortens_no_deadline() {
    let mut it = Partition::at(NOW);
    it.apply(None, puts("a", [NOW - YEAR, NOW]));
    assert_eq!(it.after(59), [NOW - YEAR, NOW]);
    assert_eq!(it.after(1), [NOW]);
}

#[test]
fn a_permanent_sample_of_an_earlier_version_stays_until_the_retention_changes() {
    let mut it = Partition::at(NOW);
    it.apply(
        None,
        Operation::Load(vec![Step::Put { key: key("a", NOW - YEAR), value: Value::default(), ttl_ms: None }]),
    );
    it.rule.has_permanent = true;
    assert_eq!(it.write(None, puts("a", [NOW])), 0);
    assert_eq!(it.after(HOUR), [NOW - YEAR]);
    it.rule.changed = it.rule.names.clone();
    assert!(it.after(0).is_empty());
}

#[test]
fn a_changed_retention_overrides_the_deadlines_of_an_earlier_version() {
    let mut it = Partition::at(NOW);
    it.rule.changed = it.rule.names.clone();
    it.apply(None, puts("a", [NOW - HOUR + 10, NOW]));
    assert_eq!(it.after(10), [NOW]);
    let late = it.table.view().sparing_samples().hiding_expired(Some(Horizon::at((NOW + 100) * 1000)));
    assert!(late.get(&key("a", NOW)).unwrap().is_some());
    assert_eq!(it.after(HOUR - 20), [NOW]);
    assert!(!it.has_deadline_rows());
    assert!(it.after(10).is_empty());
}

#[test]
fn a_sample_lives_for_its_retention_through_any_steps_of_the_clock() {
    let clocks = [30, NOW - YEAR, NOW, NOW + 2 * HOUR, NOW + YEAR];
    for case in 0..125_usize {
        let [first, second, third] = [case % 5, case / 5 % 5, case / 25].map(|at| clocks[at]);
        let mut it = Partition::at(first);
        assert_eq!(it.write(None, puts("a", [first])), 0);
        it.after(600);
        it.set_clock(second + 600);
        assert_eq!(it.write(None, puts("a", [second + 600])), 0, "{case}");
        it.after(600);
        it.set_clock(third + 1200);
        assert!(!it.has_deadline_rows(), "{case}");
        assert_eq!(it.after(HOUR - 1201).len(), 2, "{case}");
        assert_eq!(it.after(1), [second + 600], "{case}");
        assert_eq!(it.after(599), [second + 600], "{case}");
        assert!(it.after(1).is_empty(), "{case}");
    }
}

#[test]
fn a_node_whose_clock_is_not_set_accepts_the_samples_of_others() {
    let mut it = Partition::at(30);
    assert_eq!(it.write(None, puts("a", [NOW])), 0);
    it.set_clock(NOW);
    assert_eq!(it.after(HOUR - 1), [NOW]);
    assert!(it.after(61).is_empty());
}

#[test]
fn a_full_partition_drops_the_oldest_samples_of_any_key() {
    let mut it = Partition::at(NOW);
    it.write(None, puts("a", [NOW - 8, NOW - 3, NOW - 2, NOW - 1]));
    it.write(None, puts("b", [NOW - 9, NOW - 7, NOW - 4, NOW]));
    let view = it.table.view();
    let used = view.usage().unwrap().bytes;
    assert!(sweep::oldest(&view, &it.rule, used).unwrap().is_empty());
    let oldest = sweep::oldest(&view, &it.rule, used / 8 * 6).unwrap();
    assert_eq!(oldest, [key("b", NOW - 9), key("a", NOW - 8), key("b", NOW - 7)]);
}

#[test]
fn a_read_of_the_newest_results_skips_older_samples_and_the_future() {
    let mut it = Partition::at(NOW);
    it.apply(None, puts("a", (NOW - 3000..NOW).chain([NOW + HOUR])));
    let view = it.table.view();
    let rows = AtomicUsize::new(0);
    let check = || -> crate::Result<()> {
        rows.fetch_add(1, Ordering::Relaxed);
        Ok(())
    };
    let newest = |count: usize, step: Option<u64>, now: u64| -> Vec<u64> {
        let thinning = step.map(|step| Thinning { step: Duration::from_secs(step), of: None });
        let selection = entries_of(&key("a", 0).object).thinned(thinning);
        let reader = SampleReader { view: &view, selection: &selection, after: None, check: &check };
        let times = reader.newest(count, now << 32).unwrap();
        reader.read(times).unwrap().map(|sample| sample.unwrap().time >> 32).collect()
    };
    assert_eq!(newest(2, None, NOW), [NOW - 2, NOW - 1]);
    assert_eq!(newest(2, Some(1000), NOW), [NOW - 1001, NOW - 1]);
    assert_eq!(newest(1, None, 30), [NOW + HOUR]);
    assert!(rows.load(Ordering::Relaxed) < 200, "{rows:?}");
    assert_eq!(newest(5000, None, NOW).len(), 3001);
}
