//! Replicas whose journal is the log of the node.

use std::path::Path;
use std::sync::Arc;

use odgm_storage::composite::{CompositeStorage, LogBackend, ShardStorage};
use odgm_storage::data::suite::rows;
use odgm_storage::data::{Durability, Keyspace, WriteBatch};

use crate::composite::GROUP;
use crate::data_fjall::copy_tree;
use crate::doctor::{files, open};

fn write(shard: &ShardStorage, key: &'static str, value: Option<&'static str>) {
    let mut batch = WriteBatch::default();
    match value {
        Some(value) => batch.put(Keyspace::Data, key, value),
        None => batch.delete(Keyspace::Data, key),
    }
    shard.data().write(batch, Durability::Now).unwrap();
}

/// Returns what a start would find after a kill at this moment.
fn after_kill(dir: &Path) -> Vec<String> {
    let copy = tempfile::tempdir().unwrap();
    copy_tree(dir, copy.path());
    let storage = open(copy.path(), LogBackend::AppendLog).unwrap();
    let found = rows(&*storage.shard(GROUP, 1).unwrap().data().view(), Keyspace::Data);
    found.iter().map(|(key, value)| String::from_utf8([&key[..], value].concat()).unwrap()).collect()
}

fn started(dir: &Path) -> (Arc<CompositeStorage>, ShardStorage) {
    let storage = open(dir, LogBackend::AppendLog).unwrap();
    let shard = storage.shard(GROUP, 1).unwrap();
    (storage, shard)
}

#[test]
fn a_running_replica_moves_its_journal_into_the_log_and_loses_nothing_at_any_step() {
    let dir = tempfile::tempdir().unwrap();
    let (storage, shard) = started(dir.path());
    write(&shard, "a", Some("1"));
    write(&shard, "b", Some("1"));
    assert_eq!(after_kill(dir.path()), ["a1", "b1"]);
    storage.journal_in_log(GROUP, 1).unwrap();
    assert_eq!(after_kill(dir.path()), ["a1", "b1"]);
    write(&shard, "a", None);
    write(&shard, "b", Some("2"));
    assert_eq!(after_kill(dir.path()), ["b2"]);
    assert_eq!(shard.log().read(0, u64::MAX, u64::MAX).unwrap().len(), 2);

    shard.data().flush().unwrap();
    assert_eq!(shard.log().read(0, u64::MAX, u64::MAX).unwrap(), []);
    write(&shard, "c", Some("3"));
    assert_eq!(after_kill(dir.path()), ["b2", "c3"]);
    let is_journal = |path: &Path| path.extension().is_some_and(|end| end == "jnl");
    assert!(
        files(dir.path()).keys().filter(|path| is_journal(path)).all(|path| dir
            .path()
            .join(path)
            .metadata()
            .unwrap()
            .len()
            == 0)
    );
}

#[test]
fn only_unsynced_writes_of_another_boot_renumber_a_replica() {
    use Durability::{Later, Now};
    for (durability, is_closed, boot, renumbered) in [
        (Later, false, "second", 1),
        (Later, false, "first", 0),
        (Later, true, "second", 0),
        (Now, false, "second", 0),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (storage, shard) = started(dir.path());
        storage.note_durability(durability, "first").unwrap();
        storage.journal_in_log(GROUP, 1).unwrap();
        write(&shard, "a", Some("1"));
        if is_closed {
            storage.close().unwrap();
        }
        drop((shard, storage));
        let (storage, _) = started(dir.path());
        assert_eq!(
            storage.note_durability(Now, boot).unwrap(),
            renumbered,
            "{durability:?} {is_closed} {boot}"
        );
        assert_eq!(storage.is_renumbered(GROUP, 1), renumbered == 1);
    }
}
