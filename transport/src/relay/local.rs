//! The Unix sockets between the relay and zenoh. No other user can connect to them.
//!
//! A socket is bound in a private directory. On Linux the directory is then removed, and the socket is reached through a
//! file descriptor: a killed process leaves nothing behind, and no cleaner of temporary files can break a running one.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::OnceLock;

use crate::platform;

use tempfile::TempDir;

/// A private directory in which one socket is to be bound.
#[derive(Debug)]
pub(crate) struct SocketDirectory(TempDir);

/// A bound socket, which this process can reach while the value exists.
#[derive(Debug)]
pub(crate) enum LocalSocket {
    Unlinked(File),
    InDirectory(SocketDirectory),
}

impl SocketDirectory {
    /// Prefers shared memory: it is writable in a container with a read-only root, and on a full disk.
    pub(crate) fn create() -> io::Result<Self> {
        let mut builder = tempfile::Builder::new();
        builder.prefix("odgm-").permissions(Permissions::from_mode(0o700));
        let created = builder.tempdir_in("/dev/shm").or_else(|_| builder.tempdir());
        let explain = |error| io::Error::other(format!("neither /dev/shm nor TMPDIR is writable: {error}"));
        created.map(SocketDirectory).map_err(explain)
    }

    /// Where the socket is to be bound.
    pub(crate) fn path(&self) -> String {
        self.0.path().join("socket").to_string_lossy().into_owned()
    }

    /// Takes over the socket that is now bound at [`SocketDirectory::path`].
    pub(crate) fn into_socket(self) -> LocalSocket {
        static CAN_UNLINK: OnceLock<bool> = OnceLock::new();
        let can_unlink = *CAN_UNLINK.get_or_init(|| connect_to_unlinked().is_ok());
        match platform::open_socket(&self.path()) {
            Ok(file) if can_unlink => LocalSocket::Unlinked(file),
            _ => LocalSocket::InDirectory(self),
        }
    }
}

impl LocalSocket {
    /// The path to connect to.
    pub(crate) fn path(&self) -> String {
        match self {
            LocalSocket::Unlinked(file) => format!("/proc/self/fd/{}", file.as_raw_fd()),
            LocalSocket::InDirectory(directory) => directory.path(),
        }
    }
}

/// Checks that an unlinked socket is reachable. Sandboxes may lack `/proc` or deny access to the path.
fn connect_to_unlinked() -> io::Result<()> {
    let directory = SocketDirectory::create()?;
    let _listener = UnixListener::bind(directory.path())?;
    let socket = LocalSocket::Unlinked(platform::open_socket(&directory.path())?);
    drop(directory);
    UnixStream::connect(socket.path()).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_is_reached_after_its_directory_is_removed() {
        let directory = SocketDirectory::create().unwrap();
        let bound = directory.path();
        let _listener = UnixListener::bind(&bound).unwrap();
        let socket = directory.into_socket();
        UnixStream::connect(socket.path()).unwrap();
        assert_eq!(std::path::Path::new(&bound).exists(), !cfg!(target_os = "linux"));
    }
}
