//! Backup files: their format (docs/internals/formats/backup.md), and where they are kept. Nothing here knows a
//! cluster.

mod catalog;
mod contents;
mod destination;
mod encryption;
mod frame;
pub(crate) mod fuzz;
mod label;
mod location;
mod read;
mod retention;
#[cfg(feature = "s3")]
mod s3;
mod spool;
mod write;

pub(crate) use self::catalog::Catalog;
pub(crate) use self::contents::{Header, Memory, Section, Settings, Source, Tally, now_unix_ms};
pub(crate) use self::destination::Destination;
pub(crate) use self::encryption::{Identities, Recipient};
pub(crate) use self::location::Location;
pub(crate) use self::read::{Backup, verify};
pub(crate) use self::spool::blocking;
pub(crate) use self::write::{BackupWriter, NewBackup, SectionWriter};
