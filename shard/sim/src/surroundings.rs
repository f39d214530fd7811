//! State shared by all nodes of a run.

use std::sync::Arc;

use odgm_shard_protocol::object::CollectionName;
use odgm_transport::sim::SimNetwork;

use super::oracle::Oracle;
use super::plan::Plan;

/// The plan, the networks and the oracle.
#[derive(Clone)]
pub(crate) struct Surroundings {
    pub(crate) plan: Arc<Plan>,
    pub(crate) oracle: Arc<Oracle>,
    /// The network between nodes.
    pub(crate) network: Arc<SimNetwork>,
    /// The network between clients and nodes.
    pub(crate) front: Arc<SimNetwork>,
    pub(crate) collection: CollectionName,
}

/// Returns the name of a node on both networks.
pub(crate) fn name(node: u64) -> String {
    format!("n{node}")
}
