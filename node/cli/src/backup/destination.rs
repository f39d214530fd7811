//! The place of a backup that is being written. The backup appears under its name only when it is complete, and never
//! replaces another one.

use std::fs::{DirEntry, File};
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::NamedTempFile;
use tokio_util::sync::CancellationToken;

use super::location::Location;
use super::spool::{Pipe, blocking};
#[cfg(feature = "s3")]
use super::{s3, spool::Spool};

/// The names of incomplete files consist of these, with random characters in between.
const PARTIAL: (&str, &str) = (".odgm-", ".partial");
/// The time that a process may take to lock the file that it has created.
const LOCK_DELAY: Duration = Duration::from_secs(60);

/// Dropping this removes the incomplete backup, even while a thread still writes to its output.
pub(crate) enum Destination {
    Standard,
    /// A locked temporary file that only its owner can read, and its final name.
    File(NamedTempFile, PathBuf),
    /// A spool, and the object to which it is uploaded.
    #[cfg(feature = "s3")]
    S3(File, s3::Address),
}

impl Destination {
    #[cfg_attr(not(feature = "s3"), expect(clippy::unused_async, reason = "only S3 waits"))]
    pub(crate) async fn create(location: &Location) -> io::Result<Self> {
        match location {
            Location::Standard if io::stdout().is_terminal() => {
                Err(io::Error::other("standard output is a terminal; redirect it, or name a file"))
            }
            Location::Standard => Ok(Destination::Standard),
            #[cfg(feature = "s3")]
            Location::S3(address) => {
                s3::check_absent(address).await?;
                Ok(Destination::S3(Spool::new()?.0, address.clone()))
            }
            Location::Path(path) if path.symlink_metadata().is_ok() => {
                Err(io::Error::new(ErrorKind::AlreadyExists, "the file already exists"))
            }
            Location::Path(path) => {
                let directory = directory_of(path);
                for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
                    // The file may belong to another user.
                    let _ = remove_if_abandoned(&entry);
                }
                let file =
                    tempfile::Builder::new().prefix(PARTIAL.0).suffix(PARTIAL.1).tempfile_in(directory)?;
                // On a file system without locks, no file is taken for abandoned either.
                let _ = file.as_file().try_lock();
                Ok(Destination::File(file, path.clone()))
            }
        }
    }

    /// Returns the output, which must be flushed before the commit.
    pub(crate) fn output(&self) -> io::Result<Box<dyn Write + Send>> {
        Ok(match self {
            Destination::Standard => Box::new(Pipe::new(io::stdout())),
            Destination::File(file, _) => Box::new(file.as_file().try_clone()?),
            #[cfg(feature = "s3")]
            Destination::S3(file, _) => Box::new(Spool(file.try_clone()?)),
        })
    }

    /// Makes the backup durable under its final name. `progress` receives the size of each uploaded part. Not
    /// cancel-safe: `stop` cancels an upload and removes its parts.
    #[cfg_attr(not(feature = "s3"), expect(unused_variables, reason = "only S3 uploads"))]
    pub(crate) async fn commit(self, stop: &CancellationToken, progress: impl Fn(u64)) -> io::Result<()> {
        match self {
            Destination::Standard => Ok(()),
            #[cfg(feature = "s3")]
            Destination::S3(file, address) => s3::upload(&address, file, stop, progress).await,
            Destination::File(file, path) => {
                blocking(move || {
                    file.as_file().sync_all()?;
                    file.persist_noclobber(&path)?;
                    File::open(directory_of(&path))?.sync_all()
                })
                .await
            }
        }
    }
}

/// Removes the incomplete file of a backup that was killed, or lost its power.
fn remove_if_abandoned(entry: &DirEntry) -> io::Result<()> {
    let is_partial = |name: &str| name.starts_with(PARTIAL.0) && name.ends_with(PARTIAL.1);
    if !entry.file_name().to_str().is_some_and(is_partial) {
        return Ok(());
    }
    let metadata = entry.metadata()?;
    let is_new = metadata.len() == 0 && metadata.modified()?.elapsed().unwrap_or_default() < LOCK_DELAY;
    if metadata.is_file() && !is_new && File::open(entry.path())?.try_lock_shared().is_ok() {
        std::fs::remove_file(entry.path())?;
    }
    Ok(())
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_new_backup_removes_abandoned_files_but_not_those_in_use() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name| Location::Path(directory.path().join(name));
        let running = Destination::create(&at("first")).await.unwrap();
        running.output().unwrap().write_all(b"data").unwrap();
        std::fs::write(directory.path().join(".odgm-killed.partial"), "data").unwrap();
        drop(Destination::create(&at("second")).await.unwrap());
        running.commit(&CancellationToken::new(), drop).await.unwrap();
        assert_eq!(at("").names().await.unwrap(), ["first"]);
    }
}
