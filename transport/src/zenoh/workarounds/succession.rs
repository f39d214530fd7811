//! Keeps a closed transport from damaging its successor, the next transport with the same peer.
//!
//! zenoh 1.10.2 reports a transport as closed while its tasks may still run. This has two effects. Both leave a route
//! that nobody answers, so that every query on it ends only by its timeout, until the process exits.
//!
//! - A transport can be deleted more than once, for example when a link joins it after it has lost its last one. Each
//!   deletion unregisters whatever transport is registered for the peer, so a late one unregisters the successor. The
//!   successor keeps its links and routes, but nothing can be sent over it and nothing can close it.
//! - A declaration that is received while the routes of a transport are removed adds a route again.
//!
//! So a transport carries nothing until zenoh has released all its predecessors, and only if it is still registered then
//! ([`Succession::begin`]). Before a transport is released, its routes are removed a second time ([`supervise`]).
//!
//! Upstream cause: `delete` (zenoh-transport, unicast/universal/transport.rs) does not check whether it has already run,
//! and `del_transport_unicast` (unicast/manager.rs) removes a transport by the peer's id alone. zenoh's dispatcher accepts
//! declarations for a face after `send_close` (net/routing/dispatcher/face.rs).

#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;
use zenoh::internal::runtime::{DynamicRuntime, Runtime, ZRuntime};
use zenoh_protocol::core::ZenohIdProto;
use zenoh_transport::TransportPeer;
use zenoh_transport::unicast::TransportUnicast;

use crate::unpoisoned::Unpoisoned;

/// How long a new transport waits for its predecessors. Then it is closed, and the peer is dialed again.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long zenoh may take to announce a transport that it has accepted.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a peer is remembered after its last transport was released. Must exceed the time between the
/// registration of a transport and its notification.
const RETENTION: Duration = Duration::from_secs(30);
/// Interval between checks that an open transport is still registered.
const REGISTRATION_INTERVAL: Duration = Duration::from_secs(2);
/// The first and the longest interval at which a closed transport is checked for running tasks.
const RELEASE_INTERVALS: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(100));

/// Returns whether zenoh has registered this transport, and no other one, for its peer.
type Registry = Box<dyn Fn(&TransportPeer) -> bool + Send + Sync>;

/// The transports of a session that zenoh has not released yet, by peer.
#[derive(Default)]
pub(super) struct Succession {
    peers: Mutex<HashMap<ZenohIdProto, Transports>>,
    released: Condvar,
    registry: OnceLock<Registry>,
}

/// The transports with one peer, numbered in the order in which they were opened.
struct Transports {
    opened: u64,
    unreleased: BTreeSet<u64>,
    last_release: Instant,
    /// When zenoh accepted a transport that it has not announced yet.
    accepted: Option<Instant>,
}

impl Default for Transports {
    fn default() -> Self {
        Transports { opened: 0, unreleased: BTreeSet::new(), last_release: Instant::now(), accepted: None }
    }
}

/// Blocks the successors of a transport until it is dropped. It belongs in the transport's event handler, which zenoh
/// drops with the last task that could delete the transport.
pub(super) struct Tenure {
    succession: Arc<Succession>,
    peer: ZenohIdProto,
    number: u64,
    /// Why the transport must be closed without being used.
    pub(super) refusal: Option<&'static str>,
}

impl Succession {
    /// Sets the runtime whose transports these are. Must be called before the runtime starts.
    pub(super) fn attach(&self, runtime: &Runtime) {
        // The runtime owns its event handlers, and they own this.
        let runtime = Runtime::downgrade(runtime);
        let is_registered = move |peer: &TransportPeer| {
            let Some(runtime) = runtime.upgrade() else { return false };
            let mut registered = DynamicRuntime::from(runtime).get_links(None);
            registered
                .any(|link| peer.links.iter().any(|own| own.src == *link.src() && own.dst == *link.dst()))
        };
        self.registry.get_or_init(|| Box::new(is_registered));
    }

    /// Records a new transport. After a reconnect, blocks for up to [`RELEASE_TIMEOUT`].
    ///
    /// Must be called from zenoh's notification about the transport: it has no routes yet, and can still be closed even
    /// if it was unregistered.
    pub(super) fn begin(self: &Arc<Self>, peer: &TransportPeer) -> Tenure {
        let number = {
            let mut peers = self.peers.lock().unpoisoned();
            peers.retain(|_, known| !known.unreleased.is_empty() || known.last_release.elapsed() < RETENTION);
            let known = peers.entry(peer.zid).or_default();
            known.accepted = None;
            known.opened += 1;
            known.unreleased.insert(known.opened);
            known.opened
        };
        let refusal = match number {
            1 => None,
            _ => tokio::task::block_in_place(|| self.await_predecessors(peer, number)),
        };
        Tenure { succession: self.clone(), peer: peer.zid, number, refusal }
    }

    /// Records that zenoh has answered the handshake of a peer. It announces the transport only afterwards
    /// (`init_new_transport_unicast` in unicast/manager.rs), when the peer may already have dialed again.
    pub(super) fn expect(&self, peer: ZenohIdProto) {
        let mut peers = self.peers.lock().unpoisoned();
        let known = peers.entry(peer).or_default();
        known.accepted = known.unreleased.is_empty().then(Instant::now);
    }

    /// Returns whether zenoh still holds a transport with the peer.
    pub(super) fn has_unreleased(&self, peer: ZenohIdProto) -> bool {
        self.had_within(peer, Duration::ZERO)
    }

    /// Returns whether zenoh has held a transport with the peer in the given time until now.
    pub(super) fn had_within(&self, peer: ZenohIdProto, time: Duration) -> bool {
        let had = |known: &Transports| {
            !known.unreleased.is_empty()
                || known.last_release.elapsed() < time
                || known.accepted.is_some_and(|accepted| accepted.elapsed() < ANNOUNCEMENT_TIMEOUT)
        };
        self.peers.lock().unpoisoned().get(&peer).is_some_and(had)
    }

    /// Waits for the predecessors to be released. Returns the reason if the transport cannot be used.
    fn await_predecessors(&self, peer: &TransportPeer, number: u64) -> Option<&'static str> {
        let has_predecessor = |peers: &mut HashMap<ZenohIdProto, Transports>| {
            peers
                .get(&peer.zid)
                .and_then(|known| known.unreleased.first())
                .is_some_and(|first| *first < number)
        };
        let peers = self.peers.lock().unpoisoned();
        let (peers, waited) =
            self.released.wait_timeout_while(peers, RELEASE_TIMEOUT, has_predecessor).unpoisoned();
        drop(peers);
        if waited.timed_out() {
            return Some("the previous transport with the peer is still closing");
        }
        let is_registered = self.registry.get().is_none_or(|is_registered| is_registered(peer));
        (!is_registered).then_some("closing the previous transport with the peer unregistered this one")
    }
}

impl Drop for Tenure {
    fn drop(&mut self) {
        if let Some(known) = self.succession.peers.lock().unpoisoned().get_mut(&self.peer) {
            known.unreleased.remove(&self.number);
            known.last_release = Instant::now();
        }
        self.succession.released.notify_all();
    }
}

/// Removes the routes of a transport a second time, when it is `closed` and none of its tasks is left. Also removes them
/// if the transport is unregistered while it is open.
///
/// Not for a session in client mode, which would dial once more for each removal.
pub(super) fn supervise(transport: TransportUnicast, peer: String, closed: CancellationToken) {
    let Ok(Some(handler)) = transport.get_callback() else { return };
    ZRuntime::Net.spawn(async move {
        let remove_routes = async || {
            let handler = handler.clone();
            if let Err(error) = tokio::task::spawn_blocking(move || handler.closed()).await {
                tracing::error!(peer, %error, "failed to remove the routes to a peer");
            }
        };
        while closed.run_until_cancelled(tokio::time::sleep(REGISTRATION_INTERVAL)).await.is_some() {
            if transport.get_links().is_err() && !closed.is_cancelled() {
                tracing::warn!(peer, "zenoh unregistered an open transport: removing its routes");
                remove_routes().await;
            }
        }
        // Each task of the transport keeps the handler alive.
        let (mut interval, longest) = RELEASE_INTERVALS;
        while Arc::strong_count(&handler) > 1 {
            tokio::time::sleep(interval).await;
            interval = longest.min(interval * 2);
        }
        remove_routes().await;
    });
}
