//! Tracks which boot of the operating system last wrote a log. Writes that [`super::SyncPolicy::None`] leaves
//! unsynced may be lost if the machine reboots without a clean close.
//!
//! The caller opens the log and calls [`kept`]. If writes may have been lost, it records that durably and
//! only then calls [`note`], so that the check is repeated after a crash in between.

use std::path::Path;

use xxhash_rust::xxh3::xxh3_64;

use crate::Result;
use crate::disk::{Disk, OpenMode, replace_file};
use crate::error::if_found;

const NAME: &str = "boot";
const NEXT: &str = "boot.next";
const MAGIC: [u8; 8] = *b"odgmboot";
/// Upper bound on the size of a boot record.
const LONGEST: usize = 512;

fn encode(boot: &str) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend_from_slice(&xxh3_64(boot.as_bytes()).to_le_bytes());
    bytes.extend_from_slice(boot.as_bytes());
    bytes
}

/// Returns whether the log in `dir` still holds everything that was handed to the operating system. That is
/// the case if it was closed cleanly or is new (`closed_cleanly`, as reported by the log), or if the current
/// `boot` is the one last recorded. A missing or damaged record counts as a different boot.
///
/// # Errors
/// Fails if the boot record cannot be read.
pub fn kept(disk: &dyn Disk, dir: &Path, boot: &str, closed_cleanly: Option<bool>) -> Result<bool> {
    if closed_cleanly != Some(false) {
        return Ok(true);
    }
    Ok(noted(disk, dir)?.as_deref() == Some(boot))
}

/// Returns the last recorded boot, or `None` if the record is missing or damaged.
///
/// # Errors
/// Fails if the boot record cannot be read.
pub fn noted(disk: &dyn Disk, dir: &Path) -> Result<Option<String>> {
    let Some(file) = if_found(disk.open(&dir.join(NAME), OpenMode::Read))? else { return Ok(None) };
    let mut found = vec![0; LONGEST];
    let read = file.read_at(&mut found, 0)?;
    found.truncate(read);
    let text = found.get(MAGIC.len() + 8..).and_then(|text| std::str::from_utf8(text).ok());
    Ok(text.filter(|text| encode(text) == found).map(str::to_owned))
}

/// Durably records the current boot.
///
/// # Errors
/// Fails if the record cannot be written; the previous record then remains in effect.
pub fn note(disk: &dyn Disk, dir: &Path, boot: &str) -> Result<()> {
    replace_file(disk, dir, NEXT, NAME, &encode(boot))
}
