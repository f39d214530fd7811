//! The small files that mark the state of a replica in its directory (docs/internals/formats/storage.md).

use std::path::Path;

use crate::Result;
use crate::disk::{Disk, OpenMode};

/// The log may lack entries that the replica has acknowledged.
pub(crate) const INCOMPLETE: &str = "incomplete";
/// The replica has lost changes, whose revisions it will reuse.
pub(crate) const RENUMBERED: &str = "renumbered";
/// The log of the replica's group is the journal of its data.
pub(super) const JOURNALED: &str = "journaled";

/// Returns whether the data of the replica in this directory needs the batches in its log.
pub(crate) fn is_journaled(replica: &Path) -> bool {
    replica.join(JOURNALED).exists()
}

/// Creates a file. Durable on return.
pub(crate) fn write(disk: &dyn Disk, dir: &Path, name: &str, content: &[u8]) -> Result<()> {
    let file = disk.open(&dir.join(name), OpenMode::Create)?;
    if !content.is_empty() {
        file.write_at(content, 0)?;
    }
    file.sync_all()?;
    disk.sync_dir(dir)
}
