//! Behaviour on a disk that is filled by the node's own data or by other programs. Requires permission to
//! mount an in-memory file system.

use std::ffi::OsString;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use odgm_storage::composite::{
    CompositeOptions, CompositeStorage, DataBackend, DiskSpaceState, LogBackend, Shortage, Status,
};
use odgm_storage::data::{ApplicationDataStorage, DataStoreOptions, Durability, Keyspace, WriteBatch};
use odgm_storage::disk::{Disk, DiskFile, DiskLock, OpenMode, RealDisk, SimDisk};
use odgm_storage::log::suite::entry;
use odgm_storage::log::{AppendLogOptions, GroupId, wait_durable};
use odgm_storage::{Error, Result};
use rand::{Rng, SeedableRng};

use crate::data_full::SmallDisk;
use crate::skip::skip;

const GROUP: GroupId = GroupId(7);

fn open(dir: &Path) -> Result<Arc<CompositeStorage>> {
    open_with_segments(dir, 4 << 20)
}

fn open_with_segments(dir: &Path, segment_bytes: u64) -> Result<Arc<CompositeStorage>> {
    let mut options = CompositeOptions::default();
    options.log.options = AppendLogOptions { segment_bytes, ..AppendLogOptions::default() };
    options.data.options = DataStoreOptions { write_buffer_bytes: 16 << 20, ..DataStoreOptions::default() };
    let start = Instant::now();
    CompositeStorage::open(Arc::new(RealDisk), dir, options, Arc::new(move || start.elapsed()))
}

/// Returns a batch that writes a 1 MiB object and its history.
fn object(number: u32) -> WriteBatch {
    let mut value = vec![0; 1 << 20];
    rand::rngs::StdRng::seed_from_u64(number.into()).fill_bytes(&mut value);
    let mut batch = WriteBatch::default();
    for keyspace in [Keyspace::Data, Keyspace::History] {
        batch.put(keyspace, number.to_be_bytes().to_vec(), value.clone());
    }
    batch
}

fn deletion(number: u32) -> WriteBatch {
    let mut batch = WriteBatch::default();
    for keyspace in [Keyspace::Data, Keyspace::History] {
        batch.delete(keyspace, number.to_be_bytes().to_vec());
    }
    batch
}

/// Consumes all free space, as another program might.
fn fill(path: &Path) {
    let mut file = std::fs::File::create(path).unwrap();
    for chunk in [1 << 20, 4096, 1] {
        while file.write_all(&vec![1; chunk]).is_ok() {}
    }
}

/// Waits until more than `free_bytes` are free. Files are removed in the background, so writes may be
/// accepted again before all space is reclaimed.
fn await_free_space(storage: &CompositeStorage, free_bytes: u64) {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let room = storage.look_at_room(0).unwrap();
        if room.state == DiskSpaceState::Ample && room.free_bytes > free_bytes {
            return;
        }
        assert!(Instant::now() < deadline, "{room:?}");
        std::thread::yield_now();
    }
}

#[test]
fn a_disk_filled_with_data_accepts_deletes_and_reclaims_space() {
    let dir = tempfile::tempdir().unwrap();
    let disk = match SmallDisk::mount(&dir.path().join("disk"), "400m") {
        Ok(disk) => disk,
        Err(reason) => return skip(&reason),
    };
    let (data, filler) = (disk.path().join("data"), disk.path().join("filler"));
    let storage = open(&data).unwrap();
    let shard = storage.shard(GROUP, 1).unwrap();
    let mut count = 0;
    while storage.look_at_room(0).unwrap().state == DiskSpaceState::Ample {
        shard.data().write(object(count), Durability::Later).unwrap();
        count += 1;
    }
    println!("{count} objects: {}", storage.room());
    assert!(count >= 40, "{count}");
    assert!(data.join("ballast").exists());
    assert!(matches!(storage.check(Duration::ZERO).overall(), Status::Degraded { .. }));
    drop(shard);
    storage.close().unwrap();
    drop(storage);

    fill(&filler);
    let storage = open(&data).unwrap();
    assert!(!data.join("ballast").exists(), "the ballast was released at startup");
    storage.note_boot("this one").unwrap();
    let shard = storage.shard(GROUP, 1).unwrap();
    wait_durable(|durable| shard.log().save_vote("vote".into(), durable)).unwrap();
    let view = shard.data().view();
    assert!((0..count).all(|number| view.exists(Keyspace::Data, &number.to_be_bytes()).unwrap()));
    drop(view);
    for number in 0..count {
        shard.data().write(deletion(number), Durability::Now).unwrap();
    }
    std::fs::remove_file(&filler).unwrap();
    assert_eq!(storage.check(Duration::ZERO).data, Status::Healthy);
    shard.data().compact().unwrap();
    shard.data().give_back().unwrap();
    await_free_space(&storage, 300 << 20);
    shard.data().write(object(0), Durability::Now).unwrap();
    await_free_space(&storage, 0);
    assert!(data.join("ballast").exists(), "it is there for the next time");
}

#[test]
fn a_write_on_a_full_disk_waits_until_space_is_freed() {
    let dir = tempfile::tempdir().unwrap();
    let disk = match SmallDisk::mount(&dir.path().join("disk"), "100m") {
        Ok(disk) => disk,
        Err(reason) => return skip(&reason),
    };
    let storage = open(&disk.path().join("data")).unwrap();
    let shard = storage.shard(GROUP, 1).unwrap();
    let filler = disk.path().join("filler");
    fill(&filler);
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| shard.data().write(object(1), Durability::Now));
        let read_until = Instant::now() + Duration::from_millis(200);
        while Instant::now() < read_until {
            assert!(!writing.is_finished(), "{:?}", writing.join());
            assert!(!shard.data().view().exists(Keyspace::Data, &[0]).unwrap(), "reads go on");
        }
        std::fs::remove_file(&filler).unwrap();
        writing.join().unwrap().unwrap();
    });
}

/// Appends to a log with `free_kib` on its disk, until it has eight more segments or has used the ballast.
/// Returns whether the ballast is left.
fn keeps_ballast_while_appending(disk: &SmallDisk, free_kib: u64) -> bool {
    let (data, filler) = (disk.path().join("data"), disk.path().join("filler"));
    let storage = open_with_segments(&data, 16 << 20).unwrap();
    let shard = storage.shard(GROUP, 1).unwrap();
    let append = |index: u64| {
        let (tell, told) = std::sync::mpsc::channel();
        let durable = Box::new(move |outcome| tell.send(outcome).unwrap());
        shard.log().append(vec![entry(1, index, &[7; 256 << 10])], durable).unwrap();
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            let measured = storage.measure_disk(0).unwrap();
            if let Ok(outcome) = told.recv_timeout(Duration::from_millis(10)) {
                return outcome.unwrap();
            }
            assert!(Instant::now() < deadline, "the log is stalled at {index}: {measured:?}");
        }
    };
    // The segments grow to their full size.
    (0..512).for_each(append);
    let has_ballast = || data.join("ballast").exists();
    assert!(has_ballast());
    let segments = || std::fs::read_dir(data.join("log")).unwrap().count();
    fill(&filler);
    let filler = std::fs::File::options().write(true).open(filler).unwrap();
    filler.set_len(filler.metadata().unwrap().len() - (free_kib << 10)).unwrap();
    let most = segments() + 8;
    (512..).take_while(|_| segments() < most && has_ballast()).for_each(append);
    has_ballast()
}

#[test]
fn a_log_without_space_for_a_segment_continues_in_small_ones_and_then_in_the_ballast() {
    for (free_kib, keeps_ballast) in [(23 << 10, true), ((8 << 10) + 512, false)] {
        let dir = tempfile::tempdir().unwrap();
        let disk = match SmallDisk::mount(&dir.path().join("disk"), "600m") {
            Ok(disk) => disk,
            Err(reason) => return skip(&reason),
        };
        assert_eq!(keeps_ballast_while_appending(&disk, free_kib), keeps_ballast, "{free_kib} KiB");
    }
}

/// What happens during the next flush, after its check of the free space.
static DURING_FLUSH: Mutex<Option<Box<dyn FnOnce() + Send>>> = Mutex::new(None);

#[test]
fn a_flush_that_loses_its_space_changes_nothing_and_is_repeated() {
    // Either the value file fails, or the table after it.
    for free_mib in [1, 5] {
        let dir = tempfile::tempdir().unwrap();
        let disk = match SmallDisk::mount(&dir.path().join("disk"), "200m") {
            Ok(disk) => disk,
            Err(reason) => return skip(&reason),
        };
        let (data, filler) = (disk.path().join("data"), disk.path().join("filler"));
        // The default buffer is large enough that no flush starts by itself.
        let start = Instant::now();
        let clock = Arc::new(move || start.elapsed());
        let storage =
            CompositeStorage::open(Arc::new(RealDisk), &data, CompositeOptions::default(), clock).unwrap();
        storage.exclude_earlier_versions(|keyspace, row| {
            DURING_FLUSH.lock().unwrap().take().into_iter().for_each(|event| event());
            Vec::from_iter((keyspace == Keyspace::Data).then_some(0..row.len()))
        });
        let shard = storage.shard(GROUP, 1).unwrap();
        let (store, other) = (shard.data().clone(), filler.clone());
        storage.journal_in_log(GROUP, 1).unwrap();
        (0..3).for_each(|number| store.write(object(number), Durability::Later).unwrap());
        *DURING_FLUSH.lock().unwrap() = Some(Box::new(move || {
            store.write(deletion(0), Durability::Later).unwrap();
            fill(&other);
            let other = std::fs::File::options().write(true).open(other).unwrap();
            other.set_len(other.metadata().unwrap().len() - (free_mib << 20)).unwrap();
        }));
        let flushed = shard.data().flush();
        assert!(matches!(flushed, Err(Error::Full { .. })), "{free_mib} MiB: {flushed:?}");
        assert!(
            RealDisk.free_bytes(&data).unwrap() >= (free_mib << 20) - (64 << 10),
            "its files are removed"
        );
        let check = |store: &dyn ApplicationDataStorage| {
            let get = |number: u32| store.view().get(Keyspace::Data, &number.to_be_bytes()).unwrap();
            assert_eq!(
                [0, 1, 2].map(|number| get(number).map(|row| row.len())),
                [None, Some(1 << 20), Some(1 << 20)]
            );
        };
        check(&**shard.data());

        std::fs::remove_file(filler).unwrap();
        shard.data().flush().unwrap();
        shard.data().close().unwrap();
        drop((shard, storage));
        check(&**open(&data).unwrap().shard(GROUP, 1).unwrap().data());
    }
}

#[test]
fn a_file_system_without_fallocate_allocates_by_writing() {
    let dir = tempfile::tempdir().unwrap();
    let mounted = Command::new("mount").args(["-t", "ramfs", "ramfs"]).arg(dir.path()).output();
    if !mounted.is_ok_and(|output| output.status.success()) {
        return skip("ramfs cannot be mounted");
    }
    let path = dir.path().join("file");
    let blocks = RealDisk.allocate(&path, 3 << 20).map(|()| path.metadata().unwrap().blocks());
    Command::new("umount").arg("-l").arg(dir.path()).status().unwrap();
    assert!(blocks.unwrap() * 512 >= 3 << 20);
}

/// Consumes all free inodes, as another program might.
fn take_inodes(dir: &Path) {
    std::fs::create_dir_all(dir).unwrap();
    let first = std::fs::read_dir(dir).unwrap().count();
    (first..).find(|number| std::fs::File::create(dir.join(number.to_string())).is_err());
}

#[test]
fn inode_exhaustion_rejects_new_files_and_the_store_survives() {
    let dir = tempfile::tempdir().unwrap();
    let disk = match SmallDisk::mount(&dir.path().join("disk"), "400m,nr_inodes=2000") {
        Ok(disk) => disk,
        Err(reason) => return skip(&reason),
    };
    let (data, filler) = (disk.path().join("data"), disk.path().join("filler"));
    let storage = open(&data).unwrap();
    let shard = storage.shard(GROUP, 1).unwrap();
    shard.data().write(object(1), Durability::Now).unwrap();
    assert_eq!(storage.measure_disk(0).unwrap().shortage(), None);

    take_inodes(&filler);
    let measured = storage.measure_disk(0).unwrap();
    assert_eq!((measured.state(), measured.shortage()), (DiskSpaceState::Short, Some(Shortage::Inodes)));
    assert!(matches!(storage.shard(GroupId(8), 1), Err(Error::Full { .. })));
    shard.data().flush().unwrap();

    // This also consumes the inode freed by the ballast file.
    take_inodes(&filler);
    assert_eq!(storage.measure_disk(0).unwrap().state(), DiskSpaceState::Full);
    shard.data().write(deletion(1), Durability::Now).unwrap();
    assert!(matches!(shard.data().flush(), Err(Error::Full { .. })));

    std::fs::remove_dir_all(&filler).unwrap();
    await_free_space(&storage, 0);
    shard.data().flush().unwrap();
    assert_eq!(storage.check(Duration::ZERO).overall(), &Status::Healthy);
}

/// A disk that reports a size of 1 GiB, regardless of how much can actually be allocated.
#[derive(Debug)]
struct UnderQuota(SimDisk);

impl Disk for UnderQuota {
    fn open(&self, path: &Path, mode: OpenMode) -> Result<Arc<dyn DiskFile>> {
        self.0.open(path, mode)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> Result<()> {
        self.0.remove(path)
    }

    fn list(&self, dir: &Path) -> Result<Vec<OsString>> {
        self.0.list(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> Result<()> {
        self.0.create_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> Result<()> {
        self.0.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>> {
        self.0.lock(path)
    }

    fn free_bytes(&self, dir: &Path) -> Result<u64> {
        Ok(self.total_bytes(dir)? - self.0.used_bytes())
    }

    fn total_bytes(&self, _: &Path) -> Result<u64> {
        Ok(1 << 30)
    }
}

#[test]
fn a_quota_hidden_by_the_file_system_is_detected_and_reported() {
    let (disk, seconds) = (SimDisk::new(1), Arc::new(AtomicU64::new(0)));
    let mut options = CompositeOptions::default();
    (options.log.backend, options.data.backend) = (LogBackend::MemoryLog, DataBackend::Memory);
    let now = seconds.clone();
    let clock = Arc::new(move || Duration::from_secs(now.load(Ordering::Relaxed)));
    let storage =
        CompositeStorage::open(Arc::new(UnderQuota(disk.clone())), Path::new("/data"), options, clock)
            .unwrap();
    assert_eq!(storage.measure_disk(0).unwrap().shortage(), None);

    // Only 12 MiB of the 16 MiB ballast fit within the quota.
    disk.set_capacity(disk.used_bytes() - (4 << 20));
    seconds.store(100, Ordering::Relaxed);
    assert_eq!(storage.measure_disk(0).unwrap().shortage(), None, "an idle node creates no file");
    storage.log().group(GROUP).unwrap().save_committed(None).unwrap();
    let measured = storage.measure_disk(0).unwrap();
    assert!(!disk.list(Path::new("/data")).unwrap().contains(&"ballast".into()));
    assert_eq!((measured.state(), measured.shortage()), (DiskSpaceState::Short, Some(Shortage::Quota)));
    assert!(measured.to_string().contains("quota"), "{measured}");

    disk.set_capacity(40 << 20);
    seconds.store(200, Ordering::Relaxed);
    let measured = storage.measure_disk(0).unwrap();
    assert!(measured.shortage().is_none() && measured.free().bytes <= 40 << 20, "{measured:?}");
}
