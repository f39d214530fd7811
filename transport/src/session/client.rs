//! The description of a session that is connected to a node.

use std::time::Duration;

use crate::options::Mode;
use crate::timer::BoxFuture;

/// A directly connected session that does not belong to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConnectedClient {
    /// Its zenoh id, in hexadecimal.
    pub id: String,
    /// Its role in the network.
    pub mode: Mode,
    /// Its end of the connection, such as `tls/10.0.0.7:50312`. A Unix socket has none.
    pub address: Option<String>,
    /// The name under which it is logged in. It may end with a secret [suffix](crate::relay::Aliases).
    pub login: Option<String>,
    /// The common name of its certificate.
    pub certificate: Option<String>,
    /// The time since it connected.
    pub age: Duration,
}

/// A round trip to a peer or router.
#[non_exhaustive]
pub struct Probe {
    /// Its address, or else its zenoh id.
    pub peer: String,
    /// Completes when it has processed the earlier declarations of this session, and what it had sent by then has arrived.
    /// Never completes for a connection that bypasses the relay.
    pub answered: BoxFuture<'static, ()>,
}

impl std::fmt::Debug for Probe {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Probe").field("peer", &self.peer).finish_non_exhaustive()
    }
}
