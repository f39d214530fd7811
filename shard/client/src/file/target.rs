//! The destination of a download. The new version grows in `.NAME.partial` beside it, which is locked meanwhile.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::OFlags;

use super::local::{Local, blocking, hash};
use super::remote::Version;
use crate::Result;

/// Longer names are replaced by their hash, so that the suffix fits.
const MAX_NAME_BYTES: usize = 246;

pub(super) struct Target {
    path: PathBuf,
    pub(super) old: Option<Local>,
    pub(super) partial: Local,
}

impl Target {
    /// Follows a symbolic link, and locks the partial file. Blocks.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let (path, old) = match Local::open(path) {
            Ok(old) => (path.canonicalize()?, Some(old)),
            Err(error) if error.kind() != ErrorKind::NotFound || path.to_string_lossy().ends_with('/') => {
                return Err(error);
            }
            Err(_) if path.is_symlink() => return Target::open(&path.with_file_name(path.read_link()?)),
            Err(_) => (std::path::absolute(path)?, None),
        };
        let name = path.file_name().ok_or(ErrorKind::InvalidFilename)?;
        let short = (name.len() > MAX_NAME_BYTES).then(|| hash(name.as_encoded_bytes()).to_string());
        let name = short.as_ref().map_or(name, OsStr::new);
        let partial =
            path.with_file_name(OsString::from_iter([OsStr::new("."), name, OsStr::new(".partial")]));
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(path.metadata().map_or(0o666, |old| (old.mode() & 0o777) | 0o600))
            .custom_flags(OFlags::NOFOLLOW.bits().cast_signed())
            .open(&partial)
            .map_err(|error| io::Error::other(format!("cannot open {}: {error}", partial.display())))?;
        let partial = Local { file: Arc::new(file), path: partial.into() };
        match partial.file.try_lock() {
            Ok(()) if has_its_name(&partial) => Ok(Target { path, old, partial }),
            Err(TryLockError::Error(error)) => Err(error),
            _ => Err(io::Error::other("another download is writing this file")),
        }
    }

    /// Cuts the partial file to at most `size`, and fails unless the rest fits on the disk.
    pub(super) async fn prepare(&self, size: u64) -> Result<()> {
        let file = self.partial.file.clone();
        blocking(&self.path, move |_| {
            file.set_len(file.metadata()?.len().min(size))?;
            let needed = size.saturating_sub(file.metadata()?.blocks() * 512);
            let disk = rustix::fs::fstatvfs(&*file)?;
            let free = disk.f_bavail.saturating_mul(disk.f_frsize);
            // Some file systems report no size.
            if disk.f_blocks > 0 && free < needed {
                return Err(io::Error::other(format!(
                    "out of disk space: {needed} bytes are needed, {free} are free"
                )));
            }
            Ok(())
        })
        .await
    }

    /// Replaces the destination durably, and keeps its permissions. Whoever may read an executable file may run it.
    pub(super) async fn replace(&self, version: &Version) -> Result<()> {
        let partial = self.partial.clone();
        let executable = version.executable;
        blocking(&self.path, move |path| {
            partial.file.sync_all()?;
            if let Ok(old) = path.metadata() {
                // Only root may give a file away, and some file systems have neither owners nor modes.
                let _ = std::os::unix::fs::fchown(&*partial.file, Some(old.uid()), Some(old.gid()));
                let _ = partial.file.set_permissions(Permissions::from_mode(old.mode() & 0o777));
            }
            if executable && let Ok(mode) = partial.file.metadata().map(|new| new.mode() & 0o777) {
                let _ = partial.file.set_permissions(Permissions::from_mode(mode | ((mode & 0o444) >> 2)));
            }
            if !has_its_name(&partial) {
                return Err(io::Error::other("the partial file was removed during the download"));
            }
            fs::rename(&partial.path, path)?;
            File::open(path.parent().unwrap_or(path))?.sync_all()
        })
        .await
    }

    /// Removes the partial file. If that fails, the next download uses it.
    pub(super) async fn discard(&self) {
        let partial = self.partial.clone();
        let remove = move |path: &Path| if has_its_name(&partial) { fs::remove_file(path) } else { Ok(()) };
        let _ = blocking(&self.partial.path, remove).await;
    }
}

/// After a rename or a removal, the name may belong to another download.
fn has_its_name(partial: &Local) -> bool {
    matches!((partial.file.metadata(), partial.path.metadata()), (Ok(open), Ok(named)) if open.ino() == named.ino())
}
