//! What the administration of the cluster reads and changes.

use std::sync::Arc;

use crate::clients::endpoint::ClientEndpoint;
use crate::clients::request::AdminRequest;
use crate::consistency::state::Consistency;
use crate::directory::stores::Stores;
use crate::fleet::Fleet;
use crate::member::Member;
use crate::member::system::SystemShard;
use crate::membership::survey::known::Survey;
use crate::repartition::state::Repartitions;

/// The handles of `@admin`.
#[derive(Debug)]
pub(crate) struct Admin {
    pub(crate) member: Arc<Member>,
    pub(crate) clients: Arc<ClientEndpoint>,
    pub(crate) consistency: Arc<Consistency>,
    pub(crate) fleet: Arc<Fleet>,
    pub(crate) repartitions: Arc<Repartitions>,
    pub(crate) survey: Arc<Survey>,
    pub(crate) stores: Arc<Stores>,
}

/// A request to the node that serves the system shard, with the handles for answering it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AdminCall<'a> {
    pub(crate) admin: &'a Admin,
    pub(crate) system: &'a SystemShard,
    pub(crate) request: &'a AdminRequest,
}
