//! The options of a client.

use std::time::Duration;

use odgm_shard_protocol::protocol::Keys;

use super::error::{Result, invalid};

/// Options of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientOptions {
    /// The keys of the cluster. Default: those under `odgm`.
    pub keys: Keys,
    /// Timeout of an operation, including all retries. Default 10 s. A command gives up after at most three
    /// quarters of the nodes' `limits.rid_window` (60 s by default), because a retry after the window would
    /// run it again.
    pub deadline: Duration,
    /// Timeout of a single attempt. Default 3 s.
    pub attempt: Duration,
}

impl Default for ClientOptions {
    fn default() -> Self {
        ClientOptions {
            keys: Keys::new("odgm").expect("a single concrete chunk is a valid root"),
            deadline: Duration::from_secs(10),
            attempt: Duration::from_secs(3),
        }
    }
}

impl ClientOptions {
    /// Returns the default options with a different root.
    ///
    /// # Errors
    /// Fails if the root is not a valid key.
    pub fn under(root: &str) -> Result<Self> {
        Ok(ClientOptions { keys: Keys::new(root).map_err(invalid)?, ..ClientOptions::default() })
    }
}
