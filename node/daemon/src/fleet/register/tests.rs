use serde_json::{Value, json};

use super::*;

const START_MS: u64 = 1_700_000_000_000;

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn record(robot: usize, mut report: Value) -> Record {
    report["secret"] = json!(format!("{robot:032x}"));
    Record::parse("twins/r7:", report.to_string().as_bytes(), START_MS).unwrap()
}

fn first(register: &Register, seconds: u64) -> SyncStatus {
    register.robots(at(seconds), |_| true).remove(0).syncs.remove(0)
}

fn store(register: &mut Register, scope: Scope, seconds: u64) -> usize {
    let records = register.unstored(scope, at(seconds));
    register.mark_stored(&records);
    records.len()
}

#[test]
fn the_clock_of_a_robot_affects_only_its_clock_error() {
    for (unix_ms, error) in [(0, -(START_MS as i64)), (u64::MAX, i64::MAX - START_MS as i64)] {
        let mut register = Register::default();
        register.insert(record(1, json!({"unix_ms": unix_ms, "lag_ms": 500})), at(10)).unwrap();
        let sync = first(&register, 100);
        assert_eq!((sync.last_contact_ms, sync.lag_ms, sync.clock_error_ms), (90_000, Some(90_500), error));
        assert_eq!([sync.state, first(&register, 101).state], [CONNECTED, SILENT]);
    }
}

#[test]
fn progress_is_stored_only_with_a_change_or_with_everything() {
    let mut register = Register::default();
    for (report, expected) in [
        (json!({"lag_ms": 1}), [1, 0, 0]),
        (json!({"lag_ms": 2, "unix_ms": 3, "revisions": [4]}), [0, 0, 1]),
        (json!({"lag_ms": 2, "conflicts": 1}), [0, 1, 0]),
    ] {
        register.insert(record(1, report), at(0)).unwrap();
        let stored = [Scope::New, Scope::Changed, Scope::All].map(|scope| store(&mut register, scope, 0));
        assert_eq!(stored, expected);
    }
    assert_eq!([90, 91, 9000].map(|seconds| store(&mut register, Scope::Changed, seconds)), [0, 1, 0]);
}

#[test]
fn a_report_that_arrives_during_a_write_stays_due() {
    let mut register = Register::default();
    register.insert(record(1, json!({})), at(0)).unwrap();
    let written = register.unstored(Scope::New, at(0));
    register.insert(record(1, json!({"refused": 1})), at(0)).unwrap();
    register.mark_stored(&written);
    assert_eq!(store(&mut register, Scope::Changed, 0), 1);
}

#[test]
fn a_new_leader_gives_connected_robots_time_to_report() {
    for (is_silent, expected) in [(false, [UNKNOWN, SILENT]), (true, [SILENT, SILENT])] {
        let stored = Record { is_silent, ..record(1, json!({})) };
        let register = Register::load(vec![stored], at(10), START_MS + 3_000_000);
        assert_eq!([100, 101].map(|seconds| first(&register, seconds).state), expected);
        assert_eq!(first(&register, 11).last_contact_ms, 3_001_000);
    }
}

#[test]
fn a_full_register_accepts_only_known_syncs_until_one_is_removed() {
    let large = json!({"pending": ["k".repeat(64_000)]});
    for report in [json!({}), large] {
        let mut register = Register::default();
        let insert =
            |register: &mut Register, robot: usize| register.insert(record(robot, report.clone()), at(0));
        let refused = (0..=MAX_RECORDS).find(|robot| insert(&mut register, *robot).is_err()).unwrap();
        assert!(register.bytes <= MAX_BYTES);
        assert_eq!(insert(&mut register, 0), Ok(false));
        let keys = register.keys_of(&register.robots(at(0), |_| true)[0]);
        register.remove(&keys);
        assert_eq!((keys.len(), insert(&mut register, refused)), (1, Ok(true)));
    }
}

#[test]
fn an_adopted_sync_has_no_progress_and_yields_to_reports() {
    let report = json!({"lineage": "a.1.first", "revisions": [7]});
    let adopted = record(1, report.clone()).adopted_by("twins").unwrap();
    let mut register = Register::default();
    register.adopt(adopted.clone(), at(0), START_MS + 5000).unwrap();
    let shown = first(&register, 0);
    assert_eq!((shown.state.as_str(), shown.last_contact_ms, shown.revisions.len()), (SILENT, 5000, 0));
    assert!(register.robots(at(0), |_| false).is_empty());
    register.insert(record(1, report), at(1)).unwrap();
    register.adopt(adopted, at(2), START_MS).unwrap();
    assert_eq!(register.robots(at(2), |_| false)[0].syncs[0].revisions, [7]);
}
