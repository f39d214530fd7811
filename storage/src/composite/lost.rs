//! The marker of a replica that the repair of a version before 0.4 has abandoned. Its vote and the entries that it
//! acknowledged are lost, so it must not open as if it were new.

use std::path::{Path, PathBuf};

use crate::disk::{Disk, OpenMode};
use crate::{Error, Result};

const FILE: &str = "lost";

/// Returns the path of the marker in a replica's directory.
pub(crate) fn path(replica: &Path) -> PathBuf {
    replica.join(FILE)
}

/// Fails if the replica was abandoned.
///
/// # Errors
/// [`Error::Refused`], with advice.
pub(crate) fn refuse(disk: &dyn Disk, replica: &Path) -> Result<()> {
    match disk.open(&path(replica), OpenMode::Read) {
        Err(Error::NotFound { .. }) => Ok(()),
        Err(error) => Err(error),
        Ok(_) => Err(Error::Refused {
            what: "replica",
            reason: format!(
                "{} was abandoned by `odgm doctor --repair`: the node rebuilds it once a majority of its shard is healthy",
                replica.display()
            ),
        }),
    }
}
