//! All Fjall stores share their worker threads, and their flushes and merges lose no data.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use odgm_storage::data::fjall::FjallData;
use odgm_storage::data::{ApplicationDataStorage, DataView, Durability, Keyspace, WriteBatch};
use rand::{Rng, SeedableRng};

use crate::child;
use crate::data::engine;
use crate::data_fjall::{get, put, wait_until};

const DIR: &str = "ODGM_WORKERS_DIR";
/// Number of batches that fill the write buffer.
const GROWN: u32 = 32;

fn value(number: u32) -> Vec<u8> {
    let mut value = vec![0; 256 << 10];
    rand::rngs::StdRng::seed_from_u64(0).fill_bytes(&mut value[..4096]);
    value[..4].copy_from_slice(&number.to_be_bytes());
    value
}

fn write(store: &FjallData, number: u32) {
    let mut batch = WriteBatch::default();
    batch.put(Keyspace::Data, number.to_be_bytes().to_vec(), value(number));
    batch.put(Keyspace::Meta, "count", (number + 1).to_be_bytes().to_vec());
    store.write(batch, Durability::Later).unwrap();
}

/// Returns the number of batches in `view` and checks that each is complete.
fn count(view: &dyn DataView) -> u32 {
    let count =
        u32::from_be_bytes(view.get(Keyspace::Meta, b"count").unwrap().unwrap()[..].try_into().unwrap());
    for number in 0..=count {
        let found = view.get(Keyspace::Data, &number.to_be_bytes()).unwrap();
        assert!(found == (number < count).then(|| value(number).into()), "batch {number} of {count}");
    }
    count
}

fn own_workers() -> usize {
    let threads = std::fs::read_dir("/proc/self/task").unwrap();
    let names = threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("comm")).ok());
    names.filter(|name| name.starts_with("fjall")).count()
}

fn table_bytes(store: &Path) -> u64 {
    let entries = std::fs::read_dir(store).unwrap().flatten();
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(about) if about.is_dir() => table_bytes(&entry.path()),
        Ok(about) if store.ends_with("tables") => about.len(),
        _ => 0,
    });
    bytes.sum()
}

#[test]
fn no_store_has_threads_of_its_own() {
    let Ok(dir) = std::env::var(DIR) else {
        // Run in a separate process, so that the threads of other tests are not counted.
        let dir = tempfile::tempdir().unwrap();
        let mut alone = child::command(
            "data_workers::no_store_has_threads_of_its_own",
            DIR,
            dir.path().to_str().unwrap(),
        );
        let ended = alone.output().unwrap();
        return assert!(ended.status.success() && dir.path().join("0").exists(), "{ended:?}");
    };
    let engine = engine();
    let stores: Vec<_> = (0..8).map(|n| engine.open(&Path::new(&dir).join(n.to_string())).unwrap()).collect();
    stores.iter().for_each(|store| write(store, 0));
    assert_eq!(own_workers(), 0);
    let before = stores[0].view();
    (1..2 * GROWN).for_each(|number| write(&stores[0], number));
    wait_until("the store has flushed", || stores[0].statistics().tables > 0);
    assert_eq!(own_workers(), 0);
    assert_eq!((count(&*before), count(&*stores[0].view())), (1, 2 * GROWN));
}

#[test]
fn the_tables_of_a_small_store_are_merged() {
    let dir = tempfile::tempdir().unwrap();
    let store = engine().open(dir.path()).unwrap();
    for round in 0..12 {
        put(&store, "key", &round.to_string());
        store.flush().unwrap();
    }
    wait_until("few tables are left", || store.statistics().tables < 8);
    assert_eq!(get(&store, "key").unwrap(), "11");
}

#[test]
fn compaction_removes_tables_of_deleted_rows() {
    let dir = tempfile::tempdir().unwrap();
    let store = engine().open(dir.path()).unwrap();
    write(&store, 0);
    store.flush().unwrap();
    let before = table_bytes(dir.path());
    let mut batch = WriteBatch::default();
    batch.delete(Keyspace::Data, 0_u32.to_be_bytes().to_vec());
    store.write(batch, Durability::Now).unwrap();
    store.compact().unwrap();
    wait_until("the space is freed", || table_bytes(dir.path()) < before / 2);
}

#[test]
fn a_store_that_is_killed_while_it_flushes_loses_nothing() {
    if let Ok(dir) = std::env::var(DIR) {
        let store = engine().open(Path::new(&dir)).unwrap();
        for number in 0..2 * GROWN {
            write(&store, number);
            writeln!(std::io::stdout(), "written {}", number + 1).unwrap();
        }
        return;
    }
    for round in 0..child::number("ODGM_KILL_ROUNDS", 8) {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = child::command(
            "data_workers::a_store_that_is_killed_while_it_flushes_loses_nothing",
            DIR,
            dir.path().to_str().unwrap(),
        );
        let mut writer = writer.stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(writer.stdout.take().unwrap()).lines().map_while(Result::ok);
        let mut written = lines.filter_map(|line| line.strip_prefix("written ")?.parse::<u32>().ok());
        assert!(written.any(|count| count == GROWN));
        let kill_at = Instant::now() + Duration::from_millis(round * 23 % 200);
        wait_until("it is time", || Instant::now() >= kill_at);
        writer.kill().unwrap();
        writer.wait().unwrap();
        let store = engine().open(dir.path()).unwrap();
        assert!(count(&*store.view()) >= written.max().unwrap_or(GROWN));
    }
}
