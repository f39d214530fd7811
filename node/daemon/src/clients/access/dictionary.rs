//! The file from which zenoh reads user names and passwords. On Linux it exists only in memory, so no password is
//! written to disk. It is never included in a copy of the data directory.

use std::io;

use odgm_transport::platform::PrivateFile;

use crate::config::Password;

/// A user name and its password.
pub(super) type Login = (String, Password);

/// The file, which exists until this value is dropped.
#[derive(Debug)]
pub(crate) struct Dictionary {
    file: PrivateFile,
}

impl Dictionary {
    pub(super) fn new(logins: &[Login]) -> io::Result<Self> {
        let lines = logins.iter().map(|(name, password)| format!("{name}:{}\n", password.reveal()));
        Ok(Dictionary { file: PrivateFile::new(String::from_iter(lines).as_bytes())? })
    }

    /// Returns the path at which this process can read the file from its start.
    pub(super) fn path(&self) -> String {
        self.file.path()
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
