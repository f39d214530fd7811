//! Checkpoints that serve as the snapshots of a replica. Each is a directory, and is complete once a note (a
//! sidecar file) next to it identifies the snapshot.
//!
//! A note consists of a version byte and the [`SnapshotMeta`] in this crate's codec. Since version 2, an
//! xxh3-64 of both follows (8 bytes, little-endian). Version 1 can still be read.

use std::io::Write;
use std::path::{Path, PathBuf};

use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64;

use super::SnapshotMeta;
use crate::aside::{move_aside, move_checkpoint_aside};
use crate::data::CheckpointManifest;
use crate::disk::RealDisk;
use crate::disk::dirs::{create_dir, list_if_exists, read_if_exists};
use crate::{Error, Result, codec};

const VERSION: u8 = 2;
const UNCHECKED_VERSION: u8 = 1;
const PREFIX: &str = "checkpoint-";
const SUFFIX: &str = ".manifest";
const PARTIAL: &str = ".partial";

/// Returns the checkpoint path for a snapshot.
pub fn path(dir: &Path, id: Uuid) -> PathBuf {
    dir.join(format!("{PREFIX}{id}"))
}

/// Returns the path of a checkpoint's note.
pub(crate) fn note_of(checkpoint: &Path) -> PathBuf {
    let mut note = checkpoint.as_os_str().to_owned();
    note.push(SUFFIX);
    note.into()
}

/// Returns whether a checkpoint has its note.
pub fn is_complete(checkpoint: &Path) -> bool {
    note_of(checkpoint).exists()
}

fn encode(meta: &SnapshotMeta) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    bytes.extend(codec::encode(meta));
    bytes.extend(xxh3_64(&bytes).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<SnapshotMeta> {
    match bytes.split_first()? {
        (&UNCHECKED_VERSION, meta) => codec::decode(meta),
        (&VERSION, _) => {
            let (body, sum) = bytes.split_last_chunk::<8>()?;
            (xxh3_64(body).to_le_bytes() == *sum).then(|| codec::decode(&body[1..]))?
        }
        _ => None,
    }
}

/// Returns all checkpoint directories, complete or not.
pub(crate) fn directories(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for path in list_if_exists(dir)? {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if name.starts_with(PREFIX) && !name.ends_with(SUFFIX) && !name.ends_with(PARTIAL) {
            found.push(path);
        }
    }
    Ok(found)
}

/// Removes what a killed process has left of a checkpoint. Its links would keep the space of replaced files for good.
pub(crate) fn remove_partial(dir: &Path) -> Result<()> {
    let mut partial =
        list_if_exists(dir)?.into_iter().filter(|path| path.to_string_lossy().ends_with(PARTIAL));
    partial.try_for_each(|path| crate::aside::remove(&path))
}

/// Reads the note of a checkpoint; returns `None` if there is none.
///
/// # Errors
/// [`Error::Corrupt`] if the note is damaged or describes a different checkpoint.
pub(crate) fn read_note(checkpoint: &Path) -> Result<Option<SnapshotMeta>> {
    let note = note_of(checkpoint);
    let Some(bytes) = read_if_exists(&note)? else { return Ok(None) };
    let meta =
        decode(&bytes).filter(|meta| path(checkpoint.parent().unwrap_or(checkpoint), meta.id) == *checkpoint);
    let what = "checkpoint note".to_owned();
    meta.map(Some).ok_or(Error::Corrupt { path: note, offset: 0, what })
}

/// Returns the complete checkpoints in `dir` and removes incomplete ones. Creates `dir` if needed.
///
/// # Errors
/// Any disk error. A damaged checkpoint is not an error: it is logged and skipped.
pub fn list(dir: &Path) -> Result<Vec<(SnapshotMeta, PathBuf)>> {
    create_dir(dir)?;
    remove_partial(dir)?;
    let mut complete = Vec::new();
    for path in directories(dir)? {
        match read_note(&path) {
            Ok(Some(meta)) => complete.push((meta, path)),
            Ok(None) => {
                std::fs::remove_dir_all(&path).map_err(|error| Error::io("remove", &path, error))?;
            }
            Err(error @ Error::Corrupt { .. }) => tracing::warn!(%error, "skipping damaged checkpoint"),
            Err(error) => return Err(error),
        }
    }
    Ok(complete)
}

/// Returns the newest complete checkpoint in `dir`, and changes nothing.
///
/// # Errors
/// Any disk error. A checkpoint with a damaged note is skipped.
pub(crate) fn newest(dir: &Path) -> Result<Option<(SnapshotMeta, PathBuf)>> {
    let mut complete = Vec::new();
    for path in directories(dir)? {
        match read_note(&path) {
            Ok(None) | Err(Error::Corrupt { .. }) => {}
            Ok(Some(meta)) => complete.push((meta, path)),
            Err(error) => return Err(error),
        }
    }
    Ok(complete.into_iter().max_by_key(|(meta, _)| meta.position))
}

/// Removes all complete checkpoints in `dir` except the newest. They have no readers while a node is
/// starting.
///
/// # Errors
/// Any disk error.
pub(crate) fn remove_superseded(dir: &Path) -> Result<()> {
    remove_partial(dir)?;
    let mut complete = Vec::new();
    for path in directories(dir)? {
        // Damaged checkpoints are handled later.
        if let Ok(Some(meta)) = read_note(&path) {
            complete.push((meta.position, path));
        }
    }
    complete.sort_unstable();
    complete.pop();
    for (_, path) in complete {
        tracing::warn!(path = %path.display(), "disk is full; removing superseded checkpoint");
        remove(&path)?;
    }
    Ok(())
}

/// Moves checkpoints with a damaged note or manifest to `damaged/` in the data directory `root`. They are
/// only copies, and the next snapshot replaces them.
pub(crate) fn set_damaged_aside(root: &Path, dir: &Path) -> Result<()> {
    for path in directories(dir)? {
        let checked = match read_note(&path) {
            Ok(None) => continue,
            Ok(Some(_)) => CheckpointManifest::read(&RealDisk, &path, "fjall").map(drop),
            Err(error) => Err(error),
        };
        match checked {
            Ok(()) => {}
            Err(error @ (Error::Corrupt { .. } | Error::Format { .. } | Error::NotFound { .. })) => {
                tracing::warn!(%error, "setting damaged checkpoint aside; the data is intact without it");
                // Move the note first: a directory without a note is not a checkpoint.
                move_aside(root, &note_of(&path))?;
                move_checkpoint_aside(root, &path)?;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Marks a checkpoint as complete by writing its note.
///
/// # Errors
/// Any disk error.
pub fn write_note(dir: &Path, meta: &SnapshotMeta) -> Result<()> {
    let note = note_of(&path(dir, meta.id));
    let partial = dir.join(format!("{PREFIX}{}{PARTIAL}", meta.id));
    let write = || {
        let mut file = std::fs::File::create(&partial)?;
        file.write_all(&encode(meta))?;
        file.sync_all()?;
        std::fs::rename(&partial, &note)?;
        std::fs::File::open(dir)?.sync_all()
    };
    write().map_err(|error| Error::io("write", note.clone(), error))
}

/// Removes a checkpoint.
///
/// # Errors
/// Any disk error.
pub fn remove(checkpoint: &Path) -> Result<()> {
    // Remove the note first: a checkpoint without one is removed at the next open.
    for result in [std::fs::remove_file(note_of(checkpoint)), std::fs::remove_dir_all(checkpoint)] {
        match result {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(Error::io("remove", checkpoint, error));
            }
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::log::LogPosition;

    fn meta() -> SnapshotMeta {
        let position = Some(LogPosition { term: 3, index: 300 });
        SnapshotMeta { id: Uuid::from_u128(7), position, membership: Bytes::from_static(b"members") }
    }

    #[test]
    fn every_corrupt_byte_of_a_note_is_detected() {
        let sound = encode(&meta());
        assert_eq!(decode(&sound), Some(meta()));
        for at in 0..sound.len() {
            let mut spoiled = sound.clone();
            spoiled[at] ^= 0x5a;
            assert_eq!(decode(&spoiled), None, "byte {at}");
        }
    }

    #[test]
    fn newest_checkpoint_is_kept_when_space_is_reclaimed() {
        let dir = tempfile::tempdir().unwrap();
        remove_superseded(&dir.path().join("absent")).unwrap();
        for index in [300, 100, 200] {
            let position = Some(LogPosition { term: 3, index });
            let meta = SnapshotMeta { id: Uuid::from_u128(index.into()), position, ..meta() };
            std::fs::create_dir_all(path(dir.path(), meta.id)).unwrap();
            write_note(dir.path(), &meta).unwrap();
        }
        remove_superseded(dir.path()).unwrap();
        let left = list(dir.path()).unwrap();
        assert_eq!(left.iter().map(|(meta, _)| meta.id).collect::<Vec<_>>(), [Uuid::from_u128(300)]);
    }

    #[test]
    fn an_interrupted_checkpoint_or_note_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("checkpoint-1.partial/values")).unwrap();
        std::fs::write(dir.path().join("checkpoint-2.partial"), b"").unwrap();
        assert_eq!(list(dir.path()).unwrap(), []);
        assert_eq!(list_if_exists(dir.path()).unwrap(), Vec::<PathBuf>::new());
    }

    #[test]
    fn a_note_of_version_1_is_read() {
        let mut old = vec![1];
        old.extend(codec::encode(&meta()));
        assert_eq!(decode(&old), Some(meta()));
    }

    #[test]
    fn corrupt_checkpoint_is_set_aside_with_its_note_and_an_intact_one_is_kept() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("shards/1-1/checkpoints");
        std::fs::create_dir_all(path(&dir, meta().id)).unwrap();
        write_note(&dir, &meta()).unwrap();
        assert_eq!(list(&dir).unwrap(), [(meta(), path(&dir, meta().id))]);
        // The checkpoint contains no manifest.
        set_damaged_aside(root.path(), &dir).unwrap();
        assert_eq!(list(&dir).unwrap(), []);
        let aside = root.path().join("damaged/shards/1-1/checkpoints");
        assert!(path(&aside, meta().id).is_dir() && note_of(&path(&aside, meta().id)).is_file());
    }
}
