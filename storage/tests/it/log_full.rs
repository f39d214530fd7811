//! Tests of the logs on a small, full, real file system that is mounted in its own namespace.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use odgm_storage::Error;
use odgm_storage::disk::RealDisk;
use odgm_storage::log::suite::entry;
use odgm_storage::log::{
    AppendLog, AppendLogOptions, AppendOnlyLogStorage, FjallLog, FjallLogOptions, GroupId, LogSpace,
    RaftLogStorage, wait_durable,
};

use crate::skip::skip;

/// Set in the child process: the path of the small file system.
const DIR: &str = "ODGM_SMALL_DIR";
const FILLER: &str = "filler";

/// Reruns `test` in a child process on a 96 MiB file system.
fn on_a_small_disk(test: &str, child: fn(&Path)) {
    if let Some(dir) = std::env::var_os(DIR) {
        return child(Path::new(&dir));
    }
    let dir = tempfile::tempdir().unwrap();
    let mount = "mount -t tmpfs -o size=96m none \"$ODGM_SMALL_DIR\" || exit 77\nexec \"$@\"";
    let process = Command::new("unshare")
        .args(["--user", "--map-root-user", "--mount", "sh", "-c", mount, "sh"])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", test, "--nocapture"])
        .env(DIR, dir.path())
        .output();
    match process {
        Ok(process) if process.status.success() => {}
        Ok(process) if process.status.code() == Some(101) => {
            panic!("{}{}", String::from_utf8_lossy(&process.stdout), String::from_utf8_lossy(&process.stderr))
        }
        other => skip(&format!("no file system can be mounted: {other:?}")),
    }
}

/// Fills all but `rest` bytes of the free space with a file that can be removed later.
fn fill(dir: &Path, rest: u64) {
    let chunk = vec![1; 64 << 10];
    let mut file = fs::File::create(dir.join(FILLER)).unwrap();
    while std::io::Write::write_all(&mut file, &chunk).is_ok() {}
    let full = file.metadata().unwrap().len();
    file.set_len(full - rest).unwrap();
}

fn held(group: &dyn RaftLogStorage) -> u64 {
    let found = group.read(0, u64::MAX, u64::MAX).unwrap();
    for (index, one) in found.iter().enumerate() {
        assert_eq!(*one, entry(1, index as u64, &payload(index as u64)));
    }
    found.len() as u64
}

fn payload(index: u64) -> Vec<u8> {
    (0..3000u64).map(|n| (n.wrapping_mul(index + 77) >> 3) as u8).collect()
}

/// Appends until the log rejects an entry. Returns the number of acknowledged entries, the number of accepted
/// entries, and the error.
fn append_until_full(log: &dyn AppendOnlyLogStorage, group: &dyn RaftLogStorage) -> (u64, u64, Error) {
    let durable = Arc::new(AtomicU64::new(0));
    let mut index = group.state().last.map_or(0, |last| last.index + 1);
    let before = index;
    let refused = loop {
        let durable = Arc::clone(&durable);
        let count = move |outcome: odgm_storage::Result<()>| {
            durable.fetch_add(u64::from(outcome.is_ok()), Ordering::SeqCst);
        };
        match group.append(vec![entry(1, index, &payload(index))], Box::new(count)) {
            Ok(()) => index += 1,
            Err(error) => break error,
        }
        assert!(index < 100_000, "the disk is never full: {:?}", log.space());
        if index.is_multiple_of(16) && log.space() == LogSpace::Ample {
            // Throttle to the speed of the disk while it has free space.
            let _ = wait_durable(|durable| group.sync(durable));
        }
    };
    (before + durable.load(Ordering::SeqCst), index, refused)
}

fn append_log_on(dir: &Path) {
    let at = dir.join("log");
    let options = AppendLogOptions { segment_bytes: 4 << 20, ..AppendLogOptions::default() };
    let log = AppendLog::open(Arc::new(RealDisk), &at, options.clone()).unwrap();
    let group = log.group(GroupId(1)).unwrap();
    wait_durable(|durable| group.append(vec![entry(1, 0, &payload(0))], durable)).unwrap();
    fill(dir, 0);
    let (durable, taken, refused) = append_until_full(&*log, &*group);
    assert!(matches!(refused, Error::Full { .. }), "{refused:?}");
    assert_eq!((log.space(), log.poisoned().is_none()), (LogSpace::Exhausted, true));
    assert!(durable > 1 && durable < taken, "the reserve was used: {durable} of {taken}");
    fs::remove_file(dir.join(FILLER)).unwrap();
    // The accepted entries become durable, and the log continues.
    wait_durable(|durable| group.sync(durable)).unwrap();
    let deadline = Instant::now() + Duration::from_secs(20);
    while log.space() != LogSpace::Ample {
        assert!(Instant::now() < deadline, "{:?}", log.space());
        std::thread::yield_now();
    }
    wait_durable(|durable| group.append(vec![entry(1, taken, &payload(taken))], durable)).unwrap();
    log.close().unwrap();
    drop((group, log));
    let log = AppendLog::open(Arc::new(RealDisk), &at, options).unwrap();
    assert_eq!(held(&*log.group(GroupId(1)).unwrap()), taken + 1);
}

fn fjall_log_on(dir: &Path) {
    let at = dir.join("log");
    let options = FjallLogOptions { memtable_bytes: 1 << 20, ..FjallLogOptions::default() };
    let open = || FjallLog::open(Arc::new(RealDisk), &at, options.clone());
    let log = open().unwrap();
    let group = log.group(GroupId(1)).unwrap();
    wait_durable(|durable| group.append(vec![entry(1, 0, &payload(0))], durable)).unwrap();
    // Leave some space for the log, which writes tables during the test.
    fill(dir, 16 << 20);
    let (durable, _, refused) = append_until_full(&*log, &*group);
    assert!(durable > 1000, "{durable}");
    assert!(matches!(refused, Error::Poisoned { .. }), "{refused:?}");
    assert!(log.poisoned().is_some() && log.close().is_err());
    drop((group, log));
    fs::remove_file(dir.join(FILLER)).unwrap();
    let log = open().unwrap();
    let group = log.group(GroupId(1)).unwrap();
    let found = held(&*group);
    assert!(found >= durable, "{found} of {durable}");
    wait_durable(|durable| group.append(vec![entry(1, found, &payload(found))], durable)).unwrap();
}

#[test]
fn append_log_uses_its_reserve_and_continues_when_a_real_disk_has_free_space_again() {
    let test = "log_full::append_log_uses_its_reserve_and_continues_when_a_real_disk_has_free_space_again";
    on_a_small_disk(test, append_log_on);
}

#[test]
fn fjall_log_stops_on_a_full_real_disk_and_opens_with_all_it_acknowledged() {
    let test = "log_full::fjall_log_stops_on_a_full_real_disk_and_opens_with_all_it_acknowledged";
    on_a_small_disk(test, fjall_log_on);
}

#[test]
fn a_log_that_has_exhausted_its_reserve_uses_space_reserved_for_other_layers() {
    on_a_small_disk(
        "log_full::a_log_that_has_exhausted_its_reserve_uses_space_reserved_for_other_layers",
        |dir| {
            let options = AppendLogOptions { segment_bytes: 1 << 20, ..AppendLogOptions::default() };
            let log = AppendLog::open(Arc::new(RealDisk), &dir.join("log"), options).unwrap();
            let group = log.group(GroupId(1)).unwrap();
            log.keep_free(96 << 20);
            let (tell, told) = std::sync::mpsc::channel();
            for index in 0..2_000 {
                let tell = tell.clone();
                let durable = Box::new(move |outcome| tell.send(outcome).unwrap());
                group.append(vec![entry(1, index, &payload(index))], durable).unwrap();
                told.recv_timeout(Duration::from_secs(60)).expect("the log is stalled").unwrap();
            }
            assert_eq!(held(&*group), 2_000);
        },
    );
}
