//! The tasks that watch the health and the free space of this node's storage.

pub(crate) mod local;
pub(crate) mod reclaim;
pub(crate) mod salvage;
pub(crate) mod space;
pub(crate) mod storage_health;
