//! Migration of a stopped node's layers to other backends. An interrupted migration must lose nothing.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use odgm_storage::Error;
use odgm_storage::composite::{DataBackend, LogBackend, SnapshotBackend};
use odgm_storage::data::{ApplicationDataStorage, Keyspace};
use odgm_storage::disk::RealDisk;
use odgm_storage::doctor::ReplicaMigration;
use odgm_storage::log::{GroupId, LogEntry, LogPosition, LogState};
use odgm_storage::snapshot::SnapshotMeta;
use odgm_storage::snapshot::suite::meta;
use uuid::Uuid;

use crate::composite::{append, open_at, value};
use crate::data_fjall::copy_tree;
use crate::doctor::{HIT, check, doctor, file, files, flip, open, options, small, stopped};

/// The complete contents of a log, by group.
type Held = BTreeMap<u64, (LogState, Option<bytes::Bytes>, Option<LogPosition>, Vec<LogEntry>)>;

fn held(dir: &Path, backend: LogBackend) -> Held {
    let storage = open(dir, backend).unwrap();
    let groups = storage.log().groups();
    let of = |id: &GroupId| {
        let log = storage.log().group(*id).unwrap();
        let entries = log.read(0, u64::MAX, u64::MAX).unwrap();
        (id.0, (log.state(), log.vote(), log.committed(), entries))
    };
    let held = groups.iter().map(of).collect();
    storage.close().unwrap();
    held
}

#[test]
fn log_migration_round_trip_preserves_all_contents() {
    let dir = stopped(LogBackend::AppendLog);
    let before = held(dir.path(), LogBackend::AppendLog);
    assert_eq!(before.len(), 3);
    assert!(before.values().all(|(state, vote, committed, entries)| {
        state.purged.is_some() && vote.is_some() && committed.is_some() && entries.len() == 13
    }));
    let mut from = LogBackend::AppendLog;
    for to in [LogBackend::Fjall, LogBackend::AppendLog] {
        let moved = doctor(dir.path(), |doctor| doctor.migrate_log(to, &small()).unwrap());
        assert_eq!((moved.from, moved.to, moved.groups, moved.entries), (from, to, 3, 39));
        let refused = open(dir.path(), from).unwrap_err();
        assert!(matches!(refused, Error::Options { .. }), "{refused}");
        assert_eq!(held(dir.path(), to), before);
        let report = check(dir.path());
        assert_eq!(report.findings, [], "nothing of the old log is left");
        from = to;
    }
}

#[test]
fn an_interrupted_migration_keeps_the_old_log_and_can_be_retried() {
    let dir = stopped(LogBackend::AppendLog);
    let before = held(dir.path(), LogBackend::AppendLog);
    let (list, log) = (dir.path().join("storage"), dir.path().join("log"));
    let named = std::fs::read(&list).unwrap();
    let segments: Vec<_> = files(&log).into_iter().filter(|(path, _)| path.extension().is_some()).collect();
    doctor(dir.path(), |doctor| doctor.migrate_log(LogBackend::Fjall, &small()).unwrap());
    let moved = std::fs::read(&list).unwrap();

    // Interrupted just after the layer list was replaced.
    for (path, bytes) in &segments {
        std::fs::write(log.join(path), bytes).unwrap();
    }
    let report = check(dir.path());
    assert!(report.is_healthy() && report.findings.len() == segments.len(), "{report:?}");
    doctor(dir.path(), |doctor| doctor.migrate_log(LogBackend::Fjall, &small()).unwrap());
    assert_eq!(check(dir.path()).findings, []);
    assert_eq!(held(dir.path(), LogBackend::Fjall), before);

    // Interrupted just before: the layer list still names the old log, and a partial new log is stored next
    // to it.
    for (path, bytes) in &segments {
        std::fs::write(log.join(path), bytes).unwrap();
    }
    std::fs::write(&list, &named).unwrap();
    flip(&file(&log, &["db/", ".jnl"]), 40);
    assert!(check(dir.path()).is_healthy());
    assert_eq!(held(dir.path(), LogBackend::AppendLog), before);
    doctor(dir.path(), |doctor| doctor.migrate_log(LogBackend::Fjall, &small()).unwrap());
    assert_eq!(std::fs::read(&list).unwrap(), moved);
    assert_eq!(held(dir.path(), LogBackend::Fjall), before);
}

#[test]
fn a_damaged_or_uncleanly_closed_log_is_not_migrated() {
    let dir = stopped(LogBackend::AppendLog);
    let refuse = |dir: &Path, to| {
        let before = files(dir);
        let refused = doctor(dir, |doctor| doctor.migrate_log(to, &small()).unwrap_err());
        assert!(matches!(refused, Error::Refused { .. }), "{refused}");
        let changed: Vec<_> =
            files(dir).into_iter().filter(|(path, bytes)| before.get(path) != Some(bytes)).collect();
        assert!(
            changed
                .iter()
                .all(|(path, _)| path.extension().is_some_and(|end| end == "spare" || end == "log"))
        );
        refused.to_string()
    };
    assert!(refuse(dir.path(), LogBackend::MemoryLog).contains("memory_log"));
    let path = file(dir.path(), &["log/0000000000000001.log"]);
    let at = crate::doctor::needed_entry(&path);
    flip(&path, at);
    assert!(refuse(dir.path(), LogBackend::Fjall).contains("damaged"));
    flip(&path, at);
    drop(open(dir.path(), LogBackend::AppendLog).unwrap());
    let storage = open(dir.path(), LogBackend::AppendLog).unwrap();
    append(&storage.shard(HIT, 1).unwrap(), 20..21).unwrap();
    drop(storage);
    assert!(refuse(dir.path(), LogBackend::Fjall).contains("not closed cleanly"));
}

/// Describes data as applied up to log index 12. Returns `None` if the data does not contain the test key.
fn describe(data: Arc<dyn ApplicationDataStorage>) -> odgm_storage::Result<Option<SnapshotMeta>> {
    let held = data.view().get(Keyspace::Data, b"key")?;
    Ok(held.map(|_| SnapshotMeta { id: Uuid::new_v4(), ..meta(12) }))
}

fn move_data(dir: &Path, to: DataBackend) -> odgm_storage::Result<ReplicaMigration> {
    doctor(dir, |doctor| doctor.migrate_data(to, &describe, 1))
}

fn move_snapshots(dir: &Path, to: SnapshotBackend) -> odgm_storage::Result<ReplicaMigration> {
    doctor(dir, |doctor| doctor.migrate_snapshots(to, &describe))
}

/// Returns each replica's value after a normal start, which uses the newer of its data and its snapshots.
fn begun(dir: &Path, data: DataBackend, snapshot: SnapshotBackend) -> Vec<Option<String>> {
    let mut options = options(LogBackend::AppendLog);
    (options.data.backend, options.snapshot.backend) = (data, snapshot);
    let storage = open_at(Arc::new(RealDisk), dir, options).unwrap();
    let of = |(group, replica)| {
        let shard = storage.shard(group, replica).unwrap();
        if let (None, Some(latest)) = (value(&shard), shard.snapshots().latest().unwrap()) {
            shard.restore(latest.meta.id).unwrap();
        }
        value(&shard)
    };
    let values = storage.replicas().unwrap().into_iter().map(of).collect();
    storage.close().unwrap();
    values
}

#[test]
fn data_migrates_to_memory_and_back_despite_interruptions() {
    let dir = stopped(LogBackend::AppendLog);
    let newest = vec![Some("newest".to_owned()); 3];
    let list = dir.path().join("storage");
    let (named, before) = (std::fs::read(&list).unwrap(), tempfile::tempdir().unwrap());
    copy_tree(dir.path(), before.path());

    let moved = move_data(dir.path(), DataBackend::Memory).unwrap();
    assert!(moved.replicas == 3 && moved.largest_bytes > 0, "{moved:?}");
    assert_eq!(check(dir.path()).findings, [], "nothing of the old data is left");
    assert!(open(dir.path(), LogBackend::AppendLog).is_err());

    // Interrupted just before the layer list was replaced: the node keeps its data, and the migration can be
    // retried.
    copy_tree(&before.path().join("shards"), &dir.path().join("shards"));
    let moved = std::fs::read(&list).unwrap();
    std::fs::write(&list, &named).unwrap();
    assert_eq!(check(dir.path()).findings, []);
    assert_eq!(begun(dir.path(), DataBackend::Fjall, SnapshotBackend::CompressedFile), newest);
    move_data(dir.path(), DataBackend::Memory).unwrap();

    // Interrupted just after: the leftover data is reported, then removed.
    copy_tree(&before.path().join("shards"), &dir.path().join("shards"));
    let report = check(dir.path());
    assert!(report.is_healthy() && report.findings.len() == 6, "{report:?}");
    assert_eq!(begun(dir.path(), DataBackend::Memory, SnapshotBackend::CompressedFile), newest);
    move_data(dir.path(), DataBackend::Memory).unwrap();
    assert_eq!(check(dir.path()).findings, []);
    assert_eq!(std::fs::read(&list).unwrap(), moved);

    move_data(dir.path(), DataBackend::Fjall).unwrap();
    assert_eq!(std::fs::read(&list).unwrap(), named);
    // Until the node is started only the snapshots exist, and they are sufficient to migrate back.
    move_data(dir.path(), DataBackend::Memory).unwrap();
    move_data(dir.path(), DataBackend::Fjall).unwrap();
    assert_eq!(begun(dir.path(), DataBackend::Fjall, SnapshotBackend::CompressedFile), newest);
}

#[test]
fn snapshots_migrate_to_memory_only_if_the_data_is_on_disk_and_up_to_date() {
    let dir = stopped(LogBackend::AppendLog);
    let refuse = |refused: odgm_storage::Result<ReplicaMigration>, reason: &str| {
        let before = files(dir.path());
        let refused = refused.unwrap_err();
        assert!(matches!(refused, Error::Refused { .. }), "{refused}");
        assert!(refused.to_string().contains(reason), "{refused}");
        assert!(before == files(dir.path()));
    };
    move_data(dir.path(), DataBackend::Memory).unwrap();
    refuse(move_snapshots(dir.path(), SnapshotBackend::MemorySnapshot), "would be lost");
    move_data(dir.path(), DataBackend::Fjall).unwrap();
    refuse(move_snapshots(dir.path(), SnapshotBackend::MemorySnapshot), "start the node");
    let newest = begun(dir.path(), DataBackend::Fjall, SnapshotBackend::CompressedFile);
    move_snapshots(dir.path(), SnapshotBackend::MemorySnapshot).unwrap();
    assert_eq!(begun(dir.path(), DataBackend::Fjall, SnapshotBackend::MemorySnapshot), newest);
    refuse(move_data(dir.path(), DataBackend::Memory), "compressed_file first");
    move_snapshots(dir.path(), SnapshotBackend::CompressedFile).unwrap();
    assert_eq!(begun(dir.path(), DataBackend::Fjall, SnapshotBackend::CompressedFile), newest);
}

#[test]
fn damaged_data_or_data_without_a_log_is_not_migrated_to_memory() {
    let dir = stopped(LogBackend::AppendLog);
    let no_log = doctor(dir.path(), |doctor| doctor.migrate_data(DataBackend::Memory, &|_| Ok(None), 1));
    assert!(no_log.unwrap_err().to_string().contains("has no Raft log"));
    flip(&file(dir.path(), &["7-1/data", "keyspaces/1/tables/"]), 40);
    let damaged = move_data(dir.path(), DataBackend::Memory).unwrap_err().to_string();
    assert!(damaged.contains("not healthy") && damaged.contains("7-1"), "{damaged}");
    assert!(open(dir.path(), LogBackend::AppendLog).is_ok(), "the list is what it was");
}
