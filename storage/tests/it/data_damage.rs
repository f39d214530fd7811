//! Corruption in the files of a Fjall store is detected and reported on open or read. Corrupt data is never
//! served.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use odgm_storage::Error;
use odgm_storage::data::fjall::FjallData;
use odgm_storage::data::{ApplicationDataStorage, Durability, Keyspace, Row, WriteBatch};

use crate::data::engine;
use crate::data_fjall::copy_tree;
use crate::padding::used_length;

const BATCHES: u32 = 40;

/// Creates a store with tables in every tree and batches in its journal, and returns its rows.
fn written(dir: &Path) -> Vec<Vec<Row>> {
    let store = engine().open(dir).unwrap();
    for n in 0..BATCHES {
        write(&store, n);
        if n == BATCHES / 2 {
            store.flush().unwrap();
        }
    }
    let content = content(&store).unwrap();
    drop(store);
    // A journal is a 64 MiB sparse file; truncating the hole makes copies fast.
    for path in files(dir, Path::new("1")).iter().filter(|path| kind(path) == "journal") {
        let path = dir.join(path);
        let used = used_length(&std::fs::read(&path).unwrap());
        std::fs::OpenOptions::new().write(true).open(&path).unwrap().set_len(used as u64 + 64).unwrap();
    }
    content
}

fn write(store: &Arc<FjallData>, n: u32) {
    let mut batch = WriteBatch::default();
    for keyspace in Keyspace::ALL {
        batch.put(keyspace, format!("{n:03}"), vec![n as u8 + 1; 40 + n as usize * 10]);
    }
    store.write(batch, Durability::Now).unwrap();
}

fn content(store: &FjallData) -> odgm_storage::Result<Vec<Vec<Row>>> {
    use odgm_storage::data::Direction::Forward;
    use std::ops::Bound::Unbounded;
    let view = store.view();
    let rows = |&keyspace| view.scan(keyspace, Unbounded, Unbounded, Forward).collect();
    Keyspace::ALL.iter().map(rows).collect()
}

/// Opens the store and reads all rows. May panic.
fn read(dir: &Path) -> odgm_storage::Result<Vec<Vec<Row>>> {
    content(&*engine().open(dir)?)
}

fn files(dir: &Path, below: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir.join(below)).unwrap() {
        let path = below.join(entry.unwrap().file_name());
        if dir.join(&path).is_dir() { found.extend(files(dir, &path)) } else { found.push(path) }
    }
    found.sort();
    found
}

/// Returns the kind of a file, based on its path.
fn kind(path: &Path) -> String {
    let name = path.file_name().unwrap().to_str().unwrap();
    let tables = path.parent().is_some_and(|parent| parent.ends_with("tables"));
    let version = name.strip_prefix('v').is_some_and(|number| number.parse::<u64>().is_ok());
    match name {
        _ if tables => "table".to_owned(),
        _ if version => "tree version pointer".to_owned(),
        "current" if path.components().count() == 1 => "generation pointer".to_owned(),
        "current" => "version pointer".to_owned(),
        _ if name.ends_with(".jnl") => "journal".to_owned(),
        other => other.to_owned(),
    }
}

#[test]
fn a_flipped_bit_in_any_file_is_never_served() {
    let dir = tempfile::tempdir().unwrap();
    let (good, damaged) = (dir.path().join("good"), dir.path().join("damaged"));
    let expected = written(&good);
    let mut kinds = BTreeSet::new();
    let (mut refused, mut harmless) = (BTreeSet::new(), 0);
    let paths = files(&good, Path::new(""));
    for path in paths {
        let bytes = std::fs::read(good.join(&path)).unwrap();
        let used = used_length(&bytes);
        kinds.insert(kind(&path));
        let step = 1 + used / 8;
        for at in (0..used).step_by(step) {
            let _ = std::fs::remove_dir_all(&damaged);
            copy_tree(&good, &damaged);
            let mut bytes = bytes.clone();
            bytes[at] ^= 1 << (at / step % 8);
            std::fs::write(damaged.join(&path), &bytes).unwrap();
            let place = format!("byte {at} of {used} of {}", path.display());
            match std::panic::catch_unwind(|| read(&damaged)) {
                Ok(Ok(found)) => {
                    assert!(found == expected, "{place}: other rows were served");
                    harmless += 1;
                }
                Ok(Err(Error::Corrupt { .. } | Error::Format { .. })) => {
                    refused.insert(kind(&path));
                }
                Ok(Err(error)) => panic!("{place}: {error:?}"),
                Err(_) => panic!("{place}: a panic"),
            }
        }
    }
    // The correct contents of the other files are known, so those files are repaired.
    let refused: Vec<&str> = refused.iter().map(String::as_str).collect();
    assert_eq!(refused, ["journal", "table", "tree version pointer"], "{harmless} flips were harmless");
    let wanted = ["journal", "table", "tree version pointer", "version pointer", "generation pointer"];
    assert!(wanted.iter().all(|kind| kinds.contains(*kind)), "{kinds:?}");
}

/// Returns the path and the valid bytes of the active journal of generation 1.
fn journal(dir: &Path) -> (PathBuf, Vec<u8>) {
    let journals = files(dir, Path::new("1"));
    let path = journals.into_iter().rfind(|path| path.extension().is_some_and(|end| end == "jnl")).unwrap();
    let bytes = std::fs::read(dir.join(&path)).unwrap();
    let used = used_length(&bytes);
    (dir.join(&path), bytes[..used].to_vec())
}

/// Returns the start offsets of the batches in a journal, found from the marker at the end of each batch.
fn starts(journal: &[u8]) -> Vec<usize> {
    let ends = journal.windows(4).enumerate().filter(|(_, window)| *window == b"FJL\x03");
    std::iter::once(0).chain(ends.map(|(at, _)| at + 4)).collect()
}

#[test]
fn corruption_in_a_batch_followed_by_others_never_loses_data_silently() {
    let dir = tempfile::tempdir().unwrap();
    let (good, damaged) = (dir.path().join("good"), dir.path().join("damaged"));
    let expected = written(&good);
    std::fs::remove_file(good.join("closed")).unwrap();
    let (_, bytes) = journal(&good);
    let starts = starts(&bytes);
    let (from, to) = (starts[starts.len() - 4], starts[starts.len() - 3]);
    // On its own, fjall silently loses three batches when a framing byte is corrupted.
    for at in (from..from + 60).step_by(3).chain(to - 13..to) {
        let _ = std::fs::remove_dir_all(&damaged);
        copy_tree(&good, &damaged);
        let (path, _) = journal(&damaged);
        let mut bytes = bytes.clone();
        bytes[at] ^= 0x10;
        std::fs::write(&path, &bytes).unwrap();
        match read(&damaged) {
            Err(Error::Corrupt { path: found, offset, .. }) => {
                assert_eq!((found, offset), (path, from as u64), "byte {at}");
            }
            Ok(found) => assert!(found == expected && at < from + 13 && at > from + 4, "byte {at}"),
            Err(other) => panic!("byte {at}: {other:?}"),
        }
    }
}

#[test]
fn journal_data_missing_after_a_clean_close_is_reported_as_corruption() {
    let dir = tempfile::tempdir().unwrap();
    let (good, damaged) = (dir.path().join("good"), dir.path().join("damaged"));
    let expected = written(&good);
    assert_eq!(read(&good).unwrap(), expected);
    copy_tree(&good, &damaged);
    let (path, bytes) = journal(&damaged);
    let last = starts(&bytes)[starts(&bytes).len() - 2];
    std::fs::write(&path, &bytes[..last]).unwrap();
    let refused = read(&damaged);
    assert!(
        matches!(&refused, Err(Error::Corrupt { path: found, offset, .. }) if *found == path && *offset == last as u64),
        "{refused:?}"
    );
    std::fs::remove_file(&path).unwrap();
    assert!(matches!(read(&damaged), Err(Error::Corrupt { .. })), "a store without a journal");
    // A killed process leaves no `closed` marker, so the last batch may be torn.
    std::fs::write(&path, &bytes[..last + 20]).unwrap();
    std::fs::remove_file(damaged.join("closed")).unwrap();
    assert_eq!(read(&damaged).unwrap()[0].len(), expected[0].len() - 1);
}

#[test]
fn unsynced_pages_torn_by_power_loss_are_truncated() {
    let dir = tempfile::tempdir().unwrap();
    let (good, torn) = (dir.path().join("good"), dir.path().join("torn"));
    let expected = written(&good);
    let (_, bytes) = journal(&good);
    let page = bytes.len() / 4096 * 4096 - 4096;
    assert!(page >= 4096, "{} bytes of journal", bytes.len());
    copy_tree(&good, &torn);
    std::fs::remove_file(torn.join("closed")).unwrap();
    let (path, mut bytes) = journal(&torn);
    bytes[page..page + 4096].fill(0);
    std::fs::write(&path, &bytes).unwrap();
    match read(&torn) {
        // A prefix of the batches remains, the same in every keyspace.
        Ok(found) => {
            let left = found[0].len();
            assert!(left < expected[0].len());
            assert!(found.iter().zip(&expected).all(|(found, all)| found[..] == all[..left]), "half a batch");
        }
        // The hole is inside a value (fjall verifies the value before it truncates).
        Err(error) => assert!(matches!(error, Error::Corrupt { .. }), "{error:?}"),
    }
}
