//! Tests of a Fjall store large enough that a table's index and filter span many blocks.

use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use odgm_storage::data::fjall::FjallData;
use odgm_storage::data::{ApplicationDataStorage, Direction, Durability, Keyspace, WriteBatch};

use crate::data::engine;

const ROWS: u32 = 20_000;

fn key(number: u32) -> Bytes {
    format!("object-{number:08}").into()
}

fn value(number: u32, version: u32) -> Bytes {
    format!("{version}{number:0200}").into()
}

/// Writes all rows into a table.
fn fill(store: &FjallData, rows: u32, version: u32) {
    let mut batch = WriteBatch::default();
    for number in 0..rows {
        batch.put(Keyspace::Data, key(number), value(number, version));
    }
    store.write(batch, Durability::Later).unwrap();
    store.flush().unwrap();
}

/// How many bytes this thread has read from files.
fn bytes_read() -> u64 {
    let io = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    io.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
}

#[test]
fn a_get_that_misses_the_cache_reads_a_few_blocks() {
    let dir = tempfile::tempdir().unwrap();
    let store = engine().open(dir.path()).unwrap();
    fill(&store, ROWS, 1);
    // Reopen the store, because Fjall keeps the filter and index of a newly written table in memory.
    store.close().unwrap();
    let store = engine().open(dir.path()).unwrap();
    let view = store.view();
    for number in (0..ROWS).step_by(2_000) {
        let before = bytes_read();
        assert_eq!(view.get(Keyspace::Data, &key(number)).unwrap(), Some(value(number, 1)));
        let read = bytes_read() - before;
        // One block each of the filter, the index and the rows.
        assert!((1_000..16_000).contains(&read), "{read} bytes for row {number}");
    }
}

#[test]
fn every_row_version_is_found_across_block_boundaries() {
    let rows = ROWS / 2;
    let dir = tempfile::tempdir().unwrap();
    let store = engine().open(dir.path()).unwrap();
    fill(&store, rows, 1);
    let first = store.view();
    fill(&store, rows, 2);
    store.compact().unwrap();
    let view = store.view();
    let row = |number| (key(number), value(number, 2));
    for number in 1..rows - 1 {
        assert_eq!(first.get(Keyspace::Data, &key(number)).unwrap(), Some(value(number, 1)));
        assert_eq!(view.get(Keyspace::Data, &key(number)).unwrap(), Some(value(number, 2)));
        let mut after = view.scan(Keyspace::Data, Excluded(key(number)), Unbounded, Direction::Forward);
        assert_eq!(after.next().unwrap().unwrap(), row(number + 1));
        let mut before = view.scan(Keyspace::Data, Unbounded, Excluded(key(number)), Direction::Backward);
        assert_eq!(before.next().unwrap().unwrap(), row(number - 1));
    }
}
