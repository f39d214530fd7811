//! Random schedules of writes, deletions and expiries on three replicas with skewed clocks. They include
//! interrupted exchanges, lost, delayed and duplicated messages, crashes and long outages.

use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

use super::world::{Event, KEYS, REPLICAS, World};

/// Set `ODGM_TEST_SCHEDULES` to run more schedules.
fn schedules(short: u32) -> Config {
    let cases = std::env::var("ODGM_TEST_SCHEDULES").map_or(short, |cases| cases.parse().unwrap());
    Config { cases, failure_persistence: None, ..Config::default() }
}

fn event() -> impl Strategy<Value = Event> {
    let at = 0..REPLICAS;
    let key = 0..KEYS.len();
    prop_oneof![
        6 => (at.clone(), key.clone()).prop_map(|(at, key)| Event::Put { at, key }),
        1 => (at.clone(), key.clone(), 1_u64..3000).prop_map(|(at, key, ms)| Event::Lasting { at, key, ms }),
        5 => (at.clone(), key).prop_map(|(at, key)| Event::Delete { at, key }),
        2 => at.clone().prop_map(|at| Event::Expire { at }),
        8 => (at.clone(), at.clone(), prop_oneof![1 => 1_usize..6, 3 => Just(usize::MAX)], 0_u8..6)
            .prop_map(|(leader, other, until, kept)| Event::Exchange { leader, other, until, kept }),
        6 => (any::<usize>(), any::<bool>()).prop_map(|(message, again)| Event::Deliver { message, again }),
        1 => at.clone().prop_map(|at| Event::Crash { at }),
        1 => at.clone().prop_map(|at| Event::Leave { at }),
        1 => at.clone().prop_map(|at| Event::Return { at }),
        1 => (at, skew()).prop_map(|(at, skew_ms)| Event::SetClock { at, skew_ms }),
        1 => prop_oneof![1_u64..2000, Just(3_600_000)].prop_map(|ms| Event::Wait { ms }),
    ]
}

/// Clock skew in milliseconds.
fn skew() -> impl Strategy<Value = i64> {
    prop_oneof![4 => Just(0), 4 => -900_i64..900, 2 => Just(1500), 1 => Just(3_600_000), 1 => Just(-3_600_000)]
}

fn world() -> impl Strategy<Value = ([i64; REPLICAS], Vec<Event>)> {
    ([skew(), skew(), skew()], proptest::collection::vec(event(), 1..80))
}

fn live(skews: [i64; REPLICAS], events: Vec<Event>, forgetful: bool) -> Result<(), String> {
    let mut world = World::new(skews, forgetful);
    events.into_iter().for_each(|event| world.happen(event));
    world.settle()
}

#[test]
fn every_schedule_converges_on_the_newest_write_of_each_key() {
    TestRunner::new(schedules(600))
        .run(&world(), |(skews, events)| live(skews, events, false).map_err(TestCaseError::fail))
        .unwrap();
}

#[test]
fn premature_tombstone_removal_is_detected() {
    let mut runner = TestRunner::new(schedules(3000));
    let caught =
        runner.run(&world(), |(skews, events)| live(skews, events, true).map_err(TestCaseError::fail));
    assert!(
        caught.is_err(),
        "tombstones were forgotten before an absent replica saw them, and nobody noticed"
    );
}

/// Found in one of 100,000 schedules: a copy stamped by a clock that was ahead was older than a tombstone
/// that all replicas had already seen and removed.
#[test]
fn write_from_a_clock_that_was_ahead_does_not_resurrect_a_deleted_key() {
    let exchange = |leader, other| Event::Exchange { leader, other, until: usize::MAX, kept: 9 };
    let events = vec![
        Event::Put { at: 2, key: 4 },
        // Delivered to the first replica, whose clock is two seconds behind.
        Event::Deliver { message: 0, again: false },
        Event::Wait { ms: 1497 },
        exchange(0, 2),
        Event::Delete { at: 0, key: 3 },
        exchange(0, 1),
        exchange(0, 2),
        exchange(1, 2),
        exchange(0, 1),
        exchange(0, 2),
    ];
    live([-495, 0, 1500], events, false).unwrap();
}

/// Minimized from the schedule that the random search found.
#[test]
fn returning_replica_does_not_resurrect_deleted_keys() {
    let script = || {
        let exchange = |leader, other| Event::Exchange { leader, other, until: usize::MAX, kept: 9 };
        let mut events =
            vec![Event::Put { at: 0, key: 0 }, exchange(0, 1), exchange(0, 2), Event::Leave { at: 2 }];
        events.push(Event::Delete { at: 0, key: 0 });
        for _ in 0..4 {
            events.extend([Event::Wait { ms: 3_600_000 }, exchange(0, 1), exchange(1, 0)]);
        }
        events
    };
    live([0; REPLICAS], script(), false).unwrap();
    let caught = live([0; REPLICAS], script(), true).unwrap_err();
    assert!(caught.contains("holds"), "{caught}");
}
