//! What this node needs to start, repair and delete replicas.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::quantity::Size;
use odgm_shard_server::cluster::CollectionRecord;
use odgm_shard_server::replication::ShardFactory;
use odgm_shard_server::replication::volume::VolumeGuard;
use odgm_shard_server::runtime::CoreRuntime;
use odgm_shard_server::shard::{Budget, CaptureRouter, Limits, Quota};
use odgm_shard_server::supervision::Supervisor;
use odgm_transport::Session;
use tokio::sync::watch;

use crate::config::Storage;
use crate::consistency::state::Consistency;
use crate::directory::enrolment::Enrolment;
use crate::directory::stores::Stores;
use crate::member::Member;
use crate::reports::readiness::Readiness;

/// The memory that an object uses in addition to its key and value.
const OBJECT_OVERHEAD_BYTES: u64 = 512;

/// The host of this node's replicas.
#[derive(Debug)]
pub(crate) struct ShardHost {
    pub(crate) member: Arc<Member>,
    pub(crate) stores: Arc<Stores>,
    pub(crate) factory: ShardFactory<CoreRuntime>,
    pub(crate) volume: Arc<VolumeGuard>,
    pub(crate) supervisor: Arc<Supervisor<CoreRuntime>>,
    pub(crate) enrolment: Arc<Enrolment>,
    /// The session that clients connect to.
    pub(crate) client: Arc<dyn Session>,
    pub(crate) captures: CaptureRouter,
    pub(crate) budget: Arc<Budget>,
    pub(crate) consistency: Arc<Consistency>,
    /// Written by the tick in every round. The tick runs more often while there is a receiver.
    pub(crate) readiness: watch::Sender<Readiness>,
    /// Locked while an incarnation is being renewed for a renumbered replica.
    pub(crate) renewals: tokio::sync::Mutex<Renewals>,
}

/// The incarnations that this process has requested for its renumbered replicas.
#[derive(Debug, Default)]
pub(crate) struct Renewals {
    /// Each serves for all partitions of its collection.
    pub(super) created: BTreeSet<String>,
    /// The uptime until which no replica waits for the system shard.
    pub(super) paused_until: Duration,
}

impl ShardHost {
    /// Returns the request limits of a collection, capped by the limits of this node.
    pub(crate) fn limits_of(&self, collection: &CollectionRecord) -> Limits {
        let spec = &collection.spec.limits;
        let mut limits = self.member.config.shard_limits();
        if collection.is_restoring() {
            // A backup may hold more than the limits allow, because lowering a limit keeps the existing values.
            limits.quota = Quota { writes_per_second: spec.writes_per_second, ..Quota::default() };
            limits.value_bytes = Limits::default().value_bytes;
            return limits;
        }
        limits.value_bytes =
            spec.value_bytes.map_or(limits.value_bytes, |size| size.bytes().min(limits.value_bytes));
        let memory = (collection.storage == Storage::Memory)
            .then(|| self.member.config.storage.data.max_bytes.bytes());
        limits.quota = Quota {
            objects: spec.objects.or_else(|| memory.map(|bytes| bytes / 2 / OBJECT_OVERHEAD_BYTES)),
            bytes: spec.bytes.map(Size::bytes).or_else(|| memory.map(|bytes| bytes / 2)),
            writes_per_second: spec.writes_per_second,
        };
        limits
    }
}
