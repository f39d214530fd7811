//! This node's storage, and the tasks that watch its health and free space.

pub(crate) mod attempt;
pub(crate) mod local;
pub(crate) mod losses;
pub(crate) mod reclaim;
pub(crate) mod salvage;
pub(crate) mod space;
pub(crate) mod state;
pub(crate) mod storage_health;
pub(crate) mod stores;
