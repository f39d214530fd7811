//! A handle for observing a node.

use std::sync::Arc;

use crate::context::NodeContext;
use crate::health::checks::{self, Check};
use crate::health::snapshot::NodeSnapshot;
use crate::health::status;
use crate::reports::readiness::Readiness;

/// Exposes the state of a node, for example to its HTTP port.
#[derive(Debug, Clone)]
pub struct Probe {
    pub(super) context: Arc<NodeContext>,
}

impl Probe {
    /// Returns the readiness checks and their failures; see [`Node::readiness`](super::Node::readiness).
    pub fn checks(&self) -> Vec<Check> {
        checks::checks(&NodeSnapshot::take(&self.context))
    }

    /// See [`Node::status`](super::Node::status).
    pub fn status(&self) -> serde_json::Value {
        status::status(&self.context)
    }

    /// Completes when the node is ready and every shard with a replica on it is being served.
    pub(super) async fn ready(self) {
        let mut ticks = self.context.host.readiness.subscribe();
        loop {
            let readiness = *ticks.borrow_and_update();
            // The last tick may be a second old, so a new snapshot confirms it.
            let node = (readiness == Readiness::Ready).then(|| NodeSnapshot::take(&self.context));
            if node.is_some_and(|node| node.is_served() && checks::reasons(&node).is_empty()) {
                return;
            }
            ticks.changed().await.expect("the context owns the sender");
        }
    }
}
