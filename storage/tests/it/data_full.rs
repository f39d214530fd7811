//! Behaviour on a full disk: writes are rejected, no batch is partially applied, and the store recovers once
//! space is freed. Set `ODGM_SMALL_DIR` to use a small, empty on-disk file system instead of an in-memory
//! one.

use std::path::{Path, PathBuf};
use std::process::Command;

use odgm_storage::Error;
use odgm_storage::data::suite::rows;
use odgm_storage::data::{ApplicationDataStorage, Durability, Keyspace, SnapshotCapableStorage, WriteBatch};
use odgm_storage::disk::{Disk, RealDisk};

use crate::data::engine;
use crate::skip::skip;

/// A small in-memory file system, unmounted when dropped.
pub(crate) struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a tmpfs at `at`. `size` uses the syntax of `mount`.
    pub(crate) fn mount(at: &Path, size: &str) -> Result<Self, String> {
        std::fs::create_dir_all(at).unwrap();
        let output = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"])
            .arg(at)
            .output()
            .map_err(|error| error.to_string())?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        Ok(SmallDisk(at.to_owned()))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

fn batch(n: u32) -> WriteBatch {
    let mut batch = WriteBatch::default();
    let mut noise = u64::from(n) + 1;
    for keyspace in Keyspace::ALL {
        let value: Vec<u8> = (0..3000)
            .map(|_| {
                noise ^= noise << 13;
                noise ^= noise >> 7;
                noise ^= noise << 17;
                noise as u8
            })
            .collect();
        batch.put(keyspace, n.to_be_bytes().to_vec(), value);
    }
    batch
}

#[test]
fn a_full_disk_rejects_writes_and_loses_nothing() {
    if let Some(disk) = std::env::var_os("ODGM_SMALL_DIR") {
        return fill_again_and_again(Path::new(&disk));
    }
    let dir = tempfile::tempdir().unwrap();
    match SmallDisk::mount(&dir.path().join("disk"), "24m") {
        Ok(disk) => fill_again_and_again(&disk.0),
        Err(reason) => skip(&reason),
    }
}

#[allow(clippy::print_stdout, reason = "prints the tested cases with --nocapture")]
fn fill_again_and_again(disk: &Path) {
    let (path, ballast) = (disk.join("store"), disk.join("ballast"));
    // Recovery needs as much space as the data itself: journals are deleted only once their rows are in
    // tables.
    let half = RealDisk.free_bytes(disk).unwrap() as usize / 2;
    let mut acknowledged = 0;
    for round in 0..3 {
        std::fs::write(&ballast, vec![1; half]).unwrap();
        let store = engine().open(&path).unwrap();
        let refused = loop {
            match store.write(batch(acknowledged), Durability::Now) {
                Ok(()) => acknowledged += 1,
                Err(error) => break error,
            }
            assert!(acknowledged < 20_000, "the disk is never full");
        };
        assert!(matches!(refused, Error::Full { .. } | Error::Poisoned { .. }), "{refused:?}");
        let again = store.write(batch(acknowledged), Durability::Now);
        assert!(matches!(again, Err(Error::Poisoned { .. })), "{again:?}");
        let target = disk.join("checkpoint");
        assert!(store.checkpoint(&target).is_err());
        assert!(!target.exists() && !disk.join("checkpoint.partial").exists());
        check(&*store, acknowledged, acknowledged);
        drop(store);
        // Opening may fail while the disk is still full, but the attempt must not lose data.
        if let Ok(store) = engine().open(&path) {
            check(&*store, acknowledged, acknowledged + 1);
        }
        std::fs::remove_file(&ballast).unwrap();
        let store = engine().open(&path).unwrap();
        acknowledged = check(&*store, acknowledged, acknowledged + 1);
        println!("round {round}: {acknowledged} batches, {refused}");
        store.write(batch(acknowledged), Durability::Now).unwrap();
        acknowledged += 1;
        // Free space for the next round.
        let mut rest = WriteBatch::default();
        for n in 0..acknowledged {
            for keyspace in Keyspace::ALL {
                rest.delete(keyspace, n.to_be_bytes().to_vec());
            }
        }
        store.write(rest, Durability::Now).unwrap();
        store.compact().unwrap();
        acknowledged = check(&*store, 0, 0);
    }
}

/// Checks that the stored batches are a prefix of those written and that each is complete. Returns their
/// count.
fn check(store: &dyn ApplicationDataStorage, least: u32, most: u32) -> u32 {
    let view = store.view();
    let found = Keyspace::ALL.map(|keyspace| rows(&*view, keyspace));
    let count = found[0].len() as u32;
    assert!((least..=most).contains(&count), "{count} batches, {least} to {most} expected");
    for n in 0..count {
        let expected = batch(n);
        for (keyspace, (_, key, value)) in expected.operations.iter().enumerate() {
            assert_eq!(found[keyspace][n as usize].0, key);
            assert!(Some(&found[keyspace][n as usize].1) == value.as_ref());
        }
    }
    assert!(found.iter().all(|rows| rows.len() as u32 == count), "half a batch");
    count
}
