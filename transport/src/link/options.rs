//! The options of the links.

use super::PeerId;
use crate::secrets::Secrets;
use crate::{Error, Result, keyexpr};

/// Options for opening the links of one node.
#[derive(Clone)]
pub struct LinkOptions {
    /// The name of the cluster: one chunk of a key expression.
    pub cluster: String,
    /// This node.
    pub me: PeerId,
    /// The name of this node, shown to its peers: one chunk of a key expression.
    pub name: String,
    /// A number that distinguishes this start of the node from all others.
    pub epoch: u64,
    /// The cluster secrets. If any are set, frames without a valid MAC from one of them are rejected.
    pub secrets: Secrets,
    /// Maximum queued bytes per peer and class. One message always fits in an empty queue, and small messages
    /// may use twice this limit.
    pub queue_bytes: usize,
    /// Maximum bytes of queued messages per frame, reduced on a slow link. A larger message is sent in parts.
    pub frame_bytes: usize,
    /// Maximum message size.
    pub max_message_bytes: usize,
    /// Maximum number of requests in flight.
    pub max_pending: usize,
}

impl LinkOptions {
    /// Returns the defaults: 64 MiB queues, 256 KiB frames, messages up to 48 MiB, 65,536 requests, no
    /// secrets.
    pub fn new(cluster: impl Into<String>, me: PeerId, name: impl Into<String>, epoch: u64) -> Self {
        LinkOptions {
            cluster: cluster.into(),
            me,
            name: name.into(),
            epoch,
            secrets: Secrets::default(),
            queue_bytes: 64 << 20,
            frame_bytes: 256 << 10,
            max_message_bytes: 48 << 20,
            max_pending: 65_536,
        }
    }

    /// Rejects names that are not a single key expression chunk, and sizes of zero.
    pub fn validate(&self) -> Result<()> {
        for (what, chunk) in [("cluster", &self.cluster), ("name", &self.name)] {
            let one = !chunk.contains('/') && !chunk.contains('*') && !chunk.starts_with('@');
            if !one || keyexpr::new(chunk.as_str()).is_err() {
                let reason = format!("the {what} of a link must be a single chunk without wildcards");
                return Err(Error::InvalidKey { key: chunk.clone(), reason });
            }
        }
        for (what, size) in [
            ("queue_bytes", self.queue_bytes),
            ("frame_bytes", self.frame_bytes),
            ("max_message_bytes", self.max_message_bytes),
            ("max_pending", self.max_pending),
        ] {
            if size == 0 {
                return Err(Error::Configuration(format!("link option {what} must not be 0")));
            }
        }
        Ok(())
    }
}

impl std::fmt::Debug for LinkOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LinkOptions")
            .field("cluster", &self.cluster)
            .field("me", &self.me)
            .field("name", &self.name)
            .field("secrets", &self.secrets)
            .finish_non_exhaustive()
    }
}
