//! The file that lists the backends of a data directory, and the rejection of other backends.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use odgm_storage::Error;
use odgm_storage::composite::{DataBackend, Layers, LogBackend, SnapshotBackend};
use odgm_storage::disk::{Disk, Fault, OpenMode, SimDisk};

use crate::composite::{DIR, open, open_at, own};

fn file() -> PathBuf {
    Path::new(DIR).join("storage")
}

fn opened() -> SimDisk {
    let disk = SimDisk::new(1);
    open(&disk).unwrap().close().unwrap();
    disk
}

#[test]
fn a_backend_mismatch_error_names_the_existing_and_requested_backends_and_the_fix() {
    let disk = opened();
    let before = disk.bytes(&file());
    let mut options = own();
    options.log.backend = LogBackend::MemoryLog;
    options.data.backend = DataBackend::Fjall;
    let refused = open_at(Arc::new(disk.clone()), Path::new(DIR), options).map(drop).unwrap_err().to_string();
    for part in [
        "the log in /data is append_log, but memory_log is configured",
        "the data in /data is memory, but fjall is configured",
        "odgm doctor --migrate",
    ] {
        assert!(refused.contains(part), "{refused}");
    }
    assert!(!refused.contains("snapshot"), "what agrees is not named: {refused}");
    assert_eq!(disk.bytes(&file()), before);
    open(&disk).unwrap();
}

#[test]
fn a_directory_that_predates_the_layer_list_uses_the_original_backends() {
    let disk = opened();
    disk.remove(&file()).unwrap();
    let refused = open(&disk).map(drop).unwrap_err().to_string();
    assert!(refused.contains("the data in /data is fjall, but memory is configured"), "{refused}");
    assert_eq!(disk.bytes(&file()), None);
}

#[test]
fn the_layer_list_format_is_stable() {
    let found = String::from_utf8(opened().bytes(&file()).unwrap()).unwrap();
    let expected = "odgm-storage 1\nlog append_log\nsnapshot compressed_file\ndata memory\ncrc32 cfcfb10c\n";
    assert_eq!(found, expected);
}

#[test]
fn every_layer_list_round_trips() {
    let disk = opened();
    for log in [LogBackend::AppendLog, LogBackend::MemoryLog] {
        for snapshot in [SnapshotBackend::CompressedFile, SnapshotBackend::MemorySnapshot] {
            for data in [DataBackend::Fjall, DataBackend::Memory] {
                let layers = Layers { log, snapshot, data };
                layers.write(&disk, Path::new(DIR)).unwrap();
                assert_eq!(Layers::read(&disk, Path::new(DIR)).unwrap(), Some(layers));
            }
        }
    }
}

#[test]
fn a_flipped_bit_in_the_layer_list_is_repaired_and_two_corrupt_bytes_are_reported() {
    let disk = opened();
    let written = disk.bytes(&file()).unwrap();
    for offset in 0..written.len() as u64 {
        for bit in 0..8 {
            let fork = disk.fork();
            fork.flip(&file(), offset, 1 << bit);
            open(&fork).unwrap_or_else(|error| panic!("bit {bit} of byte {offset}: {error}"));
            assert_eq!(fork.bytes(&file()).unwrap(), written);
        }
        let fork = disk.fork();
        fork.flip(&file(), offset, 1);
        fork.flip(&file(), (offset + 7) % written.len() as u64, 1);
        let refused = open(&fork).map(drop);
        assert!(matches!(&refused, Err(Error::Corrupt { path, .. }) if *path == file()), "{refused:?}");
    }
}

#[test]
fn a_layer_list_with_an_unknown_version_or_backend_is_a_format_error() {
    for body in [
        "odgm-storage 2\nlog append_log\nsnapshot compressed_file\ndata memory\n",
        "odgm-storage 1\nlog tape\nsnapshot compressed_file\ndata memory\n",
    ] {
        let disk = opened();
        let text = format!("{body}crc32 {:08x}\n", crc32fast::hash(body.as_bytes()));
        let written = disk.open(&file(), OpenMode::Write).unwrap();
        written.set_len(0).unwrap();
        written.write_at(text.as_bytes(), 0).unwrap();
        let refused = open(&disk).map(drop);
        assert!(matches!(&refused, Err(Error::Format { .. })), "{refused:?}");
    }
}

#[test]
fn power_loss_at_any_call_of_the_first_start_leaves_a_directory_that_opens() {
    for fault in [Fault::PowerLoss, Fault::Io, Fault::Full] {
        for at in 1..12 {
            let disk = SimDisk::new(at);
            disk.fail_at(at, fault);
            if let Ok(storage) = open(&disk) {
                let _ = storage.close();
            }
            disk.crash();
            open(&disk).unwrap_or_else(|error| panic!("{fault:?} at call {at}: {error}")).close().unwrap();
        }
    }
}
