//! The data directory of a node.
//!
//! | name | what |
//! |---|---|
//! | `lock` | one process at a time |
//! | `storage` | which backends wrote this directory |
//! | `ballast`, `ballast-inodes/` | nothing: bytes and inodes for a start on a full disk |
//! | `probe/` | temporary files that detect a disk quota |
//! | `log/` | the log of all groups |
//! | `shards/{group}-{replica}/` | `data/`, `snapshots/` and `checkpoints/` of one replica |

pub(crate) const LOCK: &str = "lock";
pub(crate) const LOG: &str = "log";
pub(crate) const SHARDS: &str = "shards";
pub(super) const BALLAST: &str = "ballast";
pub(super) const INODE_BALLAST: &str = "ballast-inodes";
pub(super) const PROBE: &str = "probe";
pub(super) const CHECKPOINTS: &str = "checkpoints";
