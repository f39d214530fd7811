//! Where a backup is kept: in a file, in a directory of backups, in S3, or on a standard stream.

use std::fmt;
use std::fs::{DirEntry, File};
use std::io::{self, Read};
use std::path::PathBuf;

#[cfg(feature = "s3")]
use super::s3;
use super::spool::{Spool, blocking};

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

    /// Opens a backup as a file that can be read twice. A stream is first copied to a temporary file.
    /// Blocks, and must run on a blocking thread of the runtime.
    pub(crate) fn open(&self) -> io::Result<File> {
        match self {
            Location::Standard => Spool::copy_of(io::stdin().lock()),
            Location::Path(path) => match File::open(path)? {
                file if file.metadata()?.is_file() => Ok(file),
                pipe => Spool::copy_of(pipe),
            },
            #[cfg(feature = "s3")]
            Location::S3(address) => {
                let mut spool = Spool::new()?;
                tokio::runtime::Handle::current().block_on(address.download(u64::MAX, &mut spool))?;
                Ok(spool.0)
            }
        }
    }

    /// Reads up to `bytes` from the start of a backup in a directory.
    pub(super) async fn read_start(&self, bytes: u64) -> io::Result<Vec<u8>> {
        let mut start = Vec::new();
        match self.clone() {
            Location::Standard => Ok(start),
            Location::Path(path) => {
                blocking(move || File::open(path)?.take(bytes).read_to_end(&mut start).map(|_| start)).await
            }
            #[cfg(feature = "s3")]
            Location::S3(address) => address.download(bytes, &mut start).await.map(|()| start),
        }
    }

    pub(super) async fn delete(&self) -> io::Result<()> {
        match self {
            Location::Standard => Ok(()),
            Location::Path(path) => tokio::fs::remove_file(path).await,
            #[cfg(feature = "s3")]
            Location::S3(address) => address.delete().await,
        }
    }

    /// Returns the names in this directory.
    pub(super) async fn names(&self) -> io::Result<Vec<String>> {
        match self.clone() {
            Location::Standard => Ok(Vec::new()),
            Location::Path(path) => {
                let name =
                    |entry: io::Result<DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
                blocking(move || std::fs::read_dir(path)?.map(name).collect()).await
            }
            #[cfg(feature = "s3")]
            Location::S3(address) => address.names().await,
        }
    }

    pub(super) fn join(&self, name: &str) -> Location {
        match self {
            Location::Standard => Location::Standard,
            Location::Path(path) => Location::Path(path.join(name)),
            #[cfg(feature = "s3")]
            Location::S3(address) => Location::S3(address.join(name)),
        }
    }
}
