//! Large payloads are stored once, outside the tables, for as long as a row or a view needs them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use odgm_storage::Error;
use odgm_storage::data::suite::rows;
use odgm_storage::data::{
    ApplicationDataStorage, DataView, Durability, FjallData, Keyspace, MemoryData, SnapshotCapableStorage,
    WriteBatch,
};
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

use crate::data::engine;

const PAYLOAD: usize = 20_000;

/// A row is a header, followed by any number of payloads.
fn payloads(_: Keyspace, row: &Bytes) -> Vec<Range<usize>> {
    (row.len() % PAYLOAD..row.len()).step_by(PAYLOAD).map(|start| start..start + PAYLOAD).collect()
}

fn open(dir: &Path) -> Arc<FjallData> {
    let engine = engine();
    engine.exclude_earlier_versions(payloads);
    let store = engine.open(dir).unwrap();
    store.write_behind();
    store
}

/// The payload with the seed 0 is compressible.
fn row(header: &str, seeds: &[u64]) -> Bytes {
    let mut row = vec![0; seeds.len() * PAYLOAD];
    for (payload, seed) in row.chunks_mut(PAYLOAD).zip(seeds).filter(|(_, seed)| **seed > 0) {
        StdRng::seed_from_u64(*seed).fill_bytes(payload);
    }
    [header.as_bytes(), &row].concat().into()
}

fn flush(store: &FjallData, changes: impl IntoIterator<Item = (Keyspace, u64, Option<Bytes>)>) {
    let operations = changes.into_iter().map(|(keyspace, key, row)| (keyspace, key.to_string().into(), row));
    store.write(WriteBatch { operations: operations.collect() }, Durability::Later).unwrap();
    store.flush().unwrap();
}

/// Rounds the sizes down, which omits the short list at the end of a file.
fn files(dir: &Path) -> BTreeMap<PathBuf, usize> {
    let files =
        dir.read_dir().unwrap().flat_map(|generation| generation.unwrap().path().join("values").read_dir());
    files
        .flatten()
        .flatten()
        .filter_map(|file| Some((file.path(), file.metadata().ok()?.len() as usize / 1000 * 1000)))
        .collect()
}

/// The thread of the write buffers may be the last to hold a released file.
fn await_bytes(dir: &Path, bytes: usize) {
    let start = std::time::Instant::now();
    while files(dir).values().sum::<usize>() != bytes || (bytes == 0 && !files(dir).is_empty()) {
        assert!(start.elapsed().as_secs() < 20, "expected {bytes}: {:?}", files(dir));
        std::thread::yield_now();
    }
}

fn damage(file: &Path) {
    let mut bytes = std::fs::read(file).unwrap();
    bytes[..100].fill(0);
    std::fs::write(file, bytes).unwrap();
}

fn export(view: &dyn DataView) -> Vec<u8> {
    let mut stream = Vec::new();
    view.export(&mut stream).unwrap();
    stream
}

fn import(store: &FjallData, view: &dyn DataView) {
    let mut import = store.import().unwrap();
    import.read(&mut &export(view)[..]).unwrap();
    import.finish().unwrap();
}

#[test]
fn an_import_shares_payloads_across_its_files_and_deletes_free_them() {
    let (dir, source, mut batch) =
        (tempfile::tempdir().unwrap(), MemoryData::new(1 << 30), WriteBatch::default());
    let (payload, keys) = (row("", &[1]), 0..500);
    for key in keys.clone() {
        let payload = [&u64::to_le_bytes(key), &payload[8..]].concat();
        batch.put(Keyspace::Data, key.to_string(), [b"value", &payload[..]].concat());
        batch.put(Keyspace::History, key.to_string(), [b"put", &payload[..]].concat());
    }
    source.write(batch, Durability::Later).unwrap();
    import(&open(dir.path()), &*source.view());
    let store = open(dir.path());
    assert_eq!(files(dir.path()).len(), 2);
    assert!(store.size_bytes() < 550 * PAYLOAD as u64);
    assert!(export(&*store.view()) == export(&*source.view()));
    for (keyspace, left) in [(Keyspace::Data, 500 * PAYLOAD), (Keyspace::History, 0)] {
        flush(&store, keys.clone().map(|key| (keyspace, key, None)));
        await_bytes(dir.path(), left);
    }
}

#[test]
fn a_value_and_its_changes_share_one_payload_that_no_merge_rewrites() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    flush(
        &store,
        [(Keyspace::Data, 0, Some(row("value", &[1]))), (Keyspace::History, 1, Some(row("put", &[1])))],
    );
    flush(&store, [(Keyspace::History, 1, None)]);
    flush(
        &store,
        [(Keyspace::Data, 0, Some(row("value", &[2]))), (Keyspace::History, 2, Some(row("put", &[1, 2])))],
    );
    let before = files(dir.path());
    assert_eq!(Vec::from_iter(before.values().copied()), [PAYLOAD; 2]);
    store.compact().unwrap();
    assert_eq!(files(dir.path()), before);
    assert!((2 * PAYLOAD..3 * PAYLOAD).contains(&(store.size_bytes() as usize)));

    let view = store.view();
    flush(&store, [(Keyspace::History, 2, None)]);
    assert_eq!(view.get(Keyspace::History, b"2").unwrap(), Some(row("put", &[1, 2])));
    drop(view);
    await_bytes(dir.path(), PAYLOAD);
}

#[test]
fn deletes_free_most_space_with_the_next_flush_and_all_with_a_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    flush(&store, (1..=10).map(|key| (Keyspace::Data, key, Some(row("", &[key])))));
    flush(&store, (1..=6).map(|key| (Keyspace::Data, key, None)));
    await_bytes(dir.path(), 4 * PAYLOAD);
    flush(&store, [(Keyspace::Data, 7, None)]);
    await_bytes(dir.path(), 4 * PAYLOAD);
    store.compact().unwrap();
    await_bytes(dir.path(), 3 * PAYLOAD);
    assert_eq!(store.view().get(Keyspace::Data, b"9").unwrap(), Some(row("", &[9])));
}

#[test]
fn no_value_file_is_written_while_earlier_versions_may_return() {
    let dir = tempfile::tempdir().unwrap();
    let store = engine().open(dir.path()).unwrap();
    store.write_behind();
    flush(&store, [(Keyspace::Data, 0, Some(row("", &[1])))]);
    assert!(files(dir.path()).is_empty());
    import(&store, &*store.view());
    assert!(files(dir.path()).is_empty());
}

#[test]
fn damage_is_reported_with_its_file_and_a_leftover_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    flush(&open(dir.path()), (1..=2).map(|key| (Keyspace::Data, key, Some(row("", &[key])))));
    let (file, _) = files(dir.path()).pop_first().unwrap();
    let is_reported = |error| matches!(error, Error::Corrupt { path, .. } if path == file);
    std::fs::write(file.with_file_name("1"), "of an interrupted flush").unwrap();
    damage(&file);
    let store = open(dir.path());
    assert_eq!(files(dir.path()).len(), 1);
    assert!(is_reported(store.view().get(Keyspace::Data, b"1").unwrap_err()));
    flush(&store, [(Keyspace::Data, 1, Some(row("", &[1])))]);
    assert_eq!(rows(&*store.view(), Keyspace::Data).len(), 2);
    drop(store);
    let (file, _) = files(dir.path()).pop_first().unwrap();
    std::fs::remove_file(&file).unwrap();
    assert!(matches!(engine().open(dir.path()), Err(Error::Corrupt { path, .. }) if path == file));
}

#[test]
fn rows_that_imitate_those_of_the_store_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    for (keyspace, key) in [(Keyspace::Data, "key"), (Keyspace::Meta, "\0values/f")] {
        let (mut batch, source) = (WriteBatch::default(), MemoryData::new(1 << 20));
        batch.put(keyspace, key, &b"\xffodgm-values-1\0"[..]);
        source.write(batch.clone(), Durability::Later).unwrap();
        assert!(matches!(store.write(batch, Durability::Later), Err(Error::Refused { .. })));
        assert!(matches!(
            store.import().unwrap().read(&mut &export(&*source.view())[..]),
            Err(Error::Refused { .. })
        ));
    }
}

#[test]
fn any_history_of_a_store_agrees_with_one_in_memory_and_leaks_nothing() {
    let known = Vec::from_iter((0..12).map(|seed| row("", &[seed])));
    for seed in 0..2 {
        let (root, mut dice) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(seed));
        let dir = root.path().join("store");
        let (mut store, model, mut held) = (open(&dir), MemoryData::new(1 << 30), Vec::new());
        for step in 0..80 {
            let mut batch = WriteBatch::default();
            for _ in 0..dice.random_range(1..8) {
                let mut row = step.to_string().into_bytes();
                (0..dice.random_range(0..3))
                    .for_each(|_| row.extend(&known[dice.random_range(0..known.len())][..]));
                let key = dice.random_range(0..12).to_string().into();
                batch.operations.push((
                    Keyspace::ALL[dice.random_range(0..3)],
                    key,
                    dice.random_bool(0.8).then(|| row.into()),
                ));
            }
            model.write(batch.clone(), Durability::Later).unwrap();
            store.write(batch, Durability::Later).unwrap();
            match dice.random_range(0..16) {
                0 => store.compact().unwrap(),
                1 | 2 => held.push((store.view(), model.view())),
                3 => {
                    let checkpoint = root.path().join(format!("checkpoint-{step}"));
                    store.checkpoint(&checkpoint).unwrap();
                    store.restore(&checkpoint).unwrap();
                    held.push((store.open_checkpoint(&checkpoint).unwrap(), model.view()));
                }
                way @ (4 | 5) => {
                    held.clear();
                    drop(store);
                    store = if way == 4 { engine().open(&dir).unwrap() } else { open(&dir) };
                }
                6..13 => store.flush().unwrap(),
                13 => import(&store, &*model.view()),
                _ => {}
            }
            for (view, expected) in held.iter().chain([&(store.view(), model.view())]) {
                assert!(export(&**view) == export(&**expected), "seed {seed}, step {step}");
            }
        }
        held.clear();
        flush(
            &store,
            Keyspace::ALL.into_iter().flat_map(|keyspace| (0..12).map(move |key| (keyspace, key, None))),
        );
        await_bytes(&dir, 0);
    }
}

#[test]
fn a_rewrite_does_not_hide_damage() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    flush(&store, (1..=5).map(|key| (Keyspace::Data, key, Some(row("", &[key])))));
    flush(&store, [(Keyspace::Data, 5, None)]);
    damage(&files(dir.path()).pop_first().unwrap().0);
    assert!(matches!(store.compact(), Err(Error::Corrupt { .. })));
}

#[test]
fn a_single_delete_gives_its_file_back() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    flush(&store, [(Keyspace::Data, 1, Some(row("", &[1])))]);
    store
        .write(WriteBatch { operations: vec![(Keyspace::Data, "1".into(), None)] }, Durability::Later)
        .unwrap();
    store.give_back().unwrap();
    await_bytes(dir.path(), 0);
}
