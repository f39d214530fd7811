//! Quarantine for unusable files. They are moved to `damaged/`, under their original path, for later
//! inspection.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::disk::dirs::{list_if_exists, sync_dir};
use crate::disk::{Disk, RealDisk};
use crate::{Error, Result};

pub(crate) const ASIDE: &str = "damaged";

/// Durably quarantines a file or directory of the data directory `dir`. Returns a description of the move.
pub(crate) fn move_aside(dir: &Path, path: &Path) -> Result<String> {
    let below = path.strip_prefix(dir).unwrap_or(path);
    let mut target = dir.join(ASIDE).join(below);
    let name = target.file_name().unwrap_or_default().to_string_lossy().into_owned();
    for number in 1_u32.. {
        if !target.exists() {
            break;
        }
        target.set_file_name(format!("{name}.{number}"));
    }
    let parent = target.parent().unwrap_or(dir).to_owned();
    RealDisk.create_dir_all(&parent)?;
    RealDisk.rename(path, &target)?;
    for above in parent.ancestors().take_while(|above| above.starts_with(dir)) {
        sync_dir(above)?;
    }
    path.parent().map_or(Ok(()), sync_dir)?;
    Ok(format!("moved {} to {}", path.display(), target.display()))
}

/// Like [`move_aside`], for a checkpoint. The files that it shares with its replica stay there alone, because a link in
/// the quarantine would keep their space after the replica has replaced them.
pub(crate) fn move_checkpoint_aside(dir: &Path, checkpoint: &Path) -> Result<String> {
    if checkpoint.is_dir() {
        linked_files(checkpoint)?.into_iter().try_for_each(|(path, _)| RealDisk.remove(&path))?;
    }
    move_aside(dir, checkpoint)
}

/// Returns the files below a directory that have further links, with their inodes.
pub(crate) fn linked_files(dir: &Path) -> Result<Vec<(PathBuf, u64)>> {
    let linked = files(dir)?.into_iter().filter(|(_, file)| file.nlink() > 1);
    Ok(linked.map(|(path, file)| (path, file.ino())).collect())
}

/// Returns the files below a directory, if that exists.
pub(crate) fn files(dir: &Path) -> Result<Vec<(PathBuf, std::fs::Metadata)>> {
    let mut found = Vec::new();
    for path in list_if_exists(dir)? {
        match path.symlink_metadata() {
            Ok(entry) if entry.is_dir() => found.extend(files(&path)?),
            Ok(entry) => found.push((path, entry)),
            Err(_) => {}
        }
    }
    Ok(found)
}

/// Durably removes a file, or a directory and its contents.
pub(crate) fn remove(path: &Path) -> Result<()> {
    let removed = if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(Error::io("remove", path, error)),
        _ => path.parent().map_or(Ok(()), sync_dir),
    }
}
