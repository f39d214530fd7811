//! What a running node watches, in tasks that end with it: its disk, its storage, whether it is ready, whether another
//! cluster has the same root, and whether it is still a member.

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
