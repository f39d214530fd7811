//! Monitoring tasks that run for the lifetime of a node. They watch its disk, storage, readiness and
//! membership, and detect other clusters with the same root.

pub(crate) mod disk_probe;
pub(crate) mod disk_space;
pub(crate) mod full_followers;
pub(crate) mod other_clusters;
pub(crate) mod outages;
pub(crate) mod readiness;
pub(crate) mod reclaim;
mod removal;
pub(crate) mod storage_health;
pub(crate) mod watchdog;
