//! Failed syncs on a real disk. After the failure the kernel treats the bytes as written and serves them from
//! the page cache, so opening a store must persist what it finds there. Requires permission to mount.

use std::fmt::Debug;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use odgm_storage::data::suite::rows;
use odgm_storage::data::{
    ApplicationDataStorage, DataStoreOptions, Durability, FjallData, FjallEngine, Keyspace, WriteBatch,
};
use odgm_storage::disk::{Disk, RealDisk};
use odgm_storage::log::suite::entry;
use odgm_storage::log::{
    AppendLog, AppendLogOptions, AppendOnlyLogStorage, FjallLog, FjallLogOptions, GroupId, LogEntry,
    SyncPolicy, wait_durable,
};

use crate::ext4::{Ext4, fill};

/// Returns incompressible data, larger than a single kernel I/O request: a loop device reports a partially
/// stored request as complete.
fn noise(number: u64) -> Vec<u8> {
    let mut noise = number + 1;
    let next = std::iter::repeat_with(|| {
        noise ^= noise << 13;
        noise ^= noise >> 7;
        noise ^= noise << 17;
        noise as u8
    });
    next.take(3 << 20).collect()
}

fn batch(number: u8) -> WriteBatch {
    let mut batch = WriteBatch::default();
    batch.put(Keyspace::Data, vec![number], noise(number.into()));
    batch
}

/// Opens a store whose buffers hold all the test data, so that it writes only the journal and no tables.
fn open_data(path: &Path) -> Arc<FjallData> {
    FjallEngine::new(&DataStoreOptions::default()).unwrap().open(path).unwrap()
}

fn stored(path: &Path) -> Vec<(Bytes, Bytes)> {
    rows(&*open_data(path).view(), Keyspace::Data)
}

/// Checks the contents of a store whose last batch was written but never synced. If `full` is set, the file
/// system is full at the next open.
fn data_after_a_failed_sync(full: bool) {
    let Some(disk) = Ext4::without_journal() else { return };
    let path = disk.at.join("store");
    let store = open_data(&path);
    store.write(batch(0), Durability::Now).unwrap();
    disk.fail();
    let failed = (1..100).find_map(|number| store.write(batch(number), Durability::Now).err());
    failed.expect("a failing disk reports an error");
    drop(store);
    disk.recover();
    let filler = disk.at.join("filler");
    if full {
        fill(&filler);
    }
    let seen = stored(&path);
    assert!(seen.len() > 1, "the batch whose sync failed is read out of memory");
    disk.forget_memory();
    assert!(stored(&path) == seen, "what an open served is not on the disk");
}

#[test]
fn data_cached_after_a_failed_sync_is_persisted_by_the_next_open() {
    data_after_a_failed_sync(false);
}

#[test]
fn data_cached_after_a_failed_sync_is_persisted_on_a_full_disk() {
    data_after_a_failed_sync(true);
}

/// Appends until a sync fails, reopens the log, and compares its contents before and after a remount.
fn log_after_a_failed_sync<L: AppendOnlyLogStorage + ?Sized>(open: impl Fn(&Path) -> Arc<L>)
where
    Arc<L>: Debug,
{
    let Some(disk) = Ext4::without_journal() else { return };
    let path = disk.at.join("log");
    let held = || -> Vec<LogEntry> {
        let log = open(&path);
        assert!(log.damaged().is_empty(), "{:?}", log.damaged());
        log.group(GroupId(1)).unwrap().read(0, u64::MAX, u64::MAX).unwrap()
    };
    let log = open(&path);
    let group = log.group(GroupId(1)).unwrap();
    let write = |index: u64| {
        let entry = entry(1, index, &noise(index));
        wait_durable(|durable| group.append(vec![entry], durable))?;
        wait_durable(|durable| group.sync(durable))
    };
    write(0).unwrap();
    disk.fail();
    (1..100).find_map(|index| write(index).err()).expect("a failing disk reports an error");
    drop((group, log));
    disk.recover();
    let seen = held();
    assert!(seen.len() > 1, "the entry whose sync failed is read out of memory");
    disk.forget_memory();
    assert!(held() == seen, "what an open served is not on the disk");
}

#[test]
fn append_log_persists_entries_cached_after_a_failed_sync_on_open() {
    // With this policy, writes go through the page cache.
    let options =
        AppendLogOptions { segment_bytes: 8 << 20, sync: SyncPolicy::None, ..AppendLogOptions::default() };
    log_after_a_failed_sync(|path| {
        // The files of a log that has grown, so that the entry that fails needs no new segment.
        if std::fs::create_dir(path).is_ok() {
            (0..3).for_each(|number| {
                RealDisk.allocate(&path.join(format!("{number}.spare")), 8 << 20).unwrap()
            });
        }
        AppendLog::open(Arc::new(RealDisk), path, options.clone()).unwrap()
    });
}

#[test]
fn fjall_log_persists_entries_cached_after_a_failed_sync_on_open() {
    let open = |path: &Path| FjallLog::open(Arc::new(RealDisk), path, FjallLogOptions::default()).unwrap();
    log_after_a_failed_sync(open);
}
