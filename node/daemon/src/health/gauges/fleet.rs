//! The metrics of the robots. No label names an object, so the syncs of a robot are combined.

use std::cmp::Reverse;
use std::time::Duration;

use metrics::gauge;

use crate::reports::fleet::{CONNECTED, Robot, SILENT, SyncStatus, UNKNOWN};

/// Maximum number of robots with their own series. Those that lag most are chosen.
const MAX_ROBOTS: usize = 1000;
/// A robot has the first of these states that one of its syncs has.
const STATES: [&str; 3] = [SILENT, UNKNOWN, CONNECTED];

pub(super) fn set(mut robots: Vec<Robot>) {
    if robots.is_empty() {
        return;
    }
    let state_of =
        |robot: &Robot| STATES.into_iter().find(|state| robot.syncs.iter().any(|it| it.state == *state));
    for state in STATES {
        let count = robots.iter().filter(|robot| state_of(robot) == Some(state)).count();
        gauge!("odgm_fleet_robots", "state" => state).set(count as f64);
    }
    // Their stored times may be long outdated, and must raise no alert.
    robots.iter_mut().for_each(|robot| robot.syncs.retain(|sync| sync.state != UNKNOWN));
    robots.sort_by_key(|robot| Reverse(robot.syncs.iter().map(lag_ms).max()));
    robots.iter().take(MAX_ROBOTS).for_each(set_robot);
}

fn set_robot(robot: &Robot) {
    let Some(newest) = robot.syncs.iter().min_by_key(|sync| sync.last_contact_ms) else { return };
    let labels = [("robot", robot.name.clone()), ("id", robot.id.clone())];
    let longest =
        |of: fn(&SyncStatus) -> u64| Duration::from_millis(robot.syncs.iter().map(of).max().unwrap_or(0));
    let total = |of: fn(&SyncStatus) -> u64| robot.syncs.iter().map(of).fold(0, u64::saturating_add) as f64;
    gauge!("odgm_fleet_lag_seconds", &labels).set(longest(lag_ms));
    gauge!("odgm_fleet_last_contact_seconds", &labels).set(longest(|sync| sync.last_contact_ms));
    gauge!("odgm_fleet_clock_error_seconds", &labels).set(newest.clock_error_ms as f64 / 1000.0);
    gauge!("odgm_fleet_refused_keys", &labels).set(total(|sync| sync.refused));
    gauge!("odgm_fleet_conflicts", &labels).set(total(|sync| sync.conflicts));
    gauge!("odgm_fleet_problems", &labels)
        .set(total(|sync| u64::from(sync.problem.is_some() || sync.refused > 0)));
}

fn lag_ms(sync: &SyncStatus) -> u64 {
    sync.lag_ms.unwrap_or(sync.last_contact_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::telemetry::render_once;

    #[test]
    fn only_the_robots_that_are_known_to_lag_most_have_series() {
        let robot = |number: usize, state: &str| {
            let sync =
                SyncStatus { state: state.to_owned(), lag_ms: Some(number as u64), ..SyncStatus::default() };
            Robot { id: number.to_string(), name: "r".to_owned(), syncs: vec![sync] }
        };
        let robots = (0..=MAX_ROBOTS).map(|number| robot(number, SILENT)).chain([robot(9999, UNKNOWN)]);
        let text = render_once(|| set(robots.collect()));
        assert_eq!(text.matches("odgm_fleet_lag_seconds{").count(), MAX_ROBOTS);
        assert!(!text.contains("id=\"0\"") && !text.contains("id=\"9999\""));
        assert!(text.contains("odgm_fleet_robots{state=\"silent\"} 1001"));
    }
}
