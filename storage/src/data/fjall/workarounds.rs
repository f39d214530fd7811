//! Everything that relies on undocumented behavior of fjall: its hidden API, its file formats and its defects.
//! The log on fjall uses this module too.
//!
//! Each module names its cause in the source of fjall 3.1.14 or lsm-tree 3.1.14, and has a test that fails if
//! that behavior changes. The version of fjall is pinned. After an upgrade, a failing test means that its
//! workaround must be adapted, or is no longer needed.

pub(super) mod cache;
pub(crate) mod current_dir;
pub(super) mod empty;
#[cfg(test)]
mod fixture;
pub(crate) mod journal;
pub(super) mod layout;
pub(super) mod links;
pub(super) mod merges;
pub(crate) mod mirror;
mod old_versions;
pub(crate) mod rotation;
pub(super) mod samples;
pub(super) mod shared_workers;
pub(super) mod table_files;
mod table_writer;
pub(super) mod tables;
pub(super) mod trees;
pub(crate) mod version_files;
pub(super) mod versions;
