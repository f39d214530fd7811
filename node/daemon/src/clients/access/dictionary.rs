//! The file from which zenoh reads user names and passwords. It exists only in memory, so no password is
//! written to disk or included in a copy of the data directory.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;

use rustix::fs::MemfdFlags;

use crate::config::Password;

/// A user name and its password.
pub(super) type Login = (String, Password);

/// The in-memory file, which exists until this value is dropped.
#[derive(Debug)]
pub(crate) struct Dictionary {
    file: File,
}

impl Dictionary {
    pub(super) fn new(logins: &[Login]) -> io::Result<Self> {
        let mut file = File::from(rustix::fs::memfd_create("odgm-logins", MemfdFlags::CLOEXEC)?);
        for (name, password) in logins {
            writeln!(file, "{name}:{}", password.reveal())?;
        }
        Ok(Dictionary { file })
    }

    /// Returns the path at which this process can read the file from its start.
    pub(super) fn path(&self) -> String {
        format!("/proc/self/fd/{}", self.file.as_raw_fd())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn can_be_read_repeatedly_like_a_file() {
        let logins = [("alice", "a:b c"), ("bob", "x")]
            .map(|(name, password)| (name.to_owned(), password.to_owned().into()));
        let dictionary = Dictionary::new(&logins).unwrap();
        for _ in 0..2 {
            assert_eq!(std::fs::read_to_string(dictionary.path()).unwrap(), "alice:a:b c\nbob:x\n");
        }
    }
}
