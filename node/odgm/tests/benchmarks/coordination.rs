//! `odgm bench coordination`.

use odgm_harness::{odgm, stderr, stdout};
use serde_json::Value;

#[test]
fn bench_coordination_measures_merges_hand_overs_and_a_queue_beside_puts() {
    let dir = tempfile::tempdir().unwrap();
    let small = "bench coordination --clients 4 --objects 20 --rounds 1 --duration 200ms --json --dir";
    let output = odgm(&Vec::from_iter(small.split(' ').chain(dir.path().to_str())));
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    let printed: Value = serde_json::from_str(&stdout(&output)).unwrap();
    let rows = printed["rows"].as_array().unwrap();
    assert_eq!(rows.len(), 9, "{rows:#?}");
    for row in rows {
        assert!(row["value"].as_f64().is_some_and(|value| value > 0.0) && row["errors"].is_null(), "{row}");
    }
    assert_eq!(odgm(&["bench", "coordination", "--contenders", "1"]).status.code(), Some(2));
}
