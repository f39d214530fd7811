//! Removes the routes to a lost machine without waiting for its socket to close. Until they are removed, each query
//! that is also routed to that machine ends only by its timeout.
//!
//! Upstream cause: zenoh-link-tcp and zenoh-link-tls set `SO_LINGER` to 10 s, so closing a socket blocks while it has
//! unacknowledged bytes. `del_link` (zenoh-transport, unicast/universal/transport.rs) removes the routes only after that,
//! unless its caller holds the socket too. Either way, it blocks a worker of the receiving runtime.

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use zenoh::internal::runtime::ZRuntime;
use zenoh_transport::unicast::TransportUnicast;

/// The time in which zenoh closes a transport whose peer still acknowledges.
const CLOSE_TIME: Duration = Duration::from_millis(100);

/// Call this when a transport has lost its last link. `closed` is cancelled when its routes have been removed.
///
/// Only for a [supervised](super::succession::supervise) transport, because its tasks may still add a route.
pub(super) fn remove_routes_early(transport: TransportUnicast, peer: String, closed: CancellationToken) {
    // The lingering socket blocks a worker of the runtime, which may be the one that drives its timers.
    tokio::task::spawn_blocking(move || {
        std::thread::park_timeout(CLOSE_TIME);
        if let Ok(Some(handler)) = transport.get_callback()
            && !closed.is_cancelled()
        {
            tracing::info!(peer, "a connection is slow to close; removing its routes");
            handler.closed();
        }
    });
}

/// Spawns a task from a handler of a closing transport. tokio would put it in the LIFO slot of the current worker, from
/// which no other worker steals, and that worker is about to close the socket.
pub(super) fn spawn_on_own_thread(task: impl Future<Output = ()> + Send + 'static) {
    ZRuntime::Net.spawn_blocking(move || ZRuntime::Net.block_on(task));
}
