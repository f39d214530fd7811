//! Backup files: their format (docs/formats/backup.md), and where they are kept. Nothing here knows a
//! cluster.

mod contents;
mod frame;
pub(crate) mod fuzz;
mod location;
mod read;
#[cfg(feature = "s3")]
mod s3;
mod write;

pub(crate) use self::contents::{Header, Section, Tally};
pub(crate) use self::location::{Destination, Location};
pub(crate) use self::read::{Backup, verify};
pub(crate) use self::write::{BackupWriter, SectionWriter};
