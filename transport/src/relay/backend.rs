//! The session behind a gateway, and the identities that the gateway gives to its connections.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use tokio::net::UnixStream;
use zenoh_protocol::core::ZenohIdProto;

use super::local::LocalSocket;
use super::origins::Origins;
use crate::timer::BoxFuture;

/// Maps a name to a suffix that is appended to a login name. zenoh sees neither certificates nor ports, so its rules
/// identify a client by the extended name. Clients must not be able to guess a suffix.
pub type Aliases = HashMap<String, String>;

/// The connections that need no login. The gateway logs them in as
/// [`CERTIFICATE_USER`](crate::login::CERTIFICATE_USER) with their suffix.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Admission {
    /// By the common name of a client certificate. If the client has a login, that gets the suffix instead.
    pub certificates: Aliases,
    /// By the same name, for a client without a user of its own. Takes precedence over `certificates`.
    pub holders: Aliases,
    /// By the endpoint given to [`Gateway::listen`](super::Gateway::listen).
    pub listeners: Aliases,
    /// By the endpoint given to [`Gateway::dial`](super::Gateway::dial).
    pub routers: Aliases,
}

pub(crate) type IdTest = Box<dyn Fn(ZenohIdProto) -> bool + Send + Sync>;

/// The session to which connections are passed.
pub(crate) struct Backend {
    pub(crate) socket: Arc<LocalSocket>,
    pub(crate) admission: Admission,
    pub(crate) origins: Arc<Origins>,
    /// The lease that the session announces.
    pub(crate) lease: Duration,
    /// Whether the session has a connection with this id.
    pub(crate) is_connected: IdTest,
    /// Whether the session can accept and keep a connection with this id. Waits while the last one is closing.
    pub(crate) has_room: Box<dyn Fn(ZenohIdProto) -> BoxFuture<'static, bool> + Send + Sync>,
    /// Makes `has_room` count a connection that the session has accepted. Call it before the other side learns of that.
    pub(crate) note_accepted: Box<dyn Fn(ZenohIdProto) + Send + Sync>,
    /// Whether the session's last connection with this id is closing, or has closed a moment ago.
    pub(crate) has_just_lost: IdTest,
    /// Whether this id belongs to a running node of the cluster.
    pub(crate) is_node: IdTest,
}

impl Backend {
    pub(super) async fn connect(&self) -> io::Result<UnixStream> {
        UnixStream::connect(self.socket.path()).await
    }
}

impl fmt::Debug for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backend").field("socket", &self.socket).finish_non_exhaustive()
    }
}
