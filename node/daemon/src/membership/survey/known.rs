//! Other clusters with the same root that this node has seen on the client network.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use odgm_shard_protocol::protocol::parameters::millis;
use odgm_storage::unpoisoned::Unpoisoned;
use tokio::sync::Notify;
use uuid::Uuid;

use super::lineage::Lineage;
use crate::clients::endpoint::ClientEndpoint;
use crate::directory::stores::Stores;
use crate::member::Member;
use crate::peers::messages::OtherCluster;

/// The handles of the survey.
#[derive(Debug)]
pub(crate) struct Survey {
    pub(crate) member: Arc<Member>,
    pub(crate) stores: Arc<Stores>,
    pub(crate) clients: Arc<ClientEndpoint>,
    pub(crate) known: OtherClusters,
}

/// Known other clusters, and the age of this cluster.
#[derive(Debug, Default)]
pub(crate) struct OtherClusters {
    /// All current announcements: cluster, node name and, in some cases, process epoch.
    pub(crate) present: Mutex<BTreeSet<(Uuid, String, Option<u64>)>>,
    /// The other clusters seen since startup, with their nodes and the time when they were last seen.
    met: Mutex<BTreeMap<Uuid, (BTreeSet<String>, Duration)>>,
    /// How long this cluster had been serving clients when this node started.
    pub(crate) inherited_ms: AtomicU64,
    /// The lineage of the data directory when this node started.
    pub(super) lineage: OnceLock<Lineage>,
    /// The epochs of the processes of a copy that must yield to this node.
    pub(crate) displaced: Mutex<BTreeSet<u64>>,
    /// The id of this cluster, once the first search has ended.
    pub(super) searched: OnceLock<Uuid>,
    pub(crate) changed: Notify,
}

impl OtherClusters {
    /// Returns the other clusters seen since startup.
    pub(crate) fn met(&self, now: Duration) -> Vec<OtherCluster> {
        let met = self.met.lock().unpoisoned();
        met.iter()
            .map(|(cluster, (nodes, at))| OtherCluster {
                cluster: *cluster,
                nodes: nodes.clone(),
                seen_ms_ago: millis(now.saturating_sub(*at)),
            })
            .collect()
    }

    /// Returns how long this cluster has been serving clients, in milliseconds.
    pub(crate) fn age(&self, now: Duration) -> u64 {
        self.inherited_ms.load(Ordering::Relaxed) + millis(now)
    }

    /// Records a node of another cluster, or of a copy of this cluster.
    pub(crate) fn note(&self, cluster: Uuid, node: &str, now: Duration) {
        let mut met = self.met.lock().unpoisoned();
        let (nodes, at) = met.entry(cluster).or_insert_with(|| {
            tracing::warn!(%cluster, node, "another cluster uses the same root on the client network");
            (BTreeSet::new(), now)
        });
        nodes.insert(node.to_owned());
        *at = now;
    }
}
