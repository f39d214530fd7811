//! Tests that check and repair the directory of a stopped node and migrate its log.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use odgm_storage::Error;
use odgm_storage::composite::{CompositeOptions, CompositeStorage, DataBackend, LogBackend, LogLayer};
use odgm_storage::data::CheckpointRequest;
use odgm_storage::disk::RealDisk;
use odgm_storage::doctor::{Doctor, Finding, Part, Remedy, Report, Severity};
use odgm_storage::log::{GroupId, LogPosition, LogState, wait_durable};

use crate::composite::{append, open_at, own, put, snapshot, value};
use crate::data_fjall::copy_tree;
use crate::padding::used_length;

const GROUPS: [GroupId; 3] = [GroupId(0), GroupId(7), GroupId(8)];
pub(crate) const HIT: GroupId = GroupId(7);

pub(crate) fn options(log: LogBackend) -> CompositeOptions {
    let mut options = own();
    options.log.backend = log;
    options.data.backend = DataBackend::Fjall;
    options.data.options.write_buffer_bytes = 8 << 20;
    options.data.options.cache_bytes = 1 << 20;
    options
}

pub(crate) fn open(dir: &Path, log: LogBackend) -> odgm_storage::Result<Arc<CompositeStorage>> {
    open_at(Arc::new(RealDisk), dir, options(log))
}

/// Returns a copy of a stopped node's directory that contains every kind of file.
pub(crate) fn stopped(log: LogBackend) -> tempfile::TempDir {
    static MADE: [OnceLock<tempfile::TempDir>; 2] = [const { OnceLock::new() }; 2];
    let made = MADE[usize::from(log == LogBackend::Fjall)].get_or_init(|| made(log));
    let dir = tempfile::tempdir().unwrap();
    copy_tree(made.path(), dir.path());
    dir
}

fn made(log: LogBackend) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path(), log).unwrap();
    for group in GROUPS {
        let shard = storage.shard(group, 1).unwrap();
        wait_durable(|durable| shard.log().save_vote(format!("vote {}", group.0).into(), durable)).unwrap();
        append(&shard, 0..13).unwrap();
        shard.log().save_committed(Some(LogPosition { term: 3, index: 12 })).unwrap();
        put(&shard, "old");
        snapshot(&shard, 6).unwrap();
        // Non-urgent records are written together with the next write, which must belong to the same group.
        append(&shard, 13..20).unwrap();
        shard.data().flush().unwrap();
        put(&shard, "kept");
        let target = shard.checkpoints().join("checkpoint-x");
        std::fs::create_dir_all(shard.checkpoints()).unwrap();
        shard.data().checkpoint_as(&target, &CheckpointRequest::default()).unwrap();
        put(&shard, "newest");
    }
    storage.close().unwrap();
    drop(storage);
    // Journals are sparse 64 MiB files. Truncating them keeps these tests fast.
    let short = |path: &&PathBuf| {
        path.extension().is_some_and(|end| end == "jnl") && !path.to_string_lossy().contains("checkpoints")
    };
    for path in files(dir.path()).keys().filter(short) {
        let path = dir.path().join(path);
        let used = used(&path);
        std::fs::OpenOptions::new().write(true).open(&path).unwrap().set_len(used as u64 + 64).unwrap();
    }
    dir
}

/// Returns the length of a file without its trailing zeroes.
fn used(path: &Path) -> usize {
    used_length(&std::fs::read(path).unwrap())
}

/// Returns the contents of all files under `dir`, keyed by relative path.
pub(crate) fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    fn walk(root: &Path, dir: &Path, into: &mut BTreeMap<PathBuf, Vec<u8>>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                walk(root, &path, into);
            } else {
                into.insert(path.strip_prefix(root).unwrap().to_owned(), std::fs::read(&path).unwrap());
            }
        }
    }
    let mut found = BTreeMap::new();
    walk(dir, dir, &mut found);
    found
}

pub(crate) fn doctor<T>(dir: &Path, ask: impl FnOnce(&Doctor) -> T) -> T {
    let scratch = tempfile::tempdir().unwrap();
    let answer = ask(&Doctor::open(dir, scratch.path()).unwrap());
    assert_eq!(std::fs::read_dir(scratch.path()).unwrap().count(), 0, "copies are removed");
    answer
}

/// Runs a check and asserts that it left every byte of the directory unchanged.
pub(crate) fn check(dir: &Path) -> Report {
    let before = files(dir);
    let report = doctor(dir, |doctor| doctor.check().unwrap());
    assert!(before == files(dir), "a check changed the directory");
    report
}

pub(crate) fn small() -> LogLayer {
    own().log
}

/// Returns the last file whose relative path contains all `parts`. Among several versions, this is the
/// current one.
pub(crate) fn file(dir: &Path, parts: &[&str]) -> PathBuf {
    let all = files(dir);
    let fits = |path: &&PathBuf| parts.iter().all(|part| path.to_string_lossy().contains(part));
    dir.join(all.keys().rfind(fits).unwrap_or_else(|| panic!("no {parts:?} in {:?}", all.keys())))
}

pub(crate) fn flip(path: &Path, at: usize) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[at] ^= 0x10;
    // Replace the file instead of overwriting it, because a checkpoint may hold a hard link to it.
    std::fs::remove_file(path).unwrap();
    std::fs::write(path, bytes).unwrap();
}

/// Returns the most severe finding.
/// Returns the offset of a vote of group 7 that a later summary repeats.
fn first_vote(log: &Path) -> usize {
    std::fs::read(log).unwrap().windows(6).position(|window| window == b"vote 7").unwrap()
}

/// Returns an offset in a frame of group 7 whose last entries are not purged.
pub(crate) fn needed_entry(log: &Path) -> usize {
    let vote = first_vote(log);
    vote + std::fs::read(log).unwrap()[vote..].windows(7).position(|window| window == b"payload").unwrap()
}

fn worst(report: &Report) -> &Finding {
    report.findings.first().expect("something was found")
}

#[test]
fn an_intact_directory_is_fully_read_and_reported_healthy() {
    for log in [LogBackend::AppendLog, LogBackend::Fjall] {
        let dir = stopped(log);
        let report = check(dir.path());
        assert!(report.is_healthy() && report.findings.is_empty(), "{report:?}");
        let checked = report.checked;
        assert_eq!((checked.groups, checked.replicas, checked.snapshots, checked.checkpoints), (3, 3, 3, 3));
        assert!(checked.rows >= 3 && (checked.segments > 0) == (log == LogBackend::AppendLog), "{checked:?}");
        assert_eq!(report.layers.map(|layers| layers.log), Some(log));
    }
}

#[test]
fn a_flipped_bit_in_any_kind_of_file_is_reported_with_a_remedy() {
    type Case = (LogBackend, &'static [&'static str], fn(&Path) -> usize, Part, Severity, Remedy);
    use LogBackend::{AppendLog, Fjall};
    use Remedy::{Refill, ReplaceNode, SetAside, WriteLayers};
    use Severity::{Damage, Warning};
    let (first, middle, end) = (|_: &Path| 0, |path: &Path| used(path) / 2, |path: &Path| used(path) - 3);
    let cases: [Case; 20] = [
        (AppendLog, &["storage"], middle, Part::Node, Damage, WriteLayers),
        (AppendLog, &["log/0000000000000001.log"], |_| 3, Part::Log, Warning, Remedy::None),
        (AppendLog, &["log/0000000000000001.log"], |_| 520, Part::Log, Warning, Remedy::None),
        (AppendLog, &["log/0000000000000001.log"], first_vote, Part::Log, Warning, Remedy::None),
        (AppendLog, &["log/0000000000000001.log"], needed_entry, Part::Log, Damage, Refill),
        (AppendLog, &["log/0000000000000001.log"], |_| 1023, Part::Log, Warning, Remedy::None),
        (Fjall, &["log/mark"], |_| 30, Part::Log, Warning, Remedy::None),
        (Fjall, &["log/db", ".jnl"], middle, Part::Log, Damage, ReplaceNode),
        (Fjall, &["log/db", ".jnl"], first, Part::Log, Damage, ReplaceNode),
        (Fjall, &["log/db/keyspaces/1/current"], first, Part::Log, Warning, Remedy::None),
        (AppendLog, &["shards/7-1/data/current"], middle, Part::Data, Warning, Remedy::None),
        (AppendLog, &["shards/7-1/data/closed"], middle, Part::Data, Warning, Remedy::None),
        (AppendLog, &["shards/7-1/data/1/", ".jnl"], middle, Part::Data, Damage, Refill),
        (AppendLog, &["shards/7-1/data/1/keyspaces/1/tables/"], middle, Part::Data, Damage, Refill),
        (AppendLog, &["shards/7-1/data/1/keyspaces/1/current"], first, Part::Data, Warning, Remedy::None),
        (AppendLog, &["shards/7-1/data/1/keyspaces/1/v"], middle, Part::Data, Damage, Refill),
        (AppendLog, &["shards/0-1/data/1/keyspaces/1/v"], middle, Part::Data, Damage, Refill),
        (AppendLog, &["shards/7-1/checkpoints/", "MANIFEST"], middle, Part::Checkpoint, Damage, SetAside),
        (AppendLog, &["shards/7-1/checkpoints/", "tables/"], middle, Part::Checkpoint, Damage, SetAside),
        (AppendLog, &["shards/7-1/snapshots/"], end, Part::Snapshot, Damage, SetAside),
    ];
    for (log, parts, at, part, severity, remedy) in cases {
        let dir = stopped(log);
        let path = file(dir.path(), parts);
        flip(&path, at(&path));
        let report = check(dir.path());
        assert!(!report.findings.is_empty(), "nothing was found in {}", path.display());
        let found = worst(&report);
        let told = (found.part, found.severity, found.remedy);
        assert_eq!(told, (part, severity, remedy), "{}: {report:?}", path.display());
        let near = found.path == path || path.ancestors().any(|above| above == found.path);
        assert!(near, "{} is named as {}", path.display(), found.path.display());
        assert_eq!(report.is_healthy(), severity == Warning, "{report:?}");
        let group = found.group.map(|group| group.0);
        let damaged = if parts[0].starts_with("shards/0-") { 0 } else { 7 };
        assert!(remedy != Refill || group == Some(damaged), "{}: {found:?}", path.display());
    }
}

#[test]
fn a_running_node_and_a_foreign_directory_are_not_touched() {
    let dir = tempfile::tempdir().unwrap();
    let scratch = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("notes"), "mine").unwrap();
    assert!(matches!(Doctor::open(dir.path(), scratch.path()), Err(Error::NotFound { .. })));
    assert_eq!(files(dir.path()).len(), 1);
    let data = dir.path().join("data");
    let storage = open(&data, LogBackend::AppendLog).unwrap();
    assert!(matches!(Doctor::open(&data, scratch.path()), Err(Error::Locked { .. })));
    drop(storage);
    Doctor::open(&data, scratch.path()).unwrap();
}

#[test]
fn crash_leftovers_are_not_damage_and_repair_removes_them() {
    let dir = stopped(LogBackend::AppendLog);
    let left = [
        "storage.partial",
        "shards/7-1/data/9/x",
        "shards/7-1/data/current.partial",
        "shards/7-1/checkpoints/checkpoint-y.partial/x",
        "shards/7-1/snapshots/0.partial",
        "log/mark",
    ]
    .map(|name| dir.path().join(name));
    for path in &left {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, "left").unwrap();
    }
    let report = check(dir.path());
    assert!(report.is_healthy(), "{report:?}");
    assert_eq!(report.findings.len(), left.len(), "{report:?}");
    assert!(report.findings.iter().all(|f| f.severity == Severity::Leftover && f.remedy == Remedy::Remove));
    let repair = doctor(dir.path(), |doctor| doctor.repair(&small()).unwrap());
    assert_eq!(repair.done.len(), left.len());
    assert_eq!(repair.report.findings, []);
    assert!(left.iter().all(|path| !path.exists()));
}

#[test]
fn a_torn_tail_is_reported_and_truncated_by_repair() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path(), LogBackend::AppendLog).unwrap();
    let shard = storage.shard(HIT, 1).unwrap();
    append(&shard, 0..3).unwrap();
    let log = file(dir.path(), &["log/0000000000000001.log"]);
    drop((shard, storage));
    // Find the last frame with records, and check that no marker follows it.
    let bytes = std::fs::read(&log).unwrap();
    let at = bytes.windows(7).rposition(|window| window == b"payload").unwrap();
    let marks = bytes[at..].windows(8).any(|window| window == b"odgmfrm2");
    assert!(!marks, "nothing attests the last frame");
    flip(&log, at);
    let report = check(dir.path());
    assert!(report.is_healthy(), "{report:?}");
    let tail = worst(&report);
    assert_eq!((tail.remedy, &tail.path), (Remedy::CutTail, &log));
    assert!(tail.offset.is_some_and(|offset| offset <= at as u64 && offset % 512 == 0), "{tail:?}");
    let repair = doctor(dir.path(), |doctor| doctor.repair(&small()).unwrap());
    assert!(repair.done[0].contains("truncated the log tail"), "{repair:?}");
    assert_eq!(repair.report.findings, []);
}

#[test]
fn a_frame_header_with_two_wrong_bytes_makes_the_whole_log_unusable() {
    let dir = stopped(LogBackend::AppendLog);
    [520, 540].into_iter().for_each(|at| flip(&file(dir.path(), &["log/0000000000000001.log"]), at));
    let report = check(dir.path());
    assert_eq!((worst(&report).severity, worst(&report).remedy), (Severity::Damage, Remedy::ReplaceNode));
}

#[test]
fn repair_moves_no_data_of_a_replica_with_a_damaged_log() {
    let dir = stopped(LogBackend::AppendLog);
    let path = file(dir.path(), &["log/0000000000000001.log"]);
    flip(&path, needed_entry(&path));
    let before = files(dir.path());
    let repair = doctor(dir.path(), |doctor| doctor.repair(&small()).unwrap());
    let [damage] = &repair.report.findings[..] else { panic!("{repair:?}") };
    assert_eq!((damage.severity, damage.group), (Severity::Damage, Some(HIT)));
    assert!(repair.done.is_empty() && files(dir.path()) == before, "{repair:?}");

    let storage = open(dir.path(), LogBackend::AppendLog).unwrap();
    assert!(matches!(storage.shard(HIT, 1), Err(Error::Corrupt { .. })));
    assert_eq!(storage.damage(), [(HIT, odgm_storage::composite::Damage::Log)].into());
    assert_eq!(value(&storage.shard(GroupId(8), 1).unwrap()).as_deref(), Some("newest"));
    // The replacement replica starts empty and has a new id.
    storage.remove_shard(HIT, 1).unwrap();
    let next = storage.shard(HIT, 2).unwrap();
    assert_eq!((next.log().state(), next.log().vote(), value(&next)), (LogState::default(), None, None));
}

#[test]
fn repair_marks_a_replica_with_damaged_data_and_keeps_its_log() {
    let dir = stopped(LogBackend::AppendLog);
    // A single corrupt byte in a pointer file would be corrected.
    for offset in [5, 7] {
        flip(&file(dir.path(), &["shards/7-1/data/current"]), offset);
    }
    let repair = || doctor(dir.path(), |doctor| doctor.repair(&small()).unwrap());
    assert_eq!(repair().done, ["marked replica 1 of group 7 for a rebuild at the next start"]);
    assert!(repair().done.is_empty());
    let storage = open(dir.path(), LogBackend::AppendLog).unwrap();
    storage.shard(HIT, 1).unwrap_err();
    assert_eq!(storage.damage(), [(HIT, odgm_storage::composite::Damage::Data)].into());
    assert!(storage.log().group(HIT).unwrap().vote().is_some());
    assert_eq!(value(&storage.shard(GroupId(8), 1).unwrap()).as_deref(), Some("newest"));
}

#[test]
fn a_replica_that_an_earlier_version_abandoned_stays_refused() {
    let dir = stopped(LogBackend::AppendLog);
    std::fs::write(dir.path().join("shards/7-1/lost"), "").unwrap();
    let report = check(dir.path());
    assert_eq!((worst(&report).severity, worst(&report).remedy), (Severity::Lost, Remedy::Refill));
    let repair = doctor(dir.path(), |doctor| doctor.repair(&small()).unwrap());
    assert_eq!(worst(&repair.report).remedy, Remedy::Refill, "{repair:?}");
    assert!(dir.path().join("shards/7-1/data/1").exists());
    let refused = open(dir.path(), LogBackend::AppendLog).unwrap().shard(HIT, 1).unwrap_err();
    assert!(
        matches!(&refused, Error::Refused { reason, .. } if reason.contains("the node rebuilds it")),
        "{refused}"
    );
}

#[test]
fn repair_sets_aside_damaged_snapshots_and_rewrites_the_layer_list() {
    let dir = stopped(LogBackend::AppendLog);
    let [list, manifest, file] = [
        file(dir.path(), &["storage"]),
        file(dir.path(), &["shards/7-1/checkpoints/", "MANIFEST"]),
        file(dir.path(), &["shards/8-1/snapshots/"]),
    ];
    let written = std::fs::read(&list).unwrap();
    for path in [&list, &manifest, &file] {
        flip(path, used(path) / 2);
    }
    let repair = doctor(dir.path(), |doctor| doctor.repair(&small()).unwrap());
    assert_eq!((repair.done.len(), &repair.report.findings[..]), (3, &[][..]), "{repair:?}");
    assert_eq!(std::fs::read(&list).unwrap(), written);
    assert!(dir.path().join("damaged/shards/7-1/checkpoints/checkpoint-x/MANIFEST.odgm").exists());
    assert!(dir.path().join("damaged").join(file.strip_prefix(dir.path()).unwrap()).exists());
    open(dir.path(), LogBackend::AppendLog).unwrap().shard(HIT, 1).unwrap();
}
