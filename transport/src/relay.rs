//! The relay: this crate, not zenoh, holds the encrypted connections of a session, and passes their bytes to zenoh over a
//! private Unix socket. The wire format is zenoh's, so stock `tls/` and `quic/` clients connect unchanged.
//!
//! zenoh's own links have three faults: a TLS stream is read and written by two threads at once (zenoh issue 2557), the
//! QUIC listener completes one handshake at a time (issue 2719), and with one QUIC stream for each priority a message can
//! overtake the declaration of its key. The relay also sees the address and the login of a client, and keeps its ports
//! while the session behind them is replaced. zenoh requires a login from all clients or from none, so the relay logs in
//! for those that are [admitted](Admission) without one. At the client port, it also [protects](Gateway::protecting) the
//! session from slow clients and from faults in the routing of declarations.
//!
//! ```text
//! client ── tls/, quic/, tcp/ ──> Gateway ── Unix socket ──> zenoh
//! router <─ tls/, quic/, tcp/ ─── Gateway ── Unix socket ──> zenoh
//! zenoh  ── Unix socket ──> Tunnel ── tls/, quic/, tcp/ ──> node, router
//! ```

mod account;
mod backend;
mod certificate;
mod connect;
mod copy;
mod datagrams;
mod failures;
mod gateway;
mod handshake;
mod local;
mod node_trust;
mod origins;
mod pending;
pub(crate) mod protection;
mod refusal;
mod route;
mod settings;
mod socket;
mod splice;
mod stream;
mod tls;
mod tunnel;

use std::sync::OnceLock;

use tokio::runtime::{Builder, Runtime};

pub(crate) use self::backend::Backend;
pub use self::backend::{Admission, Aliases};
pub use self::certificate::ServerTls;
pub(crate) use self::certificate::client_name;
pub use self::failures::{FailureCounts, Failures};
pub use self::gateway::{EndpointGuard, Gateway, Remote};
pub(crate) use self::local::{LocalSocket, SocketDirectory};
pub(crate) use self::origins::Origins;
pub use self::protection::ProtectionStats;
pub(crate) use self::route::{Route, single_stream};
pub(crate) use self::tunnel::Tunnels;
use crate::{Error, Result};

/// Maximum number of threads that encrypt and copy.
const MAX_THREADS: usize = 4;

/// Returns whether this process can create the local sockets of a relay.
pub fn is_available() -> bool {
    static IS_AVAILABLE: OnceLock<bool> = OnceLock::new();
    let bind = |directory: SocketDirectory| std::os::unix::net::UnixListener::bind(directory.path());
    *IS_AVAILABLE.get_or_init(|| SocketDirectory::create().and_then(bind).is_ok())
}

/// Returns the runtime shared by all relays of this process. It runs nothing else, so a blocked handler
/// cannot delay heartbeats.
pub(crate) fn runtime() -> Result<&'static Runtime> {
    static RUNTIME: OnceLock<std::io::Result<Runtime>> = OnceLock::new();
    let start = || {
        let threads = std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2));
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(threads.min(MAX_THREADS)).thread_name("relay").enable_all().build()
    };
    let started = RUNTIME.get_or_init(start).as_ref();
    started.map_err(|error| Error::Session(format!("failed to start the relay threads: {error}")))
}

/// Waits for a task of the relay from synchronous code, on any thread, for at most `limit`.
fn wait_for(task: impl Future<Output = ()> + Send + 'static, limit: std::time::Duration) {
    let Ok(runtime) = runtime() else { return };
    let (done, finished) = std::sync::mpsc::channel::<()>();
    runtime.spawn(async move {
        let _done = done;
        let _ = tokio::time::timeout(limit, task).await;
    });
    let _ = finished.recv_timeout(limit);
}
