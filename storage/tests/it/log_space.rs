//! Segment lifecycle: dead segments are freed, cold groups do not pin segments, and a full disk only stalls
//! the log.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use odgm_storage::Error;
use odgm_storage::disk::{RealDisk, SimDisk};
use odgm_storage::log::suite::entry;
use odgm_storage::log::{
    AppendLog, AppendLogOptions, AppendOnlyLogStorage, GroupId, LogPosition, LogSpace, SyncPolicy,
    wait_durable,
};

use crate::log_script::{DIR, held, open, options, settle};

#[test]
fn a_purged_hot_log_stays_bounded_despite_an_idle_cold_group() {
    let disk = SimDisk::new(1);
    let log = open(&disk, SyncPolicy::Batch).unwrap();
    let cold = log.group(GroupId(1)).unwrap();
    cold.save_vote(b"cold".as_slice().into(), Box::new(|_| ())).unwrap();
    cold.append((0..20).map(|i| entry(1, i, &[1; 50])).collect(), Box::new(|_| ())).unwrap();
    cold.purge(LogPosition { term: 1, index: 3 }).unwrap();
    let hot = log.group(GroupId(2)).unwrap();
    let mut high = 0;
    for index in 0..2000 {
        hot.append(vec![entry(1, index, &[2; 500])], Box::new(|o| o.unwrap())).unwrap();
        if index % 10 == 9 {
            hot.purge(LogPosition { term: 1, index: index - 5 }).unwrap();
        }
        settle(&log);
        high = high.max(log.disk_bytes());
    }
    assert!(high <= 12 * (16 << 10), "{high} bytes for a log of a few KiB");
    let expected = held(&*log);
    assert_eq!(expected[&1].entries.len(), 16);
    drop(log);
    disk.crash();
    assert_eq!(held(&*open(&disk, SyncPolicy::Batch).unwrap()), expected);
}

#[test]
fn one_vote_of_an_idle_group_keeps_few_segments_in_use() {
    const SEGMENT: u64 = 64 << 10;
    let disk = SimDisk::new(1);
    let mut larger = options(SyncPolicy::Batch);
    larger.segment_bytes = SEGMENT;
    let log = AppendLog::open_stepped(Arc::new(disk.clone()), Path::new(DIR), larger).unwrap();
    log.group(GroupId(1)).unwrap().save_vote(b"cold".as_slice().into(), Box::new(|_| ())).unwrap();
    let hot = log.group(GroupId(2)).unwrap();
    for index in 0..400 {
        hot.append(vec![entry(1, index, &[2; 7500])], Box::new(|o| o.unwrap())).unwrap();
        if let Some(index) = index.checked_sub(80) {
            hot.purge(LogPosition { term: 1, index }).unwrap();
        }
        settle(&log);
        assert!(log.disk_bytes() <= 22 * SEGMENT, "{} bytes for ten segments of entries", log.disk_bytes());
    }
    let expected = held(&*log);
    drop(log);
    disk.crash();
    assert_eq!(held(&*open(&disk, SyncPolicy::Batch).unwrap()), expected);
}

#[test]
fn on_a_full_disk_the_log_uses_its_reserve_then_rejects_appends_until_space_is_freed() {
    let disk = SimDisk::new(2);
    let log = open(&disk, SyncPolicy::Batch).unwrap();
    settle(&log);
    assert_eq!((log.reserve_segments(), log.space()), (1, LogSpace::Ample));
    disk.set_capacity(log.disk_bytes());
    let group = log.group(GroupId(1)).unwrap();
    let durable = Arc::new(AtomicU64::new(0));
    let append = |index: u64| {
        let durable = Arc::clone(&durable);
        let callback = Box::new(move |outcome: odgm_storage::Result<()>| {
            durable.fetch_add(u64::from(outcome.is_ok()), Ordering::SeqCst);
        });
        group.append(vec![entry(1, index, &[2; 900])], callback)
    };
    let mut spaces = Vec::new();
    let mut taken = 0;
    let refused = loop {
        match append(taken) {
            Ok(()) if taken < 500 => taken += 1,
            Ok(()) => panic!("the queue of a full disk has no end: {spaces:?}"),
            Err(error) => break error,
        }
        settle(&log);
        if spaces.last() != Some(&log.space()) {
            spaces.push(log.space());
        }
    };
    assert!(matches!(refused, Error::Full { .. }), "{refused:?}");
    assert_eq!(spaces, [LogSpace::Ample, LogSpace::Reserve, LogSpace::Exhausted]);
    let on_reserve = durable.load(Ordering::SeqCst);
    assert!(on_reserve > 8 && on_reserve < taken, "two segments were used: {on_reserve} of {taken}");
    assert_eq!(group.state().last.map(|last| last.index), Some(taken - 1));
    // Small records that never originate from a client are still accepted.
    group.save_vote(b"v".as_slice().into(), Box::new(|outcome| outcome.unwrap())).unwrap();
    assert!(log.poisoned().is_none());
    disk.set_capacity(u64::MAX);
    settle(&log);
    assert_eq!((durable.load(Ordering::SeqCst), log.space()), (taken, LogSpace::Ample));
    append(taken).unwrap();
    settle(&log);
    let expected = held(&*log);
    drop(log);
    disk.crash();
    assert_eq!(held(&*open(&disk, SyncPolicy::Batch).unwrap()), expected);
}

#[test]
fn purging_frees_space_on_a_full_disk() {
    let disk = SimDisk::new(9);
    let log = open(&disk, SyncPolicy::Batch).unwrap();
    let group = log.group(GroupId(1)).unwrap();
    let mut index = 0;
    let mut append = || {
        group.append(vec![entry(1, index, &[7; 900])], Box::new(|_| ())).unwrap();
        settle(&log);
        index += 1;
        index
    };
    while append() < 40 {}
    disk.set_capacity(log.disk_bytes());
    while log.space() == LogSpace::Ample {
        append();
    }
    assert_eq!(log.space(), LogSpace::Reserve);
    let last = append();
    group.purge(LogPosition { term: 1, index: last - 2 }).unwrap();
    settle(&log);
    assert_eq!(log.space(), LogSpace::Ample, "of {} bytes", log.disk_bytes());
    // The log can continue indefinitely within the same disk space.
    for _ in 0..200 {
        let last = append();
        group.purge(LogPosition { term: 1, index: last - 2 }).unwrap();
        settle(&log);
    }
    assert_eq!((log.space(), group.statistics().entries), (LogSpace::Ample, 1));
}

#[test]
fn freed_segments_are_reused_instead_of_allocating_new_files() {
    let disk = SimDisk::new(4);
    let log = open(&disk, SyncPolicy::Batch).unwrap();
    let group = log.group(GroupId(1)).unwrap();
    let mut settled = None;
    for index in 0..1000 {
        group.append(vec![entry(1, index, &[7; 1000])], Box::new(|o| o.unwrap())).unwrap();
        if index >= 5 {
            group.purge(LogPosition { term: 1, index: index - 5 }).unwrap();
        }
        settle(&log);
        if index == 100 {
            // From here on, no file may grow or be created.
            settled = Some(log.disk_bytes());
            disk.set_capacity(log.disk_bytes());
        }
    }
    assert_eq!(log.space(), LogSpace::Ample);
    assert!(log.disk_bytes() <= settled.unwrap());
    assert_eq!(group.state().last.map(|last| last.index), Some(999));
}

#[test]
fn concurrent_appends_are_all_present_after_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let log = AppendLog::open(Arc::new(RealDisk), dir.path(), options(SyncPolicy::Batch)).unwrap();
    std::thread::scope(|scope| {
        for id in 0..8 {
            let group = log.group(GroupId(id)).unwrap();
            scope.spawn(move || {
                for index in 0..50 {
                    let new = vec![entry(1, index, &[id as u8; 300])];
                    wait_durable(|durable| group.append(new, durable)).unwrap();
                    if index == 30 {
                        group.purge(LogPosition { term: 1, index: 20 }).unwrap();
                    }
                }
            });
        }
    });
    let expected = held(&*log);
    log.close().unwrap();
    let log = AppendLog::open(Arc::new(RealDisk), dir.path(), options(SyncPolicy::Batch)).unwrap();
    assert_eq!(held(&*log), expected);
    assert!((0..8).all(|id| expected[&id].entries.len() == 29));
}

#[test]
fn old_entries_are_read_from_the_file_and_recent_ones_from_the_cache() {
    let disk = SimDisk::new(5);
    let log = AppendLog::open_stepped(Arc::new(disk), Path::new(DIR), options(SyncPolicy::Batch)).unwrap();
    let (a, b) = (log.group(GroupId(1)).unwrap(), log.group(GroupId(2)).unwrap());
    let all: Vec<_> = (0..100).map(|index| entry(1, index, &[index as u8; 200])).collect();
    for one in &all {
        for group in [&a, &b] {
            group.append(vec![one.clone()], Box::new(|o| o.unwrap())).unwrap();
        }
        log.step();
    }
    assert!(a.cached_from() > 50 && a.cached_from() < 100, "{}", a.cached_from());
    assert_eq!(a.read(0, 100, u64::MAX).unwrap(), all);
    assert_eq!(b.read(10, 99, 1000).unwrap(), all[10..15]);
}

#[test]
fn a_log_starts_small_and_its_segments_grow_with_it() {
    let dir = tempfile::tempdir().unwrap();
    let open =
        || AppendLog::open_stepped(Arc::new(RealDisk), dir.path(), AppendLogOptions::default()).unwrap();
    let log = open();
    settle(&log);
    assert_eq!(log.disk_bytes(), 6 << 20);
    let group = log.group(GroupId(1)).unwrap();
    for index in 0..200 {
        let bytes = if index == 3 { 5 << 20 } else { 200 << 10 };
        group.append(vec![entry(1, index, &vec![index as u8; bytes])], Box::new(|o| o.unwrap())).unwrap();
        // The step that finds the next segment too small replaces it.
        settle(&log);
    }
    let sizes: Vec<u64> =
        dir.path().read_dir().unwrap().map(|file| file.unwrap().metadata().unwrap().len()).collect();
    assert_eq!((sizes.iter().max(), sizes.iter().sum()), (Some(&(8 << 20)), log.disk_bytes()));
    let expected = held(&*log);
    drop((group, log));
    assert!(held(&*open()) == expected);
}

#[test]
fn the_log_shrinks_after_its_entries_are_purged_and_kills_do_not_grow_it() {
    let dir = tempfile::tempdir().unwrap();
    let open =
        || AppendLog::open_stepped(Arc::new(RealDisk), dir.path(), AppendLogOptions::default()).unwrap();
    let log = open();
    let group = log.group(GroupId(1)).unwrap();
    for index in 0..100 {
        group.append(vec![entry(1, index, &vec![7; 1 << 20])], Box::new(|o| o.unwrap())).unwrap();
        settle(&log);
    }
    assert!(log.disk_bytes() > 100 << 20);
    group.purge(LogPosition { term: 1, index: 99 }).unwrap();
    for _ in 0..6 {
        log.shrink();
        settle(&log);
    }
    let small = log.disk_bytes();
    assert!(small <= 16 << 20, "{small} bytes for an empty log");
    drop((group, log));
    for index in 100..130 {
        let log = open();
        log.group(GroupId(1)).unwrap().append(vec![entry(1, index, b"x")], Box::new(|o| o.unwrap())).unwrap();
        settle(&log);
        assert!(log.disk_bytes() <= small, "{} bytes after a kill", log.disk_bytes());
    }
    assert_eq!(held(&*open())[&1].entries.len(), 30);
}
