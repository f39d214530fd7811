//! The other clusters with the same root that this node has seen on the clients' network.

pub(crate) mod lineage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::Session;
use tokio::sync::Notify;
use uuid::Uuid;

use self::lineage::Lineage;
use crate::messages::OtherCluster;

/// What is known of other clusters, and how old the own one is.
#[derive(Debug, Default)]
pub(crate) struct OtherClusters {
    /// All announcements that exist now: cluster, name of the node, and in some of them the epoch of its process.
    pub(crate) present: Mutex<BTreeSet<(Uuid, String, Option<u64>)>>,
    /// The other clusters that were seen since the start: their nodes, and when they were last seen.
    met: Mutex<BTreeMap<Uuid, (BTreeSet<String>, Duration)>>,
    /// For how long the own cluster had answered clients when this node started.
    pub(crate) inherited_ms: AtomicU64,
    /// The lineage of the data directory when this node started.
    pub(crate) lineage: OnceLock<Lineage>,
    /// The epochs of the processes of a copy that have to give way to this node.
    pub(crate) displaced: Mutex<BTreeSet<u64>>,
    pub(crate) changed: Notify,
    dialer: OnceLock<Option<Arc<dyn Session>>>,
}

impl OtherClusters {
    /// With access control a node serves the clients of the nodes that it dials through a second session. Those nodes need
    /// not dial back, so they are looked for on that session too.
    pub(crate) fn set_dialer(&self, dialer: Option<Arc<dyn Session>>) {
        self.dialer.get_or_init(|| dialer);
    }

    /// The second session, if there is one.
    pub(crate) fn dialer(&self) -> Option<Arc<dyn Session>> {
        self.dialer.get().cloned().flatten()
    }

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

    /// For how many milliseconds the own cluster has answered clients.
    pub(crate) fn age(&self, now: Duration) -> u64 {
        self.inherited_ms.load(Ordering::Relaxed) + millis(now)
    }

    /// Notes a node of another cluster, or of a copy of this one.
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
