//! The state that the tasks of a node's repartitions share.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use odgm_shard_protocol::object::CollectionName;
use odgm_transport::Session;
use tokio::sync::Semaphore;

use crate::member::Member;
use crate::reports::progress::Progress;

/// Number of old partitions of a node that send a part of their scan at the same time.
const SCANS: usize = 4;

/// The repartitions that this node takes part in.
#[derive(Debug)]
pub(crate) struct Repartitions {
    pub(super) member: Arc<Member>,
    /// The session on which the keys of former partitions are refused.
    pub(super) client: Arc<dyn Session>,
    pub(super) scans: Semaphore,
    /// The progress of each collection, on the node that serves the system shard.
    pub(crate) progress: Mutex<BTreeMap<CollectionName, Progress>>,
}

impl Repartitions {
    pub(crate) fn new(member: Arc<Member>, client: Arc<dyn Session>) -> Self {
        Repartitions { member, client, scans: Semaphore::new(SCANS), progress: Mutex::default() }
    }
}
