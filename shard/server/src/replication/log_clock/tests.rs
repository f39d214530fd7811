//! Single cases of the log clock.

mod model;

use super::*;

const SECOND: u64 = 1 << 32;
const HOUR: u64 = 3600 * SECOND;
const NOW: u64 = 1_800_000_000 * SECOND;

/// Returns an uptime.
fn up(seconds: u64) -> Duration {
    Duration::from_secs(1000 + seconds)
}

fn led(clock: &LogClock, wall: u64, uptime: Duration) -> LogTime {
    clock.log_time(wall, wall, uptime)
}

fn followed(clock: &LogClock, wall: u64, uptime: Duration) -> LogTime {
    let (time, steps) = clock.estimate((wall, uptime));
    LogTime { steps, ..LogTime::steady(time) }
}

fn seconds(later: u64, earlier: u64) -> f64 {
    (later - earlier) as f64 / SECOND as f64
}

#[test]
fn log_time_advances_when_the_wall_clock_is_set_back() {
    let clock = LogClock::new(0, &[], up(0), 1024);
    assert_eq!(clock.read(NOW + HOUR, up(0)), NOW + HOUR);
    let passed = |at: u64| seconds(clock.read(NOW + at * SECOND, up(at)), NOW + HOUR);
    assert!((9.9..=10.0).contains(&passed(10)), "nearly as fast as real time");
    assert!((3590.0..3600.0).contains(&passed(3600)));
    assert_eq!(led(&clock, NOW + HOUR, up(3600)).steps, []);
}

#[test]
fn replica_that_starts_behind_its_log_time_resumes_from_it() {
    let clock = LogClock::new(NOW + HOUR, &[], up(0), 1024);
    let later = clock.read(NOW + 5 * SECOND, up(5));
    assert!((4.9..=5.0).contains(&seconds(later, NOW + HOUR)));
}

#[test]
fn small_wall_clock_lead_is_adopted_and_is_not_a_step() {
    let clock = LogClock::new(0, &[], up(0), 1024);
    clock.read(NOW, up(0));
    let time = led(&clock, NOW + SECOND + SECOND / 2, up(1));
    assert_eq!((time.unix_ms, time.steps), (unix_ms(NOW) + 1500, Vec::new()));
}

#[test]
fn writes_before_a_clock_step_lose_no_time() {
    let clock = LogClock::new(0, &[], up(0), 1024);
    clock.read(NOW, up(0));
    let time = led(&clock, NOW + HOUR + 10 * SECOND, up(10));
    assert_eq!(time.steps, [ClockStep { from: NOW + 10 * SECOND, to: NOW + HOUR + 10 * SECOND }]);
    let start = unix_ms(NOW);
    assert_eq!(time.clocks(), [start + 10_000, start + 3_610_000]);
    // TTLs of 30 s and two hours set before the step, and of two hours set after it.
    assert_eq!(time.clock_of(NOW, start + 30_000), 0);
    assert_eq!(time.clock_of(NOW, start + 7_200_000), 0);
    let since = NOW + HOUR + 11 * SECOND;
    assert_eq!(time.clock_of(since, unix_ms(since) + 7_200_000), 1);
    assert_eq!(time.clock_of(since, start + 30_000), 0, "an increment keeps the deadline");
    let horizon = time.horizon(1000);
    assert!(horizon.has_passed(NOW, start + 9_000) && !horizon.has_passed(NOW, start + 9_001));
    assert!(!horizon.has_passed(since, start + 30_000), "an increment keeps the deadline");
}

#[test]
fn replica_downtime_is_not_a_clock_step() {
    let clock = LogClock::new(NOW, &[], up(0), 1024);
    assert_eq!(led(&clock, NOW + HOUR, up(1)).steps, []);
    // Time during which a follower lagged is not a step either.
    let clock = LogClock::new(NOW, &[], up(0), 1024);
    clock.follow(NOW + SECOND, &[], Some(2), (NOW + HOUR, up(1)));
    clock.follow(NOW + HOUR, &[], Some(2), (NOW + HOUR, up(2)));
    assert_eq!(led(&clock, NOW + HOUR + SECOND, up(3)).steps, []);
}

#[test]
fn a_follower_that_keeps_up_sees_the_steps_of_its_leader() {
    let clock = LogClock::new(NOW, &[], up(0), 1024);
    clock.follow(NOW + SECOND, &[], Some(2), (NOW + SECOND, up(1)));
    clock.follow(NOW + HOUR, &[], Some(2), (NOW + 2 * SECOND, up(2)));
    let steps = led(&clock, NOW + HOUR, up(2)).steps;
    assert_eq!(steps, [ClockStep { from: NOW + 2 * SECOND, to: NOW + HOUR }]);
}

/// Returns a clock that stayed an hour ahead when the wall clock was set back.
fn ahead() -> LogClock {
    let clock = LogClock::new(0, &[], up(0), u32::MAX);
    clock.read(NOW + HOUR, up(0));
    clock.read(NOW, up(0));
    clock
}

#[test]
fn a_follower_goes_back_to_its_leader_and_catching_up_is_not_a_step() {
    let (clock, wall) = (ahead(), NOW + 30 * SECOND);
    clock.follow(NOW + HOUR + 5 * SECOND, &[], Some(2), (wall, up(30)));
    assert_eq!(followed(&clock, wall, up(30)), LogTime::steady(NOW + HOUR + 5 * SECOND));
    clock.follow(NOW + HOUR + 30 * SECOND, &[], Some(2), (wall, up(30)));
    assert_eq!(followed(&clock, wall, up(30)), LogTime::steady(NOW + HOUR + 30 * SECOND));
}

#[test]
fn a_late_entry_does_not_set_a_follower_behind_its_wall_clock() {
    let clock = LogClock::new(NOW, &[], up(0), 1024);
    clock.follow(NOW + SECOND, &[], Some(2), (NOW + HOUR, up(3600)));
    assert_eq!(followed(&clock, NOW + HOUR, up(3600)), LogTime::steady(NOW + HOUR));
}

#[test]
fn a_late_entry_of_the_same_term_only_corrects_drift() {
    let (clock, wall) = (ahead(), NOW + 512 * SECOND);
    clock.follow(NOW + HOUR, &[], Some(2), (NOW, up(0)));
    clock.follow(NOW + HOUR + SECOND, &[], Some(2), (wall, up(512)));
    assert!((510.9..=511.0).contains(&seconds(clock.read(wall, up(512)), NOW + HOUR)));
}

#[test]
fn a_follower_that_started_behind_sees_the_correction_unless_it_has_only_old_entries() {
    for (has_caught_up, steps) in [(true, 1), (false, 0)] {
        let clock = LogClock::new(NOW, &[], up(0), 1024);
        if has_caught_up {
            clock.catch_up();
        }
        clock.follow(NOW + 9 * SECOND, &[], Some(2), (NOW - HOUR, up(1)));
        assert_eq!(led(&clock, NOW + HOUR, up(2)).steps.len(), steps);
    }
}

#[test]
fn going_back_undoes_a_step_that_the_leader_did_not_take() {
    let clock = LogClock::new(0, &[], up(0), 1024);
    clock.read(NOW, up(0));
    clock.read(NOW + HOUR, up(0));
    clock.follow(NOW, &[], Some(2), (NOW, up(0)));
    assert_eq!(followed(&clock, NOW, up(0)), LogTime::steady(NOW));
    clock.follow(NOW + HOUR, &[], Some(2), (NOW, up(0)));
    assert_eq!(followed(&clock, NOW, up(0)).steps, [ClockStep { from: NOW, to: NOW + HOUR }]);
}

#[test]
fn a_step_that_overtakes_log_time_is_recorded_however_little_it_adds() {
    for added in [SECOND / 2, 25 * SECOND] {
        let (clock, to) = (ahead(), NOW + HOUR + 30 * SECOND);
        clock.follow(to - added, &[], Some(2), (NOW + 30 * SECOND, up(30)));
        assert_eq!(led(&clock, to, up(30)).steps, [ClockStep { from: to - added, to }]);
    }
}

#[test]
fn wall_clock_step_is_a_deviation_from_elapsed_time() {
    let mut steps = WallSteps::default();
    assert_eq!(steps.observe(NOW, up(0)), 0);
    assert_eq!(steps.observe(NOW + 9 * SECOND, up(9)), 0, "also after the machine was suspended");
    assert_eq!(steps.observe(NOW + HOUR + 10 * SECOND, up(10)), 3_600_000);
    assert_eq!(steps.observe(NOW + 11 * SECOND, up(11)), -3_600_000);
}

#[test]
fn a_step_starts_each_batch_from_when_all_nodes_read_it_until_it_is_applied() {
    let clock = LogClock::new(0, &[], up(0), 1024);
    clock.read(NOW, up(0));
    let commands = || clock.stamp(NOW + HOUR, up(0)).1.len();
    clock.allow_formats(RECORDED_STEPS - 1);
    assert_eq!(commands(), 0);
    clock.allow_formats(RECORDED_STEPS);
    assert_eq!([commands(), commands()], [1, 1]);
    clock.confirm(NOW + HOUR, &[ClockStep { from: NOW, to: NOW + HOUR }]);
    assert_eq!(commands(), 0);
}

#[test]
fn a_follower_does_not_count_a_pause_of_its_leader_twice() {
    let clock = LogClock::new(0, &[], up(0), 1024);
    let to = NOW + 9 * SECOND;
    clock.follow(NOW, &[], Some(2), (NOW, up(0)));
    clock.follow(to, &[ClockStep { from: NOW, to }], Some(2), (to, up(9)));
    assert_eq!(clock.read(to, up(9)), to);
}
