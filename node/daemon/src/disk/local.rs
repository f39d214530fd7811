//! This node's disk, and the writers that its monitors restrict.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use odgm_shard_protocol::object::GroupId;
use odgm_shard_server::replication::mst::MstRouter;
use odgm_shard_server::replication::raft::RaftRouter;
use odgm_shard_server::replication::{Reclaim, Role, ShardState};
use odgm_shard_server::runtime::CoreRuntime;
use odgm_shard_server::shard::Budget;
use odgm_storage::unpoisoned::Unpoisoned;

use crate::directory::stores::Stores;
use crate::member::Member;

/// The handles of the tasks that watch the disk.
#[derive(Debug)]
pub(crate) struct LocalDisk {
    pub(crate) member: Arc<Member>,
    pub(crate) stores: Arc<Stores>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) raft_router: Arc<RaftRouter<CoreRuntime>>,
    pub(crate) mst_router: Arc<MstRouter>,
    /// The highest reclaim level requested by the disk policy since the last reclaim round.
    pub(crate) reclaim: Mutex<Reclaim>,
    /// Set when a remote replica has enough space for a snapshot only without the history.
    pub(crate) trim_wanted: AtomicBool,
}

impl LocalDisk {
    /// Requests that space be reclaimed on this node's disk.
    pub(crate) fn want_reclaim(&self, reclaim: Reclaim) {
        let mut wanted = self.reclaim.lock().unpoisoned();
        *wanted = reclaim.max(*wanted);
    }

    /// Returns the reclaim level requested since the last call.
    pub(crate) fn take_reclaim(&self) -> Reclaim {
        std::mem::take(&mut *self.reclaim.lock().unpoisoned())
    }

    /// Returns the groups whose local replica lags for lack of disk space. A replica that dropped an entry
    /// may have been elected leader since.
    pub(crate) fn groups_out_of_space(&self) -> BTreeSet<GroupId> {
        let mut groups = self.raft_router.room().behind();
        groups.retain(|group| {
            self.member.raft(*group).is_some_and(|raft| raft.status().borrow().role != Role::Serving)
        });
        groups
    }
}
