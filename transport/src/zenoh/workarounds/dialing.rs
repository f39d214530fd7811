//! Keeps a session connected to its peers. One loop runs for each endpoint: while the session that answers there has no
//! connection with this one, it is dialed. The loop depends on no event, so no lost event can end it.
//!
//! Upstream cause: `closed_session` (zenoh, net/runtime/orchestrator.rs) redials only an endpoint that
//! `peers_connector_retry` has recorded, which it does after the transport has opened and may have closed again. It never
//! redials a peer that gossip has found, cannot be cancelled, and dials from both ends at once, although a new link can
//! then join the transport that the other end is closing (see [`links`](super::links)).

mod connect_list;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use zenoh::internal::runtime::{Runtime, ZRuntime};
use zenoh_link::Link;
use zenoh_protocol::core::{WhatAmI, ZenohIdProto};

pub(crate) use self::connect_list::is_dialed_by_zenoh;
use super::follower::sibling;
use super::links::{TransportGuard, number};
use crate::endpoint::LOCAL_PROTOCOL;
use crate::relay::protection::key_ids;
use crate::relay::{Route, Tunnels};
use crate::unpoisoned::Unpoisoned;

/// The first delay between attempts, which then doubles.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
/// The longest delay while nothing answers.
const SILENT_PAUSE: Duration = Duration::from_millis(400);
/// The longest delay while a session answers, but refuses the connection. zenoh logs each such attempt.
const REFUSED_PAUSE: Duration = Duration::from_secs(2);
/// How long the side that accepted a lost connection leaves the next one to the other side.
const YIELD_TIME: Duration = Duration::from_secs(1);
/// A router repeats its declarations only if a computation of its routes has seen the connection missing. It runs
/// one every 100 ms at most (zenoh, net/routing/hat/router).
const ROUTER_PAUSE: Duration = Duration::from_millis(300);
/// Interval between checks of an open connection.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a peer that only gossip has named is dialed, if it is a node and if it is not.
const REMEMBERED: (Duration, Duration) = (Duration::from_secs(3600), Duration::from_secs(30));

pub(crate) struct Dialer {
    runtime: Runtime,
    links: Arc<TransportGuard>,
    tunnels: Arc<Tunnels>,
    listed: Mutex<BTreeMap<String, Listed>>,
    /// Serializes the changes to zenoh's own list.
    changing: tokio::sync::Mutex<()>,
    closed: CancellationToken,
}

struct Listed {
    /// The session that last answered at the endpoint.
    peer: Option<u128>,
    _task: AbortOnDropHandle<Option<()>>,
}

/// What the loop of an endpoint remembers.
#[derive(Default)]
struct Target {
    endpoint: String,
    /// The only session to accept there, if gossip has named the endpoint.
    discovered: Option<u128>,
    is_node: bool,
    /// The session that dialed the last connection, and is expected to dial the next.
    yields_to: Option<u128>,
    /// Whether the relay must count the ids of the keys on the next connection.
    needs_relay: bool,
}

impl Dialer {
    /// `opened` receives the id of each peer or router that connects. The dialer runs until it is closed.
    pub(crate) fn start(
        runtime: Runtime,
        links: Arc<TransportGuard>,
        tunnels: Arc<Tunnels>,
        opened: UnboundedReceiver<u128>,
    ) -> Arc<Self> {
        let (listed, changing, closed) =
            (Mutex::default(), Default::default(), runtime.get_cancellation_token());
        let dialer =
            Arc::new(Dialer { runtime, links, tunnels, listed, changing, closed: closed.child_token() });
        if dialer.runtime.whatami() != WhatAmI::Client {
            dialer.spawn(Dialer::follow_gossip(Arc::downgrade(&dialer), opened)).detach();
        }
        dialer
    }

    pub(crate) fn close(&self) {
        self.closed.cancel();
    }

    /// Runs a task of the session on zenoh's threads, to whose reactor its sockets belong.
    pub(crate) fn spawn(
        &self,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> AbortOnDropHandle<Option<()>> {
        AbortOnDropHandle::new(ZRuntime::Net.spawn(self.closed.clone().run_until_cancelled_owned(task)))
    }

    pub(crate) async fn add(self: &Arc<Self>, endpoint: String) {
        if !is_dialed_by_zenoh(self.tunnels.options(), &endpoint) {
            let target = Target { endpoint: endpoint.clone(), ..Target::default() };
            let start = || Listed { peer: None, _task: self.spawn(self.clone().keep_connected(target)) };
            self.listed.lock().unpoisoned().entry(endpoint).or_insert_with(start);
        } else if self.runtime.whatami() != WhatAmI::Client {
            let _changing = self.changing.lock().await;
            if let Err(error) = connect_list::add(&self.runtime, &self.tunnels, &endpoint).await {
                tracing::warn!(%error, "failed to dial a peer");
            }
        }
    }

    pub(crate) async fn remove(&self, endpoint: &str) {
        if self.listed.lock().unpoisoned().remove(endpoint).is_none() {
            let _changing = self.changing.lock().await;
            connect_list::remove(&self.runtime, &self.tunnels, endpoint);
        }
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        let own: Vec<String> = self.listed.lock().unpoisoned().keys().cloned().collect();
        [own, connect_list::get(&self.runtime)].concat()
    }

    /// Returns whether each listed endpoint is connected, or leads to this process.
    pub(crate) fn is_complete(&self) -> bool {
        let is_done = |peer| self.is_own(peer) || !self.links.links_with(peer).is_empty();
        self.listed.lock().unpoisoned().values().all(|listed| listed.peer.is_some_and(is_done))
    }

    fn own(&self) -> u128 {
        u128::from_le_bytes(self.runtime.zid().to_le_bytes())
    }

    fn is_own(&self, peer: u128) -> bool {
        peer == self.own() || peer == sibling(self.own())
    }

    /// Starts a loop for each peer that zenoh has dialed because gossip named it.
    async fn follow_gossip(this: Weak<Self>, mut opened: UnboundedReceiver<u128>) {
        let mut loops = HashMap::<u128, AbortOnDropHandle<_>>::new();
        while let Some((peer, this)) = opened.recv().await.zip(this.upgrade()) {
            loops.retain(|_, task| !task.is_finished());
            let is_listed = this.listed.lock().unpoisoned().values().any(|listed| listed.peer == Some(peer));
            let dialed = this.links.links_with(peer).into_iter().find(|link| !this.was_accepted(link));
            let endpoint = dialed.map(|link| link.dst.to_string());
            if this.is_own(peer) {
                if let Some(endpoint) = endpoint {
                    let _changing = this.changing.lock().await;
                    connect_list::remove_resolving_to(&this.runtime, endpoint).await;
                }
                this.links.end_with(peer).await;
            } else if let Some(endpoint) = endpoint.filter(|_| !is_listed) {
                let target = Target { endpoint, discovered: Some(peer), ..Target::default() };
                loops.entry(peer).or_insert_with(|| this.spawn(this.clone().keep_connected(target)));
            }
        }
    }

    async fn keep_connected(self: Arc<Self>, mut target: Target) {
        let Some(route) = Route::parse(&target.endpoint) else { return };
        let (mut peer, mut pause, mut lost) = (target.discovered, FIRST_PAUSE, Instant::now());
        loop {
            let began = Instant::now();
            if let Some(peer) = peer
                && self.await_loss(peer, &mut target).await
            {
                lost = Instant::now();
                pause = if began.elapsed() > SILENT_PAUSE { FIRST_PAUSE } else { pause };
            }
            let is_remembered = target.is_node && lost.elapsed() < REMEMBERED.0
                || target.needs_relay && lost.elapsed() < REMEMBERED.1;
            if target.discovered.is_some() && !is_remembered {
                return;
            }
            let mut longest = SILENT_PAUSE;
            if let Some((id, mode)) = self.tunnels.identify(&route).await {
                let was_known = peer.replace(number(&id)) == Some(number(&id));
                if let Some(listed) = self.listed.lock().unpoisoned().get_mut(&target.endpoint) {
                    listed.peer = peer;
                }
                if self.is_own(number(&id)) || target.discovered.is_some() && !was_known {
                    return;
                }
                if was_known && mode == WhatAmI::Router {
                    sleep(ROUTER_PAUSE.saturating_sub(lost.elapsed())).await;
                }
                if target.yields_to == peer {
                    sleep(YIELD_TIME).await;
                }
                self.connect(id, &route, target.needs_relay || mode == WhatAmI::Router).await;
                longest = REFUSED_PAUSE;
            }
            let is_connected = peer.is_some_and(|peer| !self.links.links_with(peer).is_empty());
            sleep(if is_connected { FIRST_PAUSE } else { pause.min(longest) }).await;
            pause = longest.min(2 * pause);
        }
    }

    /// Does nothing if the peer is connected already.
    async fn connect(&self, peer: ZenohIdProto, route: &Route, needs_relay: bool) {
        let locator = match self.tunnels.locator(route, needs_relay) {
            Ok(locator) => locator,
            Err(error) => return tracing::warn!(%route, %error, "failed to dial a peer"),
        };
        self.links.await_release(peer).await;
        // Only closing may cancel this, because zenoh would never dial that peer again.
        let runtime = self.runtime.clone();
        let connecting = async move { runtime.connect_peer(&peer, &[locator]).await };
        // The caller sees the result in the links of the session.
        let _ = ZRuntime::Net.spawn(self.closed.clone().run_until_cancelled_owned(connecting)).await;
    }

    /// Waits until there is no connection with the peer, and returns whether there was one.
    async fn await_loss(&self, peer: u128, target: &mut Target) -> bool {
        let withdrawals = || self.tunnels.protection().map_or(0, |it| it.withdrawals.load(Ordering::Relaxed));
        let (renewal, mut most_links) = (withdrawals() + u64::from(key_ids::WITH_OTHERS), 0);
        loop {
            let changed = self.links.changed.notified();
            let links = self.links.links_with(peer);
            if links.is_empty() {
                return most_links > 0;
            }
            if links.len() > most_links {
                most_links = links.len();
                let accepted = links.iter().filter(|link| self.was_accepted(link)).count();
                target.yields_to =
                    (accepted == links.len() || accepted > 0 && self.own() < peer).then_some(peer);
            }
            target.is_node |= self.links.leader_has(peer) == Some(true);
            // zenoh sends on the first link. If no relay counts its key ids, each withdrawal may have left one behind.
            let is_direct = |link: &Link| link.dst.protocol().as_str() != LOCAL_PROTOCOL;
            if !target.is_node && withdrawals() >= renewal && links.first().is_some_and(is_direct) {
                tracing::info!(
                    address = target.endpoint,
                    "renewing a connection to free the ids of its keys"
                );
                (target.needs_relay, target.yields_to) = (true, None);
                self.links.end_with(peer).await;
            }
            // A timeout only starts the next check.
            let _ = timeout(CHECK_INTERVAL, changed).await;
        }
    }

    /// Compares ports, because a wildcard listener accepts on any address. A Unix socket has no port.
    fn was_accepted(&self, link: &Link) -> bool {
        let port = |address: &str| address.rsplit_once(':')?.1.parse::<u16>().ok();
        self.runtime.get_locators().iter().any(|own| match port(own.address().as_str()) {
            Some(own) => port(link.src.address().as_str()) == Some(own),
            None => own.address() == link.src.address(),
        })
    }
}
