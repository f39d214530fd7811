//! Read-only inspection of a log that is not open.

use std::path::{Path, PathBuf};

use super::frame::FrameHeader;
use super::replay::{self, Recovered};
use super::segments::{self, open_segment};
use crate::disk::Disk;
use crate::log::GroupId;
use crate::{Error, Result};

/// The state that opening the log would find.
#[derive(Debug)]
pub(crate) struct Examined {
    /// Number of segments that hold frames.
    pub(crate) segments: u64,
    /// Size of the newest segment.
    pub(crate) segment_bytes: Option<u64>,
    /// Number of intact groups.
    pub(crate) groups: u64,
    /// Damaged groups.
    pub(crate) damaged: Vec<(GroupId, Error)>,
    /// Damage that affects no live data.
    pub(crate) blemishes: Vec<Error>,
    /// Start of a frame that was never acknowledged, if its header is readable.
    pub(crate) tail: Option<(PathBuf, u64)>,
}

/// Reads every frame of the log in a directory.
///
/// # Errors
/// The same errors as opening the log.
pub(crate) fn examine(disk: &dyn Disk, dir: &Path) -> Result<Examined> {
    let found = segments::find(disk, dir)?;
    let Recovered { groups, damaged, blemishes, used, end, .. } = replay::recover(disk, &found)?;
    let mut tail = None;
    let last = used.values().next_back();
    if let Some(last) = last {
        let mut bytes = Vec::new();
        open_segment(disk, &last.path, last.sequence, &mut bytes)?;
        tail = FrameHeader::decode(&bytes, last.nonce, end).map(|_| (last.path.clone(), end.offset));
    }
    Ok(Examined {
        segments: used.len() as u64,
        segment_bytes: last.map(|last| last.bytes),
        groups: groups.len() as u64,
        damaged: damaged.into_iter().collect(),
        blemishes,
        tail,
    })
}

/// Returns the files of the log in a directory, excluding the lock file.
pub(crate) fn files(disk: &dyn Disk, dir: &Path) -> Result<Vec<PathBuf>> {
    match segments::find(disk, dir) {
        Err(Error::NotFound { .. }) => Ok(Vec::new()),
        found => found.map(|found| found.segments.into_values().chain(found.spares).collect()),
    }
}
