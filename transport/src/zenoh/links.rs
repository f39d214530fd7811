//! Keeps the two ends of a zenoh transport in step: it has all its links from its first second on, and loses them all at
//! once.
//!
//! Peers that name each other dial each other, and the two links become one transport, with one set of numbers for
//! key expressions. When one end has given up its links and the other end has not noticed, or has noticed of one link
//! only, what is dialed next joins the old transport there and makes a new one here: from then on the two ends mean
//! different keys by the same number, and a request for one key reaches the queryable of another. Seen with
//! zenoh 1.10.2 after nodes that stood still for longer than the lease, and after cut networks (docs/known-issues.md).

use std::any::Any;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use zenoh::Result as ZResult;
use zenoh::internal::runtime::Runtime;
use zenoh_link::Link;
use zenoh_protocol::core::{WhatAmI, ZenohIdProto};
use zenoh_protocol::network::NetworkMessageMut;
use zenoh_transport::multicast::TransportMulticast;
use zenoh_transport::unicast::TransportUnicast;
use zenoh_transport::{
    TransportEventHandler, TransportMulticastEventHandler, TransportPeer, TransportPeerEventHandler,
};

use super::succession::{self, Succession, Tenure};
use crate::relay::LOCAL_PROTOCOL;
use crate::unpoisoned::Unpoisoned;

/// How long after its first link others may join a transport: peers dial each other at about the same time. Less than
/// the lease (2 s unless configured), which a peer must have waited out before it dials again.
const JOIN_TIME: Duration = Duration::from_secs(1);
/// How long to wait for links to close. The end of a transport also waits for a link that is just being added.
const CLOSING: Duration = Duration::from_millis(50);
/// How long to wait at most for a link that joined too late to stop.
const JOINED: Duration = Duration::from_secs(1);
/// A link has stopped so long after its loss was told, if not before.
const STOPPING: Duration = Duration::from_millis(5);

/// The last transport with each peer, as far as it lives, and since when.
type Last = Mutex<HashMap<ZenohIdProto, (TransportUnicast, Instant)>>;

/// The links of a transport that has just begun, or got another link at its beginning.
#[derive(Debug)]
pub(super) struct Opened {
    pub(super) peer: u128,
    pub(super) links: Vec<Link>,
}

/// Watches the links of every transport of a runtime.
#[derive(Default)]
pub(super) struct AllOrNone {
    last: Arc<Last>,
    succession: Arc<Succession>,
    /// The names in the certificates that peers must show; empty is any.
    certified: Arc<[String]>,
    /// Who hears of the links that transports begin with.
    opened: Option<UnboundedSender<Opened>>,
    /// Those of other sessions of this process, which end with the ones here; and which sessions of other processes they lead
    /// to.
    followers: Arc<Followers>,
    /// Those of the session with which the ones here end.
    leader: OnceLock<(Follower, Weak<AllOrNone>)>,
}

type Followers = Mutex<Vec<(Follower, Arc<AllOrNone>)>>;

/// The sessions of a process that follow its leading one. Their ids tell: each differs from the leader's in one bit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Follower {
    /// The one that clients connect to.
    Clients,
    /// The one that connects to the clients' sessions of other processes, where these do not do so themselves.
    Dialer,
}

impl Follower {
    /// The id of this follower of the session of this id; and the reverse.
    pub(super) fn of(self, leader: u128) -> u128 {
        match self {
            Follower::Clients => leader ^ 1,
            Follower::Dialer => leader ^ 2,
        }
    }
}

/// The other follower in the same process.
pub(super) fn sibling(follower: u128) -> u128 {
    Follower::Dialer.of(Follower::Clients.of(follower))
}

/// The transport with the peer of this id, while it has links.
fn standing(last: &Last, id: u128) -> Option<(ZenohIdProto, TransportUnicast, Instant)> {
    let last = last.lock().unpoisoned();
    let found = last.iter().find(|(peer, _)| number(peer) == id);
    let (peer, (transport, opened)) = found.filter(|(_, (transport, _))| transport.get_links().is_ok())?;
    Some((*peer, transport.clone(), *opened))
}

/// Closes a transport link by link. zenoh's own `close` can block on a stalled link, and deletes a transport a second time
/// if it is closing already, which costs its successor the connection (see [`succession`]).
pub(super) async fn end(transport: &TransportUnicast) {
    for link in transport.get_links().unwrap_or_default() {
        // An error: it closed by itself.
        let _ = transport.close_link(link).await;
    }
}

fn number(peer: &ZenohIdProto) -> u128 {
    u128::from_le_bytes(peer.to_le_bytes())
}

impl AllOrNone {
    pub(super) fn new(opened: Option<UnboundedSender<Opened>>, certified: Vec<String>) -> Self {
        AllOrNone { opened, certified: certified.into(), ..AllOrNone::default() }
    }

    /// See [`Succession::attach`].
    pub(super) fn attach(&self, runtime: &Runtime) {
        self.succession.attach(runtime);
    }

    /// Those that live, or did lately.
    pub(super) fn transports(&self) -> Vec<(ZenohIdProto, TransportUnicast)> {
        let last = self.last.lock().unpoisoned();
        last.iter().map(|(peer, (transport, _))| (*peer, transport.clone())).collect()
    }

    /// Whether there is a transport with the peer of this id.
    pub(super) fn is_connected(&self, id: u128) -> bool {
        standing(&self.last, id).is_some()
    }

    /// From now on a peer that is lost here is lost to `followers` too, which are connected to `peers` of other processes.
    /// They take the place of those that were.
    pub(super) fn lead(self: &Arc<Self>, followers: Arc<AllOrNone>, peers: Follower) {
        followers.leader.get_or_init(|| (peers, Arc::downgrade(self)));
        let mut led = self.followers.lock().unpoisoned();
        led.retain(|(known, _)| *known != peers);
        led.push((peers, followers));
    }

    /// Ends the transport with the peer of this id.
    pub(super) async fn end_with(&self, id: u128) {
        if let Some((_, transport, _)) = standing(&self.last, id) {
            end(&transport).await;
        }
    }

    /// Whether the session that leads this one has the node of this peer; `None` when none leads it.
    pub(super) fn leader_has(&self, id: u128) -> Option<bool> {
        let (peers, leader) = self.leader.get()?;
        Some(leader.upgrade().is_some_and(|leader| leader.is_connected(peers.of(id))))
    }

    /// Ends the transport with a peer that the session which leads this one has lost. One that has just begun may be that
    /// of its return, and others join what ends so early: it ends only when the peer is not back a moment later.
    fn lose(&self, peer: u128, is_back: impl Fn() -> bool + Send + 'static) {
        let Some((peer, transport, opened)) = standing(&self.last, peer) else { return };
        tokio::spawn(async move {
            let left = JOIN_TIME.saturating_sub(opened.elapsed());
            if !left.is_zero() {
                tokio::time::sleep(left).await;
                if is_back() || transport.get_links().is_err() {
                    return;
                }
            }
            tracing::info!(%peer, "a node is lost to the others, and so to clients");
            end(&transport).await;
        });
    }
}

impl TransportEventHandler for AllOrNone {
    fn new_unicast(
        &self,
        peer: TransportPeer,
        transport: TransportUnicast,
    ) -> ZResult<Arc<dyn TransportPeerEventHandler>> {
        if let Some((_, unregistered, _)) = standing(&self.last, number(&peer.zid)) {
            // zenoh opens a second transport with a peer only if the first one is not registered.
            tokio::spawn(async move { end(&unregistered).await });
        }
        let watched = Watched {
            tenure: self.succession.begin(&peer),
            is_supervised: self.opened.is_some() && peer.whatami != WhatAmI::Client,
            closed: CancellationToken::new(),
            id: number(&peer.zid),
            last: self.last.clone(),
            followers: self.followers.clone(),
            certified: self.certified.clone(),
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
        Ok(Arc::new(watched))
    }

    fn new_multicast(&self, _: TransportMulticast) -> ZResult<Arc<dyn TransportMulticastEventHandler>> {
        Err("the links of a group are not watched".into())
    }
}

struct Watched {
    tenure: Tenure,
    /// Neither end is a client: see [`succession::supervise`].
    is_supervised: bool,
    closed: CancellationToken,
    id: u128,
    last: Arc<Last>,
    followers: Arc<Followers>,
    certified: Arc<[String]>,
    tell: Option<UnboundedSender<Opened>>,
    peer: String,
    transport: TransportUnicast,
    opened: Instant,
    /// It has had its first link.
    has_begun: AtomicBool,
    /// Those that were added and not lost.
    known: Mutex<Vec<Link>>,
    /// The one whose loss was told last: zenoh stops it next.
    lost: Mutex<Option<Link>>,
}

impl Watched {
    /// Changes the known links. Returns the open links of the transport, if one that was known before is still open.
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

    /// Closes a link that joined an old transport: nothing is received over it before this returns. Nothing is sent over it
    /// either while another link exists, since zenoh prefers the older one; without another one, only for a moment.
    fn refuse(&self, link: Link, reason: &'static str) {
        tracing::info!(peer = self.peer, %link, reason, "a link is closed");
        let (transport, closed) = (self.transport.clone(), link.clone());
        let mut closing = Box::pin(async move { transport.close_link(closed).await });
        // The last link closes with its transport, which waits for this call.
        let stopped = async {
            while self.lost().as_ref() != Some(&link) {
                tokio::time::sleep(STOPPING).await;
            }
            tokio::time::sleep(STOPPING).await;
        };
        let runtime = tokio::runtime::Handle::current();
        // Begun in this thread, not when another has time for it.
        let over = runtime.block_on(async {
            tokio::select! {
                biased;
                _ = &mut closing => true,
                () = stopped => false,
                () = tokio::time::sleep(JOINED) => false,
            }
        });
        if !over {
            runtime.spawn(closing);
        }
    }

    fn close(&self, link: Link, reason: &'static str) -> JoinHandle<ZResult<()>> {
        tracing::info!(peer = self.peer, %link, reason, "a link is closed");
        let transport = self.transport.clone();
        // Apart, since dropping it half way would leave the transport so.
        tokio::spawn(async move { transport.close_link(link).await })
    }

    fn close_all(&self, links: Vec<Link>) {
        let lost = "another link of its transport was lost";
        let closing = links.into_iter().map(|link| self.close(link, lost));
        // An error: it closed by itself.
        let closed = tokio::time::timeout(CLOSING, join_all(closing));
        let _ = tokio::runtime::Handle::current().block_on(closed);
    }
}

/// zenoh makes these calls on threads that may wait: one for a new link before anything is received over it, one for
/// a lost link before it dials again.
impl TransportPeerEventHandler for Watched {
    fn handle_message(&self, _: NetworkMessageMut<'_>) -> ZResult<()> {
        Ok(())
    }

    fn new_link(&self, new: Link) {
        let first = !self.has_begun.swap(true, Ordering::Relaxed);
        if first && self.is_supervised {
            succession::supervise(self.transport.clone(), self.peer.clone(), self.closed.clone());
        }
        if let Some(reason) = self.tenure.refusal {
            return self.refuse(new, reason);
        }
        let name = new.auth_identifier.get_cert_common_name();
        // The relay has verified the certificates of its connections.
        let is_checked = self.certified.is_empty() || new.dst.protocol().as_str() == LOCAL_PROTOCOL;
        if !is_checked && !self.certified.iter().any(|known| Some(known.as_str()) == name) {
            return self.refuse(new, "its certificate is none of a node");
        }
        let stands = self.standing(|known| known.push(new.clone())).is_some();
        let in_time = stands && self.opened.elapsed() <= JOIN_TIME;
        // The loss of a link that another one stands beside closes that one, too. Where none stands, the transport has
        // lost its last link, and zenoh is about to end it.
        if !first && !in_time {
            self.refuse(new, "the peer dialed again");
        } else if let (Some(tell), Ok(links)) = (&self.tell, self.transport.get_links()) {
            let _ = tell.send(Opened { peer: self.id, links });
        }
    }

    fn del_link(&self, lost: Link) {
        if let Some(links) = self.standing(|known| known.retain(|link| *link != lost)) {
            self.close_all(links);
        }
        *self.lost() = Some(lost);
    }

    fn closed(&self) {
        // A repeated call must not close a connection that the followers have opened since.
        if self.closed.is_cancelled() {
            return;
        }
        self.closed.cancel();
        let followers = self.followers.lock().unpoisoned().clone();
        for (peers, followers) in followers {
            let (last, id) = (self.last.clone(), self.id);
            followers.lose(peers.of(id), move || standing(&last, id).is_some());
        }
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}
