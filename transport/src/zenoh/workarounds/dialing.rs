//! Keeps a session connected to its peers. One loop runs for each endpoint: while the session that answers there has no
//! connection with this one, it is dialed. The loop depends on no event, so no lost event can end it.
//!
//! Upstream cause: `closed_session` (zenoh, net/runtime/orchestrator.rs) redials only an endpoint that
//! `peers_connector_retry` has recorded, which it does after the transport has opened and may have closed again. It never
//! redials a peer that gossip has found, cannot be cancelled, and dials from both ends at once, although a new link can
//! then join the transport that the other end is closing (see [`links`](super::links)).

mod connect_list;
mod discovery;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use futures_util::future::select_ok;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use zenoh::internal::runtime::{Runtime, ZRuntime};
use zenoh_link::Link;
use zenoh_protocol::core::{Locator, WhatAmI, ZenohIdProto};

pub(crate) use self::connect_list::is_dialed_by_zenoh;
pub(crate) use self::discovery::Discovery;
use super::follower::sibling;
use super::links::{TransportGuard, number, was_accepted};
use crate::relay::{Route, Tunnels};
use crate::splicing;
use crate::unpoisoned::Unpoisoned;
use crate::zenoh::opening::with_idle_reactor;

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
/// How long a peer that only gossip has named is dialed: a node, and another peer while it answers.
const REMEMBERED: (Duration, Duration) = (Duration::from_secs(3600), Duration::from_secs(30));

pub(crate) struct Dialer {
    runtime: Runtime,
    links: Arc<TransportGuard>,
    tunnels: Arc<Tunnels>,
    listed: Mutex<BTreeMap<String, Listed>>,
    /// The loops of the peers that gossip has named.
    discovered: Mutex<HashMap<u128, AbortOnDropHandle<Option<()>>>>,
    /// Serializes the changes to zenoh's own list.
    changing: tokio::sync::Mutex<()>,
    closed: CancellationToken,
    /// Whether receiving threads can wait to send on the session. Otherwise they poll its sockets, which is quicker.
    forwards: bool,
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
}

impl Dialer {
    /// `opened` receives the id of each peer or router that connects. The dialer runs until it is closed.
    pub(crate) fn start(
        runtime: Runtime,
        links: Arc<TransportGuard>,
        tunnels: Arc<Tunnels>,
        opened: UnboundedReceiver<u128>,
        discovery: Discovery,
        forwards: bool,
    ) -> Arc<Self> {
        let dialer = Arc::new(Dialer {
            closed: runtime.get_cancellation_token().child_token(),
            runtime,
            links,
            tunnels,
            listed: Mutex::default(),
            discovered: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            forwards,
        });
        dialer.spawn(dialer.clone().discover(discovery)).detach();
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
        if !is_dialed_by_zenoh(&self.tunnels, &endpoint) {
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
        let is_done =
            |peer| self.is_own(peer) || self.is_spliced(peer) || !self.links.links_with(peer).is_empty();
        self.listed.lock().unpoisoned().values().all(|listed| listed.peer.is_some_and(is_done))
    }

    fn own(&self) -> u128 {
        u128::from_le_bytes(self.runtime.zid().to_le_bytes())
    }

    fn is_own(&self, peer: u128) -> bool {
        peer == self.own() || peer == sibling(self.own())
    }

    /// Returns whether the gateway connects to this session instead.
    fn is_spliced(&self, peer: u128) -> bool {
        splicing::joins(self.own(), peer) && self.tunnels.options().dials_client_ports()
    }

    /// Starts a loop for each peer that zenoh has dialed because gossip named it.
    async fn follow_gossip(this: Weak<Self>, mut opened: UnboundedReceiver<u128>) {
        while let Some((peer, this)) = opened.recv().await.zip(this.upgrade()) {
            let is_listed = this.listed.lock().unpoisoned().values().any(|listed| listed.peer == Some(peer));
            let dialed = this.links.links_with(peer).into_iter().find(|link| !this.was_accepted(link));
            let endpoint = dialed.map(|link| link.dst.to_string());
            if this.is_own(peer) {
                if let Some(endpoint) = endpoint {
                    let _changing = this.changing.lock().await;
                    connect_list::remove_resolving_to(&this.runtime, endpoint).await;
                }
                this.links.end_with(peer).await;
            } else if let Some(endpoint) = endpoint.filter(|it| !is_listed && Route::parse(it).is_some()) {
                let target = Target { endpoint, discovered: Some(peer), ..Target::default() };
                this.follow(peer, this.clone().keep_connected(target));
            }
        }
    }

    /// Dials the peers that gossip and scouting name, in place of zenoh.
    async fn discover(self: Arc<Self>, mut discovery: Discovery) {
        while let Some(neighbors) = discovery.next(self.own()).await {
            for neighbor in neighbors {
                if !self.is_own(neighbor.id) && self.links.links_with(neighbor.id).is_empty() {
                    self.follow(neighbor.id, self.clone().find(neighbor.id, neighbor.endpoints));
                }
            }
        }
    }

    /// Runs the loop of a discovered peer, unless it has one.
    fn follow(&self, peer: u128, task: impl Future<Output = ()> + Send + 'static) {
        let mut loops = self.discovered.lock().unpoisoned();
        loops.retain(|_, task| !task.is_finished());
        if loops.len() < self.tunnels.options().sessions {
            loops.entry(peer).or_insert_with(|| self.spawn(task));
        }
    }

    /// Keeps a peer connected at the first of its endpoints that answers.
    async fn find(self: Arc<Self>, peer: u128, endpoints: Vec<String>) {
        let (relayed, others): (Vec<_>, Vec<_>) =
            endpoints.into_iter().partition(|it| !it.starts_with("udp/") && Route::parse(it).is_some());
        let tunnels = &self.tunnels;
        let probes = relayed.iter().filter_map(|it| Route::parse(it)).map(|route| {
            Box::pin(async move {
                let answer = tunnels.identify(&route).await;
                tunnels.forget(&route);
                answer.filter(|(id, _)| number(id) == peer).map(|_| route.to_string()).ok_or(())
            })
        });
        let probes: Vec<_> = probes.collect();
        let found =
            if probes.is_empty() { None } else { select_ok(probes).await.ok().map(|(found, _)| found) };
        let is_listed = self.listed.lock().unpoisoned().values().any(|listed| listed.peer == Some(peer));
        match (found, ZenohIdProto::try_from(peer.to_le_bytes())) {
            (Some(endpoint), _) if !is_listed => {
                self.clone()
                    .keep_connected(Target { endpoint, discovered: Some(peer), ..Target::default() })
                    .await;
            }
            (None, Ok(id)) => {
                self.connect(id, others.iter().filter_map(|it| it.parse().ok()).collect()).await
            }
            _ => {}
        }
    }

    async fn keep_connected(self: Arc<Self>, mut target: Target) {
        let Some(route) = self.tunnels.route(&target.endpoint) else { return };
        let (mut peer, mut pause, mut lost) = (target.discovered, FIRST_PAUSE, Instant::now());
        loop {
            let began = Instant::now();
            if let Some(peer) = peer
                && self.await_loss(peer, &mut target).await
            {
                lost = Instant::now();
                pause = if began.elapsed() > SILENT_PAUSE { FIRST_PAUSE } else { pause };
            }
            let remembered = if target.is_node { REMEMBERED.0 } else { REMEMBERED.1 };
            if target.discovered.is_some() && lost.elapsed() > remembered {
                break;
            }
            let mut longest = SILENT_PAUSE;
            if let Some((id, mode)) = self.tunnels.identify(&route).await {
                let was_known = peer.replace(number(&id)) == Some(number(&id));
                if let Some(listed) = self.listed.lock().unpoisoned().get_mut(&target.endpoint) {
                    listed.peer = peer;
                }
                if self.is_own(number(&id)) || target.discovered.is_some() && !was_known {
                    break;
                }
                if self.is_spliced(number(&id)) {
                    // The next process at this endpoint may be of an earlier version.
                    sleep(SILENT_PAUSE).await;
                    while self.links.leader_has(number(&id)) == Some(true) {
                        sleep(SILENT_PAUSE).await;
                    }
                    continue;
                }
                if was_known && mode == WhatAmI::Router {
                    sleep(ROUTER_PAUSE.saturating_sub(lost.elapsed())).await;
                }
                if target.yields_to == peer {
                    sleep(YIELD_TIME).await;
                }
                // A node in `connect` may be the only source of gossip, and an older one does not echo it.
                let is_direct = mode == WhatAmI::Peer
                    && self.links.leader_has(number(&id)) == Some(true)
                    && !self.tunnels.options().connect.contains(&target.endpoint);
                match self.tunnels.locator(&route, is_direct) {
                    Ok((locator, _tunnel)) => self.connect(id, vec![locator]).await,
                    Err(error) => tracing::warn!(%route, %error, "failed to dial a peer"),
                }
                longest = REFUSED_PAUSE;
            } else if target.discovered.is_some() && !target.is_node {
                break;
            }
            let is_connected = peer.is_some_and(|peer| !self.links.links_with(peer).is_empty());
            sleep(if is_connected { FIRST_PAUSE } else { pause.min(longest) }).await;
            pause = longest.min(2 * pause);
        }
        self.tunnels.forget(&route);
    }

    /// Does nothing if the peer is connected already.
    async fn connect(&self, peer: ZenohIdProto, locators: Vec<Locator>) {
        self.links.await_room(peer, |_| false).await;
        // Only closing may cancel this, because zenoh would never dial that peer again.
        let (runtime, forwards) = (self.runtime.clone(), self.forwards);
        let connecting = async move {
            let opening = Box::pin(runtime.connect_peer(&peer, &locators));
            if forwards { with_idle_reactor(opening).await } else { opening.await }
        };
        // The caller sees the result in the links of the session.
        let _ = ZRuntime::Net.spawn(self.closed.clone().run_until_cancelled_owned(connecting)).await;
    }

    /// Waits until there is no connection with the peer, and returns whether there was one.
    async fn await_loss(&self, peer: u128, target: &mut Target) -> bool {
        let mut most_links = 0;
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
            // A timeout only starts the next check.
            let _ = timeout(CHECK_INTERVAL, changed).await;
        }
    }

    fn was_accepted(&self, link: &Link) -> bool {
        was_accepted(&self.runtime.get_locators(), link)
    }
}
