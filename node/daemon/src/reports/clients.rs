//! The clients that are connected to a node.

use odgm_transport::options::Mode;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeClients {
    pub(crate) node: String,
    /// The zenoh id of the client port, if it is configured. Other nodes cannot tell such an id from that of a client.
    pub(crate) configured_id: Option<String>,
    pub(crate) connected: usize,
    /// Some of them, newest first.
    pub(crate) listed: Vec<Client>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Client {
    pub(crate) id: String,
    pub(crate) mode: Mode,
    pub(crate) address: Option<String>,
    pub(crate) user: Option<String>,
    /// The common name of its certificate.
    pub(crate) certificate: Option<String>,
    pub(crate) connected_ms: u64,
}

/// Sorts the reports, and removes the nodes that others have taken for clients.
pub(crate) fn combine(mut reports: Vec<NodeClients>) -> Vec<NodeClients> {
    let nodes: Vec<_> = reports.iter_mut().filter_map(|report| report.configured_id.take()).collect();
    for report in &mut reports {
        let removed = report.listed.extract_if(.., |client| nodes.contains(&client.id)).count();
        report.connected = report.connected.saturating_sub(removed);
    }
    reports.sort_by(|a, b| a.node.cmp(&b.node));
    reports
}
