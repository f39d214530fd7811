//! The other clusters with the same root that this node has seen on the clients' network.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use tokio::sync::Notify;
use uuid::Uuid;

use crate::messages::OtherCluster;

/// What is known of other clusters, and how old the own one is.
#[derive(Debug, Default)]
pub(crate) struct OtherClusters {
    /// All nodes that are announced now, with their clusters.
    pub(crate) present: Mutex<BTreeSet<(Uuid, String)>>,
    /// The other clusters that were seen since the start: their nodes, and when they were last seen.
    met: Mutex<BTreeMap<Uuid, (BTreeSet<String>, Duration)>>,
    /// For how long the own cluster had answered clients when this node started.
    pub(crate) inherited_ms: AtomicU64,
    pub(crate) changed: Notify,
}

impl OtherClusters {
    /// The other clusters that were seen since the start.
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

    /// All nodes that are announced now, with their clusters.
    pub(crate) fn present(&self) -> BTreeSet<(Uuid, String)> {
        self.present.lock().unpoisoned().clone()
    }

    /// For how many milliseconds the own cluster has answered clients.
    pub(crate) fn age(&self, now: Duration) -> u64 {
        self.inherited_ms.load(Ordering::Relaxed) + millis(now)
    }

    /// Notes a node of another cluster.
    pub(crate) fn note(&self, cluster: Uuid, node: &str, now: Duration) {
        let mut met = self.met.lock().unpoisoned();
        let (nodes, at) = met.entry(cluster).or_insert_with(|| {
            tracing::warn!(%cluster, node, "another cluster has the same root on the network of the clients");
            (BTreeSet::new(), now)
        });
        nodes.insert(node.to_owned());
        *at = now;
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
