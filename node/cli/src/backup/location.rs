//! Where a backup is kept: in a file, in a directory of backups, in S3, or on a standard stream. All calls block.

use std::fmt;
use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use odgm_shard_server::runtime::{CoreRuntime, Runtime, unix_ms};
use tempfile::NamedTempFile;

#[cfg(feature = "s3")]
use super::s3;

/// The names of the backups in a directory consist of these, with the time in between.
const NAME: (&str, &str) = ("odgm-", ".backup");

/// A backup, or a directory of backups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    /// Standard output or input.
    Standard,
    /// A file, or a directory.
    Path(PathBuf),
    /// An object, or a prefix.
    #[cfg(feature = "s3")]
    S3(s3::Address),
}

impl std::str::FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once("://") {
            _ if text == "-" => Ok(Location::Standard),
            _ if text.is_empty() => Err("expected a file, a directory or -".to_owned()),
            #[cfg(feature = "s3")]
            Some(("s3", address)) => s3::Address::parse(address).map(Location::S3),
            #[cfg(not(feature = "s3"))]
            Some(("s3", _)) => Err("this program was built without the feature s3".to_owned()),
            Some((scheme, _)) => Err(format!("{scheme}:// is not supported; use - and a pipe")),
            None => Ok(Location::Path(text.into())),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Standard => f.write_str("-"),
            Location::Path(path) => path.display().fmt(f),
            #[cfg(feature = "s3")]
            Location::S3(address) => address.fmt(f),
        }
    }
}

impl Location {
    /// Returns whether this holds many backups, which are named by their time.
    pub(crate) fn is_directory(&self) -> bool {
        match self {
            Location::Standard => false,
            Location::Path(path) => path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/"),
            #[cfg(feature = "s3")]
            Location::S3(address) => address.is_prefix(),
        }
    }

    /// Returns the location of a new backup: this one, or a new name in this directory.
    pub(crate) fn for_new_backup(&self) -> Location {
        if !self.is_directory() {
            return self.clone();
        }
        let time = humantime::format_rfc3339_millis(
            SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms(CoreRuntime::wall_clock())),
        )
        .to_string()
        .replace([':', '-'], "");
        self.join(&format!("{}{time}{}", NAME.0, NAME.1))
    }

    /// Returns the location of an existing backup: this one, or the newest in this directory.
    pub(crate) fn newest(&self) -> io::Result<Location> {
        if !self.is_directory() {
            return Ok(self.clone());
        }
        let none =
            || io::Error::new(ErrorKind::NotFound, format!("no backup named {}TIME{}", NAME.0, NAME.1));
        self.backups()?.pop().ok_or_else(none)
    }

    /// Deletes all but the newest backups of this directory, and never `current`. Returns the deleted ones.
    pub(crate) fn keep_newest(&self, count: usize, current: &Location) -> io::Result<Vec<Location>> {
        let mut old = self.backups()?;
        old.retain(|backup| backup != current);
        old.truncate((old.len() + 1).saturating_sub(count));
        for backup in &old {
            match backup {
                Location::Standard => {}
                Location::Path(path) => std::fs::remove_file(path)?,
                #[cfg(feature = "s3")]
                Location::S3(address) => address.delete()?,
            }
        }
        Ok(old)
    }

    /// Opens the location for a new backup. Never replaces an existing one.
    pub(crate) fn create(&self) -> io::Result<Destination> {
        match self {
            Location::Standard if io::stdout().is_terminal() => {
                Err(io::Error::other("standard output is a terminal; redirect it, or name a file"))
            }
            Location::Standard => Ok(Destination::Standard(io::stdout())),
            #[cfg(feature = "s3")]
            Location::S3(address) => address.upload().map(Destination::S3),
            Location::Path(path) if path.symlink_metadata().is_ok() => {
                Err(io::Error::new(ErrorKind::AlreadyExists, "the file already exists"))
            }
            Location::Path(path) => {
                let mut partial = tempfile::Builder::new();
                let file = partial.prefix(".odgm-").suffix(".partial").tempfile_in(directory_of(path))?;
                Ok(Destination::File(file, path.clone()))
            }
        }
    }

    /// Opens a backup as a file that can be read twice. A stream is first copied to a temporary file.
    pub(crate) fn open(&self) -> io::Result<File> {
        let copy_of = |write: &mut dyn FnMut(&mut File) -> io::Result<()>| {
            let in_directory = |error: io::Error| {
                io::Error::other(format!(
                    "failed to create a temporary file in {}: {error}",
                    std::env::temp_dir().display()
                ))
            };
            let mut copy = tempfile::tempfile().map_err(in_directory)?;
            write(&mut copy).map(|()| copy)
        };
        match self {
            Location::Standard => copy_of(&mut |copy| io::copy(&mut io::stdin().lock(), copy).map(drop)),
            Location::Path(path) => match File::open(path)? {
                file if file.metadata()?.is_file() => Ok(file),
                mut pipe => copy_of(&mut |copy| io::copy(&mut pipe, copy).map(drop)),
            },
            #[cfg(feature = "s3")]
            Location::S3(address) => copy_of(&mut |copy| address.download(copy)),
        }
    }

    /// Returns the backups of this directory, oldest first.
    fn backups(&self) -> io::Result<Vec<Location>> {
        let mut names = match self {
            Location::Standard => Vec::new(),
            #[cfg(feature = "s3")]
            Location::S3(address) => address.names()?,
            Location::Path(path) => {
                let names = std::fs::read_dir(path)?
                    .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
                names.collect::<io::Result<_>>()?
            }
        };
        names.retain(|name| is_generated(name));
        names.sort();
        Ok(names.iter().map(|name| self.join(name)).collect())
    }

    fn join(&self, name: &str) -> Location {
        match self {
            Location::Standard => Location::Standard,
            Location::Path(path) => Location::Path(path.join(name)),
            #[cfg(feature = "s3")]
            Location::S3(address) => Location::S3(address.join(name)),
        }
    }
}

/// Returns whether a name has the form of [`Location::for_new_backup`]. Other files are never deleted.
fn is_generated(name: &str) -> bool {
    let time = name.strip_prefix(NAME.0).and_then(|rest| rest.strip_suffix(NAME.1)).unwrap_or_default();
    time.replace(|character: char| character.is_ascii_digit(), "0") == "00000000T000000.000Z"
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."))
}

/// The output of a backup. Unless it is committed, a file is removed when this is dropped.
pub(crate) enum Destination {
    Standard(io::Stdout),
    /// A temporary file that only its owner can read, and its final name.
    File(NamedTempFile, PathBuf),
    #[cfg(feature = "s3")]
    S3(s3::Upload),
}

impl Destination {
    /// Makes the backup durable under its final name.
    pub(super) fn commit(self) -> io::Result<()> {
        match self {
            Destination::Standard(_) => Ok(()),
            #[cfg(feature = "s3")]
            Destination::S3(upload) => upload.finish(),
            Destination::File(file, path) => {
                file.as_file().sync_all()?;
                file.persist_noclobber(&path)?;
                File::open(directory_of(&path))?.sync_all()
            }
        }
    }

    fn output(&mut self) -> &mut dyn Write {
        match self {
            Destination::Standard(output) => output,
            Destination::File(file, _) => file.as_file_mut(),
            #[cfg(feature = "s3")]
            Destination::S3(upload) => upload,
        }
    }
}

impl Write for Destination {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output().flush()
    }
}
