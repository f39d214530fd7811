//! This node's disk, and the writers that its monitors restrict.

use std::collections::BTreeSet;
use std::sync::Arc;

use odgm_shard_protocol::object::GroupId;
use odgm_shard_server::replication::mst::MstRouter;
use odgm_shard_server::replication::raft::RaftRouter;
use odgm_shard_server::replication::{Role, ShardState};
use odgm_shard_server::runtime::CoreRuntime;
use odgm_shard_server::shard::Budget;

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
}

impl LocalDisk {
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
