//! Keeps the two ends of a zenoh transport consistent: a transport gets all its links within its first
//! second, and loses them all at once.
//!
//! Peers that list each other dial each other, and the two links form one transport with one set of numeric
//! ids for key expressions. If one end has dropped its links and the other has not noticed, or has noticed
//! only one link, the next connection joins the old transport at one end and creates a new one at the other.
//! The two ends then map the same id to different keys, and a request for one key reaches the queryable of
//! another. Observed with zenoh 1.10.2 after nodes stalled for longer than the lease, and after network
//! partitions (docs/internals/behavior/network.md).
//!
//! Upstream cause (zenoh issue 2806): `init_existing_transport_unicast` (zenoh-transport, unicast/manager.rs) adds
//! a link to the transport that has the peer's id, without checking that the peer still has that transport.

use std::any::Any;
use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use zenoh::Result as ZResult;
use zenoh::internal::runtime::{Runtime, ZRuntime};
use zenoh_link::Link;
use zenoh_protocol::core::{Locator, WhatAmI, ZenohIdProto};
use zenoh_protocol::network::NetworkMessageMut;
use zenoh_transport::multicast::TransportMulticast;
use zenoh_transport::unicast::TransportUnicast;
use zenoh_transport::{
    TransportEventHandler, TransportMulticastEventHandler, TransportPeer, TransportPeerEventHandler,
};

use super::follower::{Follower, Processes, is_same};
use super::succession::{self, Succession, Tenure};
use super::{linger, mute, newcomer, senders};
use crate::endpoint::LOCAL_PROTOCOL;
use crate::options::{Mode, SessionOptions};
use crate::relay::protection::subscriptions::Unknown;
use crate::relay::protection::{Protection, SharedKeys};
use crate::unpoisoned::Unpoisoned;

/// Time after the first link during which further links may join a transport; peers dial each other at about
/// the same time. Shorter than the lease (2 s by default), which must expire before a peer redials.
const JOIN_TIME: Duration = Duration::from_secs(1);
/// Timeout for closing links. Closing a transport also waits for a link that is being added.
const CLOSING: Duration = Duration::from_millis(50);
/// Maximum time to wait for a link that joined too late to stop.
const JOINED: Duration = Duration::from_secs(1);
/// The time in which zenoh notices that a peer has closed a link. Some peers dial again at once.
const LOSS_NOTICED: Duration = Duration::from_millis(50);
/// Maximum time for which a transport is [held](TransportGuard::hold_while). Shorter than the 5 s after which a peer
/// closes a link that blocks it.
const LONGEST_HOLD: Duration = Duration::from_secs(3);

/// The most recent transport with each peer, if still alive, and the time it was opened.
type Last = Mutex<HashMap<ZenohIdProto, (TransportUnicast, Instant)>>;

/// Watches the links of every transport of a runtime.
#[derive(Default)]
pub(crate) struct TransportGuard {
    last: Arc<Last>,
    met: Mutex<Processes>,
    succession: Arc<Succession>,
    /// Accepted names in peer certificates. If empty, any name is accepted.
    certified: Arc<[String]>,
    /// Receives the id of a peer or router for each initial link of its transport.
    opened: Option<UnboundedSender<u128>>,
    /// Notified when a transport with a peer or router gains a link or closes.
    pub(crate) changed: Arc<Notify>,
    greeting: OnceLock<Greeting>,
    /// The guards of other sessions in this process, whose transports close together with these, each with
    /// the kind of remote session that it connects to.
    followers: Arc<Followers>,
    /// The guard of the leading session, with whose transports these close.
    leader: Arc<Leader>,
    holds: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    /// Whether another node may be [`mute`].
    pub(crate) suspects_mute: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    /// Wakes the held transports.
    released: Notify,
    /// Notified of each new transport with a router.
    pub(crate) new_router: OnceLock<Arc<Notify>>,
    pub(crate) protection: OnceLock<Arc<Protection>>,
    /// Whether this session is a peer that treats other peers as its equals.
    is_plain_peer: bool,
}

type Leader = OnceLock<(Follower, Weak<TransportGuard>)>;
type Greeting = Box<dyn Fn(&TransportUnicast) + Send + Sync>;
type Followers = Mutex<Vec<(Follower, Arc<TransportGuard>)>>;

/// Returns the transport with the given peer, if it still has links.
fn standing(last: &Last, id: u128) -> Option<(ZenohIdProto, TransportUnicast, Instant)> {
    let last = last.lock().unpoisoned();
    let found = last.get_key_value(&ZenohIdProto::try_from(id.to_le_bytes()).ok()?);
    let (peer, (transport, opened)) = found.filter(|(_, (transport, _))| transport.get_links().is_ok())?;
    Some((*peer, transport.clone(), *opened))
}

/// Returns the ids of the connected sessions that are `id` or its replacements.
fn generations(last: &Last, id: u128) -> Vec<u128> {
    let last = last.lock().unpoisoned();
    let found = last
        .iter()
        .filter(|(peer, (transport, _))| is_same(number(peer), id) && transport.get_links().is_ok());
    found.map(|(peer, _)| number(peer)).collect()
}

/// Returns whether the leading session has an open link with the node of the given peer.
fn is_node_connected(leader: &Leader, id: u128) -> bool {
    let Some((peers, leader)) = leader.get() else { return false };
    leader.upgrade().is_some_and(|leader| {
        generations(&leader.last, peers.of(id)).into_iter().any(|id| !leader.links_with(id).is_empty())
    })
}

/// Closes a transport link by link. zenoh's own `close` can block on a stalled link, and deletes a transport a second time
/// if it is closing already, which costs its successor the connection (see [`succession`]).
pub(crate) async fn end(transport: &TransportUnicast) {
    for link in transport.get_links().unwrap_or_default() {
        // An error means that the link is already closed.
        let _ = transport.close_link(link).await;
    }
}

/// Returns whether a session that listens on `own` has accepted the link. Compares ports, because a wildcard listener
/// accepts on any address. A Unix socket has no port.
pub(crate) fn was_accepted(own: &[Locator], link: &Link) -> bool {
    let port = |address: &str| address.rsplit_once(':')?.1.parse::<u16>().ok();
    own.iter().any(|own| match port(own.address().as_str()) {
        Some(own) => port(link.src.address().as_str()) == Some(own),
        None => own.address() == link.src.address(),
    })
}

pub(crate) fn number(peer: &ZenohIdProto) -> u128 {
    u128::from_le_bytes(peer.to_le_bytes())
}

impl TransportGuard {
    pub(crate) fn new(opened: Option<UnboundedSender<u128>>, options: &SessionOptions) -> Self {
        TransportGuard {
            opened,
            certified: options.certified.clone().into(),
            is_plain_peer: options.mode == Mode::Peer && options.settings().get("gateway").is_none(),
            ..TransportGuard::default()
        }
    }

    /// See [`Succession::attach`].
    pub(crate) fn attach(&self, runtime: &Runtime) {
        self.succession.attach(runtime);
    }

    /// Returns the transports that are open or were recently open.
    pub(crate) fn transports(&self) -> Vec<(ZenohIdProto, TransportUnicast)> {
        let last = self.last.lock().unpoisoned();
        last.iter().map(|(peer, (transport, _))| (*peer, transport.clone())).collect()
    }

    /// Returns the transports with other processes than the nodes that the leading session has met, and when each opened.
    pub(crate) fn without_nodes(&self) -> Vec<(TransportUnicast, Instant)> {
        let leader = self.leader.get().and_then(|(_, leader)| leader.upgrade());
        let nodes = leader.map(|leader| leader.met.lock().unpoisoned().clone()).unwrap_or_default();
        let all = self.last.lock().unpoisoned().clone();
        let is_node = |id| nodes.has_follower(id) || self.leader_has(id) == Some(true);
        all.into_iter().filter(|(id, _)| !is_node(number(id))).map(|(_, found)| found).collect()
    }

    /// Calls `greet` for each new transport, before zenoh sends anything over it.
    pub(crate) fn greet_with(&self, greet: impl Fn(&TransportUnicast) + Send + Sync + 'static) {
        self.greeting.get_or_init(|| Box::new(greet));
    }

    /// See [`Succession::expect`].
    pub(crate) fn expect(&self, peer: ZenohIdProto) {
        self.succession.expect(peer);
    }

    /// Keeps new transports from being recorded until the result is dropped, as if zenoh's thread were preempted.
    #[cfg(test)]
    pub(crate) fn delay_announcements(&self) -> impl Drop {
        self.met.lock().unpoisoned()
    }

    /// Waits while the last transport with a peer is closing, or has a link of which zenoh allows no second one. Returns
    /// whether the wait has ended in time, so that a new link cannot join a transport that is about to close.
    pub(crate) async fn await_room(&self, peer: ZenohIdProto, is_exclusive: impl Fn(&Link) -> bool) -> bool {
        let began = Instant::now();
        while self.succession.has_unreleased(peer) {
            let longest = match self.links_with(number(&peer)) {
                links if links.is_empty() => LONGEST_HOLD,
                links if links.iter().any(&is_exclusive) => LOSS_NOTICED,
                _ => break,
            };
            if began.elapsed() >= longest {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        true
    }

    /// Returns whether the last transport with a peer is closing, or has closed a moment ago.
    pub(crate) fn has_just_lost(&self, peer: ZenohIdProto) -> bool {
        self.succession.had_within(peer, JOINED) && self.links_with(number(&peer)).is_empty()
    }

    /// Returns the open links with the given peer.
    pub(crate) fn links_with(&self, id: u128) -> Vec<Link> {
        standing(&self.last, id).and_then(|(_, transport, _)| transport.get_links().ok()).unwrap_or_default()
    }

    /// Returns whether there is a transport with the given peer.
    pub(crate) fn is_connected(&self, id: u128) -> bool {
        standing(&self.last, id).is_some()
    }

    /// Makes `followers`, which connect to the `peers` sessions of other processes, drop any peer that this
    /// session loses. Replaces the previous followers for `peers`.
    pub(crate) fn lead(self: &Arc<Self>, followers: Arc<TransportGuard>, peers: Follower) {
        followers.leader.get_or_init(|| (peers, Arc::downgrade(self)));
        let mut led = self.followers.lock().unpoisoned();
        led.retain(|(known, _)| *known != peers);
        led.push((peers, followers));
    }

    /// See [`ZenohSession::hold_peers_while`](crate::zenoh::ZenohSession::hold_peers_while).
    pub(crate) fn hold_while(&self, condition: impl Fn() -> bool + Send + Sync + 'static) {
        self.holds.get_or_init(|| Box::new(condition));
    }

    /// See [`ZenohSession::check_held_peers`](crate::zenoh::ZenohSession::check_held_peers).
    pub(crate) fn check_held(&self) {
        self.released.notify_waiters();
    }

    /// Waits until new transports are released, and returns whether this one was held. zenoh meanwhile sends
    /// keep-alives over it, but does not read from it or route to it. Closing it at once would cause a busy loop, because
    /// `closed_session` (zenoh, net/runtime/orchestrator.rs) redials without a delay.
    fn hold(&self) -> bool {
        let leader = self.leader.get().and_then(|(_, leader)| leader.upgrade());
        let guard = leader.as_deref().unwrap_or(self);
        let Some(holds) = guard.holds.get().filter(|holds| holds()) else { return false };
        let released = async {
            // The future is created first, so that it receives a notification that follows the check.
            while let (notified, true) = (guard.released.notified(), holds()) {
                notified.await;
            }
        };
        let _ = ZRuntime::Net.block_in_place(async { tokio::time::timeout(LONGEST_HOLD, released).await });
        true
    }

    /// Closes the transport with the given peer.
    pub(crate) async fn end_with(&self, id: u128) {
        if let Some((_, transport, _)) = standing(&self.last, id) {
            end(&transport).await;
        }
    }

    /// Returns whether the leading session is connected to this peer's node, or `None` if there is no leading
    /// session.
    pub(crate) fn leader_has(&self, id: u128) -> Option<bool> {
        let (peers, leader) = self.leader.get()?;
        Some(leader.upgrade().is_some_and(|leader| !generations(&leader.last, peers.of(id)).is_empty()))
    }

    /// Closes the transport with a peer that the leading session has lost. A transport that has just opened
    /// may belong to the peer's reconnection, and other links could join it while it closes, so it is closed
    /// only if the peer is still absent a moment later.
    fn lose(&self, peer: u128, is_back: impl Fn() -> bool + Send + 'static) {
        let Some((peer, transport, opened)) = standing(&self.last, peer) else { return };
        linger::spawn_on_own_thread(async move {
            let left = JOIN_TIME.saturating_sub(opened.elapsed());
            if !left.is_zero() {
                tokio::time::sleep(left).await;
                if is_back() || transport.get_links().is_err() {
                    return;
                }
            }
            tracing::info!(%peer, "peer lost; closing its client connection");
            end(&transport).await;
        });
    }
}

impl TransportEventHandler for TransportGuard {
    fn new_unicast(
        &self,
        peer: TransportPeer,
        transport: TransportUnicast,
    ) -> ZResult<Arc<dyn TransportPeerEventHandler>> {
        if let Some((_, unregistered, _)) = standing(&self.last, number(&peer.zid)) {
            // zenoh opens a second transport with a peer only if the first one is not registered.
            tokio::spawn(async move { end(&unregistered).await });
        }
        self.met.lock().unpoisoned().add(number(&peer.zid));
        let mut tenure = self.succession.begin(&peer);
        if tenure.refusal.is_none() && peer.whatami != WhatAmI::Client {
            // Until it has our declarations, the peer sends us every request, also those that another node serves.
            let has_stale_requests = self.hold() && self.leader.get().is_some();
            tenure.refusal = has_stale_requests.then_some("requests have waited in it after a pause");
        }
        self.greeting.get().inspect(|greet| greet(&transport));
        let watched = Watched {
            tenure,
            is_newcomer: self.is_plain_peer
                && peer.whatami == WhatAmI::Peer
                && self.leader_has(number(&peer.zid)) == Some(false),
            protection: self.protection.get().cloned(),
            unrelayed: Mutex::default(),
            shared_keys: self.protection.get().map(|it| it.shared_keys.of(peer.zid)).unwrap_or_default(),
            leader: self.leader.clone(),
            is_supervised: self.opened.is_some() && peer.whatami != WhatAmI::Client,
            closed: CancellationToken::new(),
            id: number(&peer.zid),
            last: self.last.clone(),
            followers: self.followers.clone(),
            certified: self.certified.clone(),
            changed: self.changed.clone(),
            tell: self.opened.clone(),
            peer: peer.zid.to_string(),
            transport: transport.clone(),
            opened: Instant::now(),
            has_begun: AtomicBool::new(false),
            known: Mutex::default(),
            lost: Mutex::default(),
        };
        let mut last = self.last.lock().unpoisoned();
        last.retain(|_, (transport, _)| transport.get_links().is_ok());
        last.insert(peer.zid, (transport, watched.opened));
        self.new_router.get().filter(|_| peer.whatami == WhatAmI::Router).inspect(|it| it.notify_one());
        Ok(Arc::new(watched))
    }

    fn new_multicast(&self, _: TransportMulticast) -> ZResult<Arc<dyn TransportMulticastEventHandler>> {
        Err("multicast transports are not supported".into())
    }
}

struct Watched {
    tenure: Tenure,
    /// Whether the other end is a peer of a node, but no node itself; see [`newcomer`].
    is_newcomer: bool,
    protection: Option<Arc<Protection>>,
    /// Set while the transport has had a link that bypasses the relay.
    unrelayed: Mutex<Option<Unknown>>,
    shared_keys: Arc<Mutex<SharedKeys>>,
    leader: Arc<Leader>,
    /// Whether neither end is a client; see [`succession::supervise`].
    is_supervised: bool,
    closed: CancellationToken,
    id: u128,
    last: Arc<Last>,
    followers: Arc<Followers>,
    certified: Arc<[String]>,
    changed: Arc<Notify>,
    tell: Option<UnboundedSender<u128>>,
    peer: String,
    transport: TransportUnicast,
    opened: Instant,
    /// Whether the transport has had its first link.
    has_begun: AtomicBool,
    /// Links that were added and not yet lost.
    known: Mutex<Vec<Link>>,
    /// The link most recently reported lost, which zenoh stops next.
    lost: Mutex<Option<Link>>,
}

impl Watched {
    /// Applies `change` to the known links. Returns the open links of the transport if a previously known
    /// link is still open.
    fn standing(&self, change: impl FnOnce(&mut Vec<Link>)) -> Option<Vec<Link>> {
        let mut known = self.known.lock().unpoisoned();
        let before = known.clone();
        change(&mut known);
        let links = self.transport.get_links().ok()?;
        let stood = before.iter().any(|link| known.contains(link) && links.contains(link));
        stood.then_some(links)
    }

    fn lost(&self) -> MutexGuard<'_, Option<Link>> {
        self.lost.lock().unpoisoned()
    }

    /// Closes a link that joined an old transport. Nothing is received over the link before this returns.
    /// Nothing is sent over it while another link exists, since zenoh prefers the older one; without another
    /// link, it can be used only briefly.
    ///
    /// Returns as soon as the link is stopping, because zenoh deletes a transport only after this call. If the peer
    /// redialed before that, the deletion would unregister its new transport, which would be refused in turn.
    fn refuse(&self, link: Link, reason: &'static str) {
        tracing::info!(peer = self.peer, %link, reason, "closing link");
        let (transport, closed) = (self.transport.clone(), link.clone());
        let mut closing = Box::pin(async move { transport.close_link(closed).await });
        // zenoh reports the loss on another thread, and stops the link's tasks when that thread wakes `closing`.
        let stopping = poll_fn(|context| {
            let was_reported = self.lost().as_ref() == Some(&link);
            match closing.as_mut().poll(context) {
                Poll::Ready(_) => Poll::Ready(true),
                Poll::Pending if was_reported => Poll::Ready(false),
                Poll::Pending => Poll::Pending,
            }
        });
        let runtime = tokio::runtime::Handle::current();
        // Start closing on this thread, without waiting for another thread to become free.
        let over = runtime.block_on(async { tokio::time::timeout(JOINED, stopping).await }) == Ok(true);
        if !over {
            runtime.spawn(closing);
        }
    }

    fn close(&self, link: Link, reason: &'static str) -> JoinHandle<ZResult<()>> {
        tracing::info!(peer = self.peer, %link, reason, "closing link");
        let transport = self.transport.clone();
        // Use a separate task, because cancelling this future would leave the transport half closed.
        tokio::spawn(async move { transport.close_link(link).await })
    }

    /// Lets zenoh free the transport, which has lost its last link; see [`SharedKeys`].
    fn assign_last_ids(&self, protection: &Protection) {
        let Ok(Some(handler)) = self.transport.get_callback() else { return };
        for mut message in protection.last_declarations(&self.shared_keys) {
            // An id that arrives after the routes are removed would itself keep the transport.
            if self.closed.is_cancelled() || handler.handle_message(message.as_mut()).is_err() {
                return;
            }
        }
    }

    fn close_all(&self, links: Vec<Link>) {
        let lost = "another link of its transport was lost";
        let closing = links.into_iter().map(|link| self.close(link, lost));
        // An error means that the link is already closed.
        let closed = tokio::time::timeout(CLOSING, join_all(closing));
        let _ = tokio::runtime::Handle::current().block_on(closed);
    }
}

/// zenoh calls these methods on threads that may block: for a new link before anything is received over it,
/// and for a lost link before redialing.
impl TransportPeerEventHandler for Watched {
    fn handle_message(&self, _: NetworkMessageMut<'_>) -> ZResult<()> {
        Ok(())
    }

    fn new_link(&self, new: Link) {
        if let Some(protection) =
            self.protection.as_ref().filter(|_| new.dst.protocol().as_str() != LOCAL_PROTOCOL)
        {
            *self.unrelayed.lock().unpoisoned() = Some(protection.note_unrelayed_link());
        }
        let first = !self.has_begun.swap(true, Ordering::Relaxed);
        if first && self.is_supervised {
            succession::supervise(self.transport.clone(), self.peer.clone(), self.closed.clone());
        }
        if let Some(reason) = self.tenure.refusal {
            return self.refuse(new, reason);
        }
        if let Some(protection) = self.protection.clone().filter(|_| first && self.is_supervised) {
            let (transport, leader, id) = (self.transport.clone(), self.leader.clone(), self.id);
            ZRuntime::Net.spawn(self.closed.clone().run_until_cancelled_owned(async move {
                let guard = || leader.get().and_then(|(_, leader)| leader.upgrade());
                let suspects = || guard().is_some_and(|it| it.suspects_mute.get().is_some_and(|test| test()));
                let is_suspect = || is_node_connected(&leader, id) && suspects();
                mute::examine(
                    transport.clone(),
                    &protection,
                    is_suspect,
                    async move { end(&transport).await },
                )
                .await;
            }));
        }
        if first && self.is_newcomer {
            newcomer::finish_declarations(&self.transport);
        }
        let name = new.auth_identifier.get_cert_common_name();
        // The relay has verified the certificates of its connections.
        let is_checked = self.certified.is_empty() || new.dst.protocol().as_str() == LOCAL_PROTOCOL;
        if !is_checked && !self.certified.iter().any(|known| Some(known.as_str()) == name) {
            return self.refuse(new, "the peer's certificate is not a node certificate");
        }
        let stands = self.standing(|known| known.push(new.clone())).is_some();
        let in_time = stands && self.opened.elapsed() <= JOIN_TIME;
        // Losing one link also closes the remaining ones. If no link is open, the transport has lost its last
        // link and zenoh is about to close it.
        if !first && !in_time {
            self.refuse(new, "the peer dialed again");
        } else if let Some(tell) = self.tell.as_ref().filter(|_| self.is_supervised) {
            let _ = tell.send(self.id);
            self.changed.notify_waiters();
        }
    }

    fn del_link(&self, lost: Link) {
        if self.transport.get_whatami().is_ok_and(|peer| peer != WhatAmI::Client) {
            linger::skip(&lost);
        }
        // The other node may be renewing the connection.
        if let Some(protection) = self
            .protection
            .as_ref()
            .filter(|_| self.is_supervised && is_node_connected(&self.leader, self.id))
        {
            protection.await_return(self.id);
        }
        if let Some(links) = self.standing(|known| known.retain(|link| *link != lost)) {
            self.close_all(links);
        } else if self.transport.get_links().is_ok_and(|links| links.is_empty()) {
            if let Some((protection, peer)) = self.protection.as_ref().zip(self.transport.get_zid().ok()) {
                senders::release(protection, peer, self.opened + JOIN_TIME);
                self.assign_last_ids(protection);
            }
            if self.is_supervised {
                linger::remove_routes_early(self.transport.clone(), self.peer.clone(), self.closed.clone());
            }
        }
        *self.lost() = Some(lost);
    }

    fn closed(&self) {
        // A repeated call must not close a connection that the followers have opened since.
        if self.closed.is_cancelled() {
            return;
        }
        self.closed.cancel();
        *self.unrelayed.lock().unpoisoned() = None;
        if self.is_supervised {
            self.changed.notify_waiters();
        }
        let followers = self.followers.lock().unpoisoned().clone();
        for (peers, followers) in followers {
            followers.protection.get().inspect(|it| it.stop_awaiting(|id| is_same(id, peers.of(self.id))));
            for peer in generations(&followers.last, peers.of(self.id)) {
                let (last, id) = (self.last.clone(), self.id);
                followers.lose(peer, move || standing(&last, id).is_some());
            }
        }
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}
