//! Injects a power loss or an I/O failure at every write and sync of a run. A snapshot must be either
//! complete or absent.

use std::path::Path;
use std::sync::Arc;

use odgm_storage::disk::{Disk, Fault, SimDisk};
use odgm_storage::snapshot::{FileSnapshots, SnapshotStoreOptions};

use crate::snapshot_script::{Model, Op, after, held, run, script};

const DIR: &str = "/snapshots";

fn open(disk: &SimDisk) -> Arc<FileSnapshots> {
    FileSnapshots::open(Arc::new(disk.clone()), Path::new(DIR), SnapshotStoreOptions::default()).unwrap()
}

/// Runs a script and injects `fault` into a copy of the disk at each disk call of each operation. Returns the
/// number of fault points.
fn strike_everywhere(seed: u64, operations: usize, fault: Fault) -> u64 {
    let disk = SimDisk::new(seed);
    let mut model = Model::new();
    let mut points = 0;
    for (n, op) in script(seed, operations).into_iter().enumerate() {
        let next = after(&model, op);
        let calls = {
            let whole = disk.fork();
            let store = open(&whole);
            let before = whole.calls();
            run(&*store, &model, op).unwrap();
            whole.calls() - before
        };
        for at in 1..=calls {
            points += 1;
            let context = format!("seed {seed}, {fault:?} at call {at} of operation {n}, {op:?}");
            strike(&disk.fork(), at, fault, op, [&model, &next], &context);
        }
        run(&*open(&disk), &model, op).unwrap();
        // This also advances the disk's random number generator.
        disk.crash();
        model = next;
        assert_eq!(held(&*open(&disk), "acknowledged"), model, "operation {n}, {op:?}");
    }
    points
}

fn strike(disk: &SimDisk, at: u64, fault: Fault, op: Op, [before, after]: [&Model; 2], context: &str) {
    let store = open(disk);
    disk.fail_at(disk.calls() + at, fault);
    let outcome = run(&*store, before, op);
    if fault != Fault::PowerLoss {
        let listed = held(&*store, context);
        assert_is_between(&listed, before, after, context);
        if outcome.is_err() {
            // The disk has recovered, so retrying the operation must succeed.
            run(&*store, before, op).unwrap_or_else(|error| panic!("{context}: again: {error}"));
        }
        assert_eq!(&held(&*store, context), after, "{context}");
    }
    drop(store);
    disk.crash();
    let store = open(disk);
    let found = held(&*store, context);
    if outcome.is_ok() || fault != Fault::PowerLoss {
        assert_eq!(&found, after, "{context}: acknowledged");
    }
    assert_is_between(&found, before, after, context);
    for name in disk.list(Path::new(DIR)).unwrap() {
        let name = name.into_string().unwrap();
        assert!(name.ends_with(".snapshot") || name.ends_with(".received"), "{context}: {name} is left");
    }
    // State that was visible after an open must survive the next power loss.
    disk.crash();
    if outcome.is_ok() {
        assert_eq!(held(&*open(disk), context), found, "{context}: a second crash");
    }
}

/// Asserts that snapshots unaffected by the operation exist. Those that it creates or removes may or may not
/// exist.
fn assert_is_between(found: &Model, before: &Model, after: &Model, context: &str) {
    for index in before.keys().filter(|index| after.contains_key(index)) {
        assert!(found.contains_key(index), "{context}: {index} is gone, found {found:?}");
    }
    for index in found.keys() {
        assert!(before.contains_key(index) || after.contains_key(index), "{context}: {index} is too much");
    }
}

#[test]
fn power_loss_at_any_call_of_2000_operations_leaves_no_partial_snapshot() {
    let points = strike_everywhere(1, 2000, Fault::PowerLoss);
    assert!(points > 5000, "{points}");
}

#[test]
fn a_disk_error_at_any_call_is_reported_and_the_store_recovers() {
    assert!(strike_everywhere(2, 500, Fault::Io) > 1000);
}

#[test]
fn a_full_disk_at_any_call_is_reported_and_the_store_recovers() {
    assert!(strike_everywhere(3, 500, Fault::Full) > 1000);
}
