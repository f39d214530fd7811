//! The data directory of a node.
//!
//! | name | contents |
//! |---|---|
//! | `lock` | excludes other processes |
//! | `storage` | which backends wrote this directory |
//! | `ballast`, `ballast-inodes/` | no data: bytes and inodes reserved for starting on a full disk |
//! | `probe/` | temporary files that detect a disk quota |
//! | `log/` | the log of all groups |
//! | `shards/{group}-{replica}/` | `data/`, `snapshots/` and `checkpoints/` of one replica |

pub(crate) const LOCK: &str = "lock";
pub(crate) const LOG: &str = "log";
pub(crate) const SHARDS: &str = "shards";
pub(crate) const BALLAST: &str = "ballast";
pub(super) const INODE_BALLAST: &str = "ballast-inodes";
pub(super) const PROBE: &str = "probe";
pub(super) const CHECKPOINTS: &str = "checkpoints";
/// The temporary store of a replica that does not fit into memory.
pub(super) const SPILLED: &str = "spilled";
