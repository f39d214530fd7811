//! A disk that fills: by the data of a node, and by others. Needs the right to mount a file system in memory.

use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use odgm_storage::composite::{CompositeOptions, CompositeStorage, DiskSpaceState, Status};
use odgm_storage::data::{DataStoreOptions, Durability, Keyspace, WriteBatch};
use odgm_storage::disk::RealDisk;
use odgm_storage::log::{AppendLogOptions, GroupId, wait_durable};
use rand::{RngCore, SeedableRng};

use crate::data_full::SmallDisk;

const GROUP: GroupId = GroupId(7);

fn open(dir: &Path) -> odgm_storage::Result<Arc<CompositeStorage>> {
    let mut options = CompositeOptions::default();
    options.log.options = AppendLogOptions { segment_bytes: 4 << 20, ..AppendLogOptions::default() };
    options.data.options = DataStoreOptions { write_buffer_bytes: 16 << 20, ..DataStoreOptions::default() };
    let start = Instant::now();
    CompositeStorage::open(Arc::new(RealDisk), dir, options, Arc::new(move || start.elapsed()))
}

/// An object of a megabyte, and its history.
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

/// Takes every byte that is free, as another program does.
fn fill(path: &Path) {
    let mut file = std::fs::File::create(path).unwrap();
    for chunk in [1 << 20, 4096, 1] {
        while file.write_all(&vec![1; chunk]).is_ok() {}
    }
}

/// Files are removed in the background: writes may be taken again before all room is back.
fn await_room(storage: &CompositeStorage, free_bytes: u64) {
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
fn a_disk_that_fills_by_data_takes_deletes_and_gets_its_room_back() {
    let dir = tempfile::tempdir().unwrap();
    let disk = match SmallDisk::mount(&dir.path().join("disk"), "400m") {
        Ok(disk) => disk,
        Err(reason) => return println!("skipped, no small file system can be mounted: {reason}"),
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
    assert!(!data.join("ballast").exists(), "it made room for the start");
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
    await_room(&storage, 300 << 20);
    shard.data().write(object(0), Durability::Now).unwrap();
    await_room(&storage, 0);
    assert!(data.join("ballast").exists(), "it is there for the next time");
}

#[test]
fn a_write_without_room_waits_and_goes_on() {
    let dir = tempfile::tempdir().unwrap();
    let disk = match SmallDisk::mount(&dir.path().join("disk"), "100m") {
        Ok(disk) => disk,
        Err(reason) => return println!("skipped, no small file system can be mounted: {reason}"),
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
