//! The endpoints of the gateway that change while the node runs.

use std::collections::{BTreeMap, BTreeSet};

use odgm_transport::relay::{EndpointGuard, Gateway, Remote};

use crate::config::AccessSection;

#[derive(Debug, Default)]
pub(super) struct Endpoints {
    listeners: BTreeMap<String, EndpointGuard>,
    dialed: BTreeMap<(Remote, String), EndpointGuard>,
}

impl Endpoints {
    /// Opens and closes listeners and connections to routers until they match `access`. Returns the listeners that
    /// failed, which the next call tries again.
    pub(super) async fn apply(&mut self, gateway: &Gateway, access: &AccessSection) -> Vec<String> {
        self.dial(gateway, Remote::Router, access.routers.keys().cloned().collect());
        self.listeners.retain(|endpoint, _| access.listeners.contains_key(endpoint));
        let mut problems = Vec::new();
        for endpoint in access.listeners.keys() {
            if self.listeners.contains_key(endpoint) {
                continue;
            }
            match gateway.listen(endpoint).await {
                Ok(guard) => drop(self.listeners.insert(endpoint.clone(), guard)),
                Err(error) => problems.push(format!("access.listeners: {error}")),
            }
        }
        problems
    }

    /// Sets the dialed endpoints of one kind.
    pub(super) fn dial(&mut self, gateway: &Gateway, remote: Remote, mut wanted: BTreeSet<String>) {
        self.dialed.retain(|(kind, endpoint), _| *kind != remote || wanted.remove(endpoint));
        for endpoint in wanted {
            match gateway.dial(&endpoint, remote) {
                Ok(guard) => drop(self.dialed.insert((remote, endpoint), guard)),
                Err(error) => tracing::warn!(%error, "failed to dial a peer"),
            }
        }
    }
}
