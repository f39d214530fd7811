//! The marker of an abandoned replica. Its vote and the entries that it acknowledged are lost, so it must not
//! open as if it were new.

use std::path::{Path, PathBuf};

use crate::disk::{Disk, OpenMode, RealDisk};
use crate::{Error, Result};

const FILE: &str = "lost";

/// Returns the path of the marker in a replica's directory.
pub(crate) fn path(replica: &Path) -> PathBuf {
    replica.join(FILE)
}

/// Writes the marker durably.
pub(crate) fn mark(replica: &Path, why: &str) -> Result<()> {
    let file = RealDisk.open(&path(replica), OpenMode::Create)?;
    let text = format!("odgm-lost 1\n{why}\n");
    file.set_len(0)?;
    file.write_at(text.as_bytes(), 0)?;
    file.sync_all()?;
    RealDisk.sync_dir(replica)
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
