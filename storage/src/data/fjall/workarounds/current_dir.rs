//! Reports a missing current directory as an error.
//!
//! Cause: the default configuration of a tree resolves a relative path with `expect` (lsm-tree,
//! `config/mod.rs` and `path.rs`), so fjall panics even when it is given an absolute path.

use std::path::Path;

use crate::{Error, Result};

/// Checks that the current directory exists. Must be called before a database is opened.
pub(crate) fn check_current_dir() -> Result<()> {
    std::env::current_dir()
        .map(drop)
        .map_err(|error| Error::io("find the current directory", Path::new("."), error))
}

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;

    /// Set for the child process, which may change its current directory.
    const SCRATCH: &str = "ODGM_TEST_WITHOUT_CURRENT_DIR";

    #[test]
    fn fjall_panics_without_a_current_directory() {
        let Some(scratch) = std::env::var_os(SCRATCH) else {
            let dir = tempfile::tempdir().unwrap();
            let mut child = std::process::Command::new(std::env::current_exe().unwrap());
            let output =
                child.arg("fjall_panics_without_a_current_directory").env(SCRATCH, dir.path()).output();
            let report = String::from_utf8(output.unwrap().stdout).unwrap();
            assert!(report.contains("ok. 1 passed"), "{report}");
            return;
        };
        let (removed, database) = (Path::new(&scratch).join("removed"), Path::new(&scratch).join("db"));
        std::fs::create_dir(&removed).unwrap();
        std::env::set_current_dir(&removed).unwrap();
        std::fs::remove_dir(&removed).unwrap();
        assert!(check_current_dir().is_err());
        assert!(std::panic::catch_unwind(|| drop(fixture::builder(&database).open())).is_err());
    }
}
