mod model;

use std::sync::Arc;

use odgm_shard_protocol::object::Value;

use super::super::sample::{AppliedChange, Arrival, fingerprint};
use super::super::wildcard::Page;
use super::*;
use crate::cluster::capture::{Capture, CaptureSpec};
use crate::shard::budget::Budget;
use crate::state::Origin;

const ARRIVAL: Arrival = Arrival { uptime: Duration::from_secs(1), wall: 1 };

fn value(text: &'static str) -> Value {
    Value { payload: text.into(), encoding: String::new(), attachment: None }
}

/// Returns the payloads that are held after a wildcard, `samples` of one key, and a change that equals the wildcard.
fn held_after(wildcard: Option<Value>, samples: &[&'static str], is_captured: bool) -> Vec<bytes::Bytes> {
    let capture = Arc::new(Capture::new(&CaptureSpec::new("fleet/**")).unwrap());
    let key = capture.stored_key("fleet/door").unwrap();
    let (mut backlog, budget) = (Backlog::default(), Budget::new(8));
    let (fingerprint, is_delete) = (fingerprint(wildcard.as_ref()), wildcard.is_none());
    let wildcard = Wildcard {
        capture: capture.clone(),
        keys: "fleet/*".try_into().unwrap(),
        earlier: None,
        value: wildcard,
        fingerprint,
        arrival: ARRIVAL,
        sent: None,
        until: None,
        after: None,
        _reservation: Arc::new(budget.reserve(1).unwrap()),
    };
    backlog.add_wildcard(wildcard, is_captured);
    let origin = if is_captured { Origin::Wildcard } else { Origin::Command };
    for text in samples {
        let sample = HeldSample::new(&capture, key.clone(), Some(value(text)), ARRIVAL);
        backlog.add(HeldSample { reservation: budget.reserve(1), ..sample });
    }
    let change = AppliedChange {
        key,
        fingerprint: Some(fingerprint),
        origin,
        is_delete,
        time: 2,
        committed_by: None,
        may_follow_sample: true,
    };
    backlog.confirm(change, ARRIVAL.uptime);
    backlog.samples.all.into_values().map(|(_, sample)| sample.value.unwrap().payload).collect()
}

/// Returns whether a sample that follows a delete with wildcards is held after a delete with a later commit time.
fn survives_delete(is_captured: bool) -> bool {
    held_after(None, &["shut"], is_captured) == ["shut"]
}

#[test]
fn the_change_of_a_wildcard_is_not_taken_for_a_later_sample_behind_others() {
    assert_eq!(held_after(Some(value("shut")), &["open", "shut", "open"], true), ["open", "shut", "open"]);
    assert_eq!(held_after(Some(value("shut")), &["shut", "open"], true), ["shut", "open"]);
}

#[test]
fn the_change_of_a_wildcard_keeps_later_samples_although_the_clock_is_behind() {
    assert!(survives_delete(true));
}

#[test]
fn a_change_that_a_repartition_copies_is_not_taken_for_that_of_an_earlier_wildcard() {
    assert!(!survives_delete(false));
}

#[test]
fn an_entry_that_is_copied_twice_releases_only_its_own_sample() {
    let capture = Capture::new(&CaptureSpec::new("fleet/**")).unwrap();
    let (key, mut backlog) = (capture.stored_key("fleet/door").unwrap(), Backlog::default());
    for time in [10, 20, 30] {
        backlog.add(HeldSample {
            time: Some(time),
            ..HeldSample::new(&capture, key.clone(), Some(value("shut")), ARRIVAL)
        });
    }
    let fingerprint = Some(fingerprint(Some(&value("shut"))));
    let change = AppliedChange {
        key,
        fingerprint,
        origin: Origin::Command,
        is_delete: false,
        time: 22,
        committed_by: None,
        may_follow_sample: true,
    };
    for _ in 0..2 {
        assert!(backlog.confirm_entry(&change, 21, 100, ARRIVAL.uptime));
    }
    assert_eq!(Vec::from_iter(backlog.samples.all.values().flat_map(|(_, sample)| sample.time)), [10, 30]);
}

#[test]
fn an_entry_releases_its_sample_behind_many_that_were_never_confirmed() {
    let capture = Capture::new(&CaptureSpec::new("fleet/**")).unwrap();
    let (key, mut backlog) = (capture.stored_key("fleet/door").unwrap(), Backlog::default());
    for time in (0..2_000).map(|number| 10 * number) {
        let sample = HeldSample::new(&capture, key.clone(), Some(value("shut")), ARRIVAL);
        backlog.add(HeldSample { time: Some(time), ..sample });
    }
    let change = AppliedChange {
        key,
        fingerprint: Some(fingerprint(Some(&value("shut")))),
        origin: Origin::Command,
        is_delete: false,
        time: 2,
        committed_by: None,
        may_follow_sample: true,
    };
    for number in 1_000..2_000 {
        assert!(backlog.confirm_entry(&change, 10 * number + 1, 100, ARRIVAL.uptime), "{number}");
    }
    let held = backlog.samples.all.values().flat_map(|(_, sample)| sample.time);
    assert!(held.eq((0..1_000).map(|number| 10 * number)));
}

#[test]
fn each_entry_from_a_pause_releases_one_equal_sample_that_has_waited() {
    let capture = Capture::new(&CaptureSpec::new("fleet/**")).unwrap();
    let (key, mut backlog) = (capture.stored_key("fleet/door").unwrap(), Backlog::default());
    let entry = |text| AppliedChange {
        key: key.clone(),
        fingerprint: Some(fingerprint(Some(&value(text)))),
        origin: Origin::Command,
        is_delete: false,
        time: 2,
        committed_by: None,
        may_follow_sample: false,
    };
    backlog.note_missed(entry("shut"));
    for (time, text) in (1..).zip(["shut", "open", "shut", "ajar", "shut", "open"]) {
        let arrival = Arrival { uptime: Duration::from_millis(time), ..ARRIVAL };
        let sample = HeldSample::new(&capture, key.clone(), Some(value(text)), arrival);
        backlog.add(HeldSample { time: Some(time), ..sample });
    }
    ["open", "shut", "open"].into_iter().for_each(|text| backlog.note_missed(entry(text)));
    backlog.release_missed(|arrived| arrived.as_millis() <= 5, Duration::from_secs(3));
    assert_eq!(Vec::from_iter(backlog.samples.all.values().flat_map(|(_, sample)| sample.time)), [4, 5, 6]);
    assert!(backlog.missed.is_empty());
}

#[test]
fn a_delete_releases_the_earlier_puts_of_its_key_unless_it_may_be_a_sample() {
    let capture = Capture::new(&CaptureSpec::new("fleet/**")).unwrap();
    let key = capture.stored_key("fleet/door").unwrap();
    let left = |samples: &[Option<&'static str>]| {
        let mut backlog = Backlog::default();
        for (wall, text) in (1..).zip(samples) {
            backlog.add(HeldSample::new(&capture, key.clone(), text.map(value), Arrival { wall, ..ARRIVAL }));
        }
        backlog.release_deleted(&key, 3, ARRIVAL.uptime);
        Vec::from_iter(backlog.samples.all.into_keys())
    };
    assert_eq!(left(&[Some("open"), Some("shut"), Some("ajar")]), [3]);
    assert_eq!(left(&[None, Some("shut")]), [1, 2]);
}

#[test]
fn an_unmarked_change_replaces_a_delayed_sample_unless_it_equals_a_skipped_one() {
    let capture = Capture::new(&CaptureSpec::new("fleet/**")).unwrap();
    let key = capture.stored_key("fleet/door").unwrap();
    let left_after = |stored| {
        let mut backlog = Backlog::default();
        for text in ["open", "shut"] {
            let sample = HeldSample::new(&capture, key.clone(), Some(value(text)), ARRIVAL);
            backlog.add(HeldSample { every: Some(Duration::from_secs(1)), ..sample });
        }
        let change = AppliedChange {
            key: key.clone(),
            fingerprint: Some(fingerprint(Some(&value(stored)))),
            origin: Origin::Command,
            is_delete: false,
            time: ARRIVAL.wall + 1,
            committed_by: None,
            may_follow_sample: true,
        };
        backlog.confirm(change, ARRIVAL.uptime);
        backlog.len()
    };
    assert_eq!(["open", "shut", "locked"].map(left_after), [1, 0, 0]);
}

#[test]
fn an_entry_releases_one_equal_sample_that_follows_it_soon() {
    let capture = Capture::new(&CaptureSpec::new("fleet/**")).unwrap();
    let (key, mut backlog) = (capture.stored_key("fleet/door").unwrap(), Backlog::default());
    let entry = AppliedChange {
        key: key.clone(),
        fingerprint: Some(fingerprint(Some(&value("shut")))),
        origin: Origin::Command,
        is_delete: false,
        time: 2,
        committed_by: None,
        may_follow_sample: false,
    };
    backlog.expect_sample(entry, 1, ARRIVAL.uptime);
    let late = crate::runtime::ntp64(Duration::from_secs(2));
    for (time, text) in [(2, "open"), (late, "shut"), (3, "shut"), (4, "shut")] {
        let sample = HeldSample::new(&capture, key.clone(), Some(value(text)), ARRIVAL);
        backlog.add(HeldSample { time: Some(time), ..sample });
    }
    assert_eq!(Vec::from_iter(backlog.samples.all.values().flat_map(|(_, it)| it.time)), [2, late, 4]);
}

#[test]
fn a_change_from_a_pause_releases_the_samples_that_have_waited_even_if_it_precedes_them() {
    let capture = Capture::new(&CaptureSpec::new("fleet/**")).unwrap();
    let key = |name: &str| capture.stored_key(&format!("fleet/{name}")).unwrap();
    let mut backlog = Backlog::default();
    backlog.note_overtaken(&key("door"), fingerprint(Some(&value("shut"))));
    let samples = [("door", "open"), ("door", "shut"), ("lamp", "on"), ("fan", "on"), ("door", "ajar")];
    for (time, (name, text)) in (1..).zip(samples) {
        let arrival = Arrival { uptime: Duration::from_millis(time), ..ARRIVAL };
        backlog.add(HeldSample::new(&capture, key(name), Some(value(text)), arrival));
    }
    backlog.note_overtaken(&key("lamp"), fingerprint(None));
    let differing = backlog.release_overtaken(|arrived| arrived.as_millis() <= 4, Duration::from_secs(3));
    assert_eq!(differing, [key("lamp")]);
    assert_eq!(Vec::from_iter(backlog.samples.all.into_keys()), [4, 5]);
}

/// Returns a backlog with deletes of these patterns, and the change of a key below `fleet/running/`.
fn deleting(patterns: &[&'static str], origin: Origin) -> (Backlog, impl Fn(&str) -> AppliedChange) {
    let capture = Arc::new(Capture::new(&CaptureSpec::new("fleet/**")).unwrap());
    let (mut backlog, budget) = (Backlog::default(), Budget::new(8));
    for &keys in patterns {
        let wildcard = Wildcard {
            capture: capture.clone(),
            keys: keys.try_into().unwrap(),
            earlier: None,
            value: None,
            fingerprint: fingerprint(None),
            arrival: ARRIVAL,
            sent: None,
            until: None,
            after: None,
            _reservation: Arc::new(budget.reserve(1).unwrap()),
        };
        backlog.add_wildcard(wildcard, origin == Origin::Wildcard);
    }
    let part = move |name: &str| AppliedChange {
        key: capture.stored_key(&format!("fleet/running/{name}")).unwrap(),
        fingerprint: Some(fingerprint(None)),
        origin,
        is_delete: true,
        time: 2,
        committed_by: None,
        may_follow_sample: true,
    };
    (backlog, part)
}

const HOLD: Duration = Duration::from_secs(10);

#[test]
fn a_wildcard_is_held_for_as_long_as_another_replica_stores_its_parts() {
    let (mut backlog, part) =
        deleting(&["fleet/done/*", "fleet/running/*", "fleet/waiting/*"], Origin::Wildcard);
    backlog.note_page(&part("door"), HOLD);
    assert_eq!((backlog.sweep(HOLD + HOLD / 2, HOLD), backlog.len()), (1, 2));
    assert_eq!(backlog.sweep(2 * HOLD, HOLD), 2);
}

#[test]
fn changes_of_unknown_origin_hold_a_wildcard_only_while_they_advance_through_the_keys() {
    let (mut backlog, part) = deleting(&["fleet/running/*"], Origin::Command);
    let held = [(1, "b"), (2, "c"), (3, "a")].map(|(holds, name)| {
        backlog.note_page(&part(name), holds * HOLD);
        backlog.sweep(holds * HOLD + HOLD / 2, HOLD);
        backlog.len()
    });
    assert_eq!(held, [1, 1, 0]);
}

#[test]
fn a_replica_keeps_a_wildcard_for_as_long_as_it_stores_its_pages() {
    let (mut backlog, part) = deleting(&["fleet/running/*"], Origin::Command);
    backlog.sweep(HOLD, Duration::MAX);
    backlog.add_page(Page { keys: Vec::new(), next: Some(part("door").key) });
    assert_eq!(backlog.sweep(HOLD + HOLD / 2, HOLD), 0);
    assert!(backlog.has_begun_wildcard());
}

/// A follower that has applied the changes of samples before it received them, each followed by a command.
struct Ahead {
    capture: Capture,
    backlog: Backlog,
}

impl Ahead {
    fn by(samples: u64) -> Self {
        let (capture, mut backlog) =
            (Capture::new(&CaptureSpec::new("fleet/**")).unwrap(), Backlog::default());
        let open = Some(fingerprint(Some(&value("open"))));
        for (fingerprint, origin) in
            (0..samples).flat_map(|_| [(open, Origin::Sample), (None, Origin::Command)])
        {
            let key = capture.stored_key("fleet/door").unwrap();
            let change = AppliedChange {
                key,
                fingerprint,
                origin,
                is_delete: false,
                time: 1,
                committed_by: None,
                may_follow_sample: true,
            };
            backlog.confirm(change, ARRIVAL.uptime);
        }
        Ahead { capture, backlog }
    }

    /// Returns the number of held samples.
    fn receive(&mut self, seconds: u64) -> usize {
        let (key, uptime) = (self.capture.stored_key("fleet/door").unwrap(), Duration::from_secs(seconds));
        let sample = HeldSample::new(&self.capture, key, Some(value("open")), Arrival { uptime, wall: 2 });
        self.backlog.add(HeldSample { reservation: Budget::new(1).reserve(1), ..sample });
        self.backlog.len()
    }
}

#[test]
fn a_late_sample_whose_successor_was_lost_is_given_up_while_another_replica_serves() {
    let mut follower = Ahead::by(2);
    assert_eq!(follower.receive(2), 1);
    follower.backlog.drop_doubted(Duration::from_secs(2) + DOUBT / 2);
    assert_eq!(follower.backlog.len(), 1);
    follower.backlog.drop_doubted(Duration::from_secs(2) + DOUBT);
    assert_eq!(follower.backlog.len(), 0);
    assert!(follower.backlog.held_keys().0.is_empty());
}

#[test]
fn a_change_waits_for_its_sample_through_a_pause_but_not_for_ever() {
    let (mut paused, mut running) = (Ahead::by(1), Ahead::by(1));
    paused.backlog.sweep(Duration::from_secs(12), Duration::MAX);
    (2..=12).for_each(|second| _ = running.backlog.sweep(Duration::from_secs(second), Duration::MAX));
    assert_eq!((paused.receive(12), running.receive(12)), (0, 1));
}

#[test]
fn a_held_sample_is_unordered_if_it_arrived_soon_after_a_change_that_it_may_precede() {
    // The changes that precede it, its arrival, since when the replica serves, and whether it is unordered.
    for (ahead, seconds, serves, is_unordered) in
        [(1, 12, 13, true), (0, 12, 13, false), (1, 12, 11, false), (1, 70, 71, false)]
    {
        let mut follower = Ahead::by(ahead);
        (2..=seconds).for_each(|now| _ = follower.backlog.sweep(Duration::from_secs(now), Duration::MAX));
        follower.receive(seconds);
        follower.backlog.serving_since = Some(Duration::from_secs(serves));
        let taken = follower.backlog.take_due(Duration::MAX, Duration::from_secs(seconds), |_| true);
        assert_eq!(
            Vec::from_iter(taken.iter().map(|it| it.is_unordered)),
            [is_unordered],
            "{ahead} {seconds}"
        );
    }
}

#[test]
fn a_sample_is_ordered_after_a_change_that_was_matched_or_has_another_value() {
    // The value of the change, the arrivals of samples with the value `open`, and whether the last is unordered.
    for (changed, arrivals, is_unordered) in
        [("open", &[1, 2][..], false), ("shut", &[9], false), ("open", &[9], true)]
    {
        let mut follower = Ahead::by(0);
        let change = AppliedChange {
            key: follower.capture.stored_key("fleet/door").unwrap(),
            fingerprint: Some(fingerprint(Some(&value(changed)))),
            origin: Origin::Sample,
            is_delete: false,
            time: 1,
            committed_by: None,
            may_follow_sample: true,
        };
        follower.backlog.confirm(change, ARRIVAL.uptime);
        (1..=arrivals[0]).for_each(|now| _ = follower.backlog.sweep(Duration::from_secs(now), Duration::MAX));
        arrivals.iter().for_each(|seconds| _ = follower.receive(*seconds));
        let taken = follower.backlog.take_due(Duration::MAX, Duration::from_secs(9), |_| true);
        assert_eq!(Vec::from_iter(taken.iter().map(|it| it.is_unordered)), [is_unordered], "{changed}");
    }
}

#[test]
fn a_sample_that_is_left_over_at_a_failover_is_in_doubt_if_a_command_may_have_replaced_it() {
    use Event::{Change, CutOff, Sample};
    enum Event {
        Sample(&'static str),
        Change(&'static str),
        CutOff,
    }
    let capture = Capture::new(&CaptureSpec::new("fleet/**")).unwrap();
    let (key, budget) = (capture.stored_key("fleet/door").unwrap(), Budget::new(8));
    // The events with their milliseconds, and whether the last sample is in doubt when it is written at 10 s.
    for (row, (events, expected)) in (0..).zip([
        (vec![(9_000, Sample("1")), (9_001, Change("1")), (9_002, Sample("2"))], false),
        (vec![(1_000, Sample("a")), (1_001, Change("a")), (9_000, Sample("a"))], false),
        // One change stands for all three samples, and a command has the value of the second.
        (
            vec![
                (9_000, Sample("a")),
                (9_001, Sample("b")),
                (9_002, Sample("a")),
                (9_003, Change("a")),
                (9_004, Change("b")),
            ],
            true,
        ),
        // The changes of a late sample and of a command are taken for those of earlier samples.
        (
            vec![
                (8_000, Sample("a")),
                (8_001, Sample("b")),
                (9_000, Change("a")),
                (9_001, Change("b")),
                (9_100, Sample("a")),
            ],
            true,
        ),
        // The sample has not reached the serving replica before the command.
        (vec![(2_000, Change("b")), (9_000, Sample("a"))], true),
        (vec![(9_998, Sample("1")), (9_999, CutOff)], true),
        (vec![(8_000, CutOff), (9_000, Sample("1"))], false),
    ]) {
        let mut backlog = Backlog::default();
        for (time, event) in events {
            let arrival = Arrival { uptime: Duration::from_millis(time), wall: time };
            match event {
                Sample(text) => {
                    let sample = HeldSample::new(&capture, key.clone(), Some(value(text)), arrival);
                    backlog.add(HeldSample { reservation: budget.reserve(1), ..sample });
                }
                Change(text) => {
                    let change = AppliedChange {
                        key: key.clone(),
                        fingerprint: Some(fingerprint(Some(&value(text)))),
                        origin: Origin::Command,
                        is_delete: false,
                        time,
                        committed_by: None,
                        may_follow_sample: true,
                    };
                    backlog.confirm(change, arrival.uptime);
                }
                CutOff => backlog.unmarked.cut_off = Some(arrival.uptime),
            }
        }
        let now = Duration::from_secs(10);
        let written = backlog.take_due(now, now, |_| true);
        let is_in_doubt = written.last().map(|sample| sample.is_unordered || sample.may_hide_command);
        assert_eq!(is_in_doubt, Some(expected), "row {row}");
    }
}
