//! Tracks whether this node's client session reaches the other nodes. Nodes discover each other over the
//! cluster session, and each also announces itself on the client session. Peers do not relay messages there,
//! so if this node cannot see another node, its clients get no replies for the shards that the other node
//! serves.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::{Declaration, LivenessHandler};
use odgm_transport::{KeyExpr, Session};

/// The visibility of the other nodes on the client session.
#[derive(Debug)]
pub(crate) struct ClientReach {
    /// The names of the nodes announced on the client session.
    seen: Arc<Mutex<BTreeSet<String>>>,
    _watch: Box<dyn Declaration>,
}

impl ClientReach {
    pub(crate) fn open(client: &Arc<dyn Session>, root: &str) -> anyhow::Result<Self> {
        let seen = Arc::<Mutex<BTreeSet<String>>>::default();
        let watching = seen.clone();
        let handler: LivenessHandler = Arc::new(move |key, alive| {
            let Some(name) = key.as_str().rsplit('/').next() else { return };
            let mut seen = watching.lock().unpoisoned();
            if alive {
                seen.insert(name.to_owned());
            } else {
                seen.remove(name);
            }
        });
        let nodes =
            KeyExpr::try_from(format!("{root}/@live/node/*")).map_err(|error| anyhow::anyhow!(error))?;
        let watch = client.watch(&nodes, handler)?;
        Ok(ClientReach { seen, _watch: watch })
    }

    /// Returns the names of the nodes that are visible on the client session.
    pub(crate) fn visible(&self) -> BTreeSet<String> {
        self.seen.lock().unpoisoned().clone()
    }
}
