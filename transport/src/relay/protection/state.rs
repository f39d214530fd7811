//! What all connections of a protected session share.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

use tokio::sync::{Notify, broadcast, watch};
use zenoh_protocol::core::{Locator, WhatAmI, ZenohIdProto};
use zenoh_protocol::network::NetworkMessage;

use super::branches::Branches;
use super::budget::Budget;
use super::gossip::Neighbor;
use super::probes::Probes;
use super::shared_keys::{Parties, SharedKeys};
use super::sockets::LocalSockets;
use super::subscriptions::{Subscriptions, Unknown};
use super::tokens::{GRACE_TIME, HOLD_TIME, SETTLING_TIME};
use crate::endpoint::LOCAL_PROTOCOL;
use crate::observer;
use crate::options::{Mode, SessionOptions};
use crate::relay::route::Route;
use crate::unpoisoned::Unpoisoned;

/// The messages of gossip that may wait for the dialer.
const GOSSIP_MESSAGES: usize = 1_024;
/// The links that bypass the relay, after which it also carries those to other nodes. Nothing records their
/// [shared keys](super::shared_keys), so each leaves several kilobytes when it closes.
const MAX_UNRELAYED_LINKS: u64 = 256;

/// The counters of a [protected](crate::relay::Gateway::protecting) session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProtectionStats {
    /// The part of the budget for slow clients that is in use.
    pub backlog_bytes: usize,
    /// Clients that were disconnected because that budget was used up.
    pub slow_clients: u64,
    /// Connections that were closed to free the ids of their keys.
    pub renewals: u64,
}

/// The [branches](super::branches) of a closed connection.
#[derive(Debug, Clone)]
pub(crate) struct Leftovers {
    pub(crate) since: tokio::time::Instant,
    pub(crate) branches: Arc<[String]>,
    /// The node at its other end, if that has to be told.
    pub(crate) node: Option<ZenohIdProto>,
}

impl Leftovers {
    /// How many may wait to be pruned.
    pub(crate) const QUEUED: usize = 4_096;
}

#[derive(Debug)]
pub(crate) struct Protection {
    pub(super) is_router: bool,
    pub(super) budget: Budget,
    pub(super) slow_clients: AtomicU64,
    pub(super) renewals: AtomicU64,
    /// Whether the relay serves plain TCP even where nothing else requires it.
    pub(crate) relays_tcp: bool,
    /// The ports of `listen` that the relay has bound.
    pub(crate) ports: OnceLock<Vec<Route>>,
    /// The endpoints that gossip announces in place of the local socket.
    pub(crate) announced: OnceLock<Vec<Locator>>,
    /// Whether all gossip passes a relay, so that the session can dial the [discovered](Protection::discovered) peers
    /// in place of zenoh.
    pub(crate) hears_all_gossip: bool,
    pub(crate) subscriptions: Arc<Subscriptions>,
    pub(crate) probes: Probes,
    pub(crate) sockets: LocalSockets,
    pub(crate) shared_keys: Parties,
    unrelayed_links: AtomicU64,
    /// Set if a connection could bypass the relay without being recognized.
    _unseen: Option<Unknown>,
    pub(crate) discovered: broadcast::Sender<Vec<Neighbor>>,
    pub(crate) leftovers: broadcast::Sender<Leftovers>,
    /// When the connections that are expected back were lost and have returned, by the id of the other session.
    awaited: Mutex<HashMap<u128, (Instant, Option<Instant>)>>,
    /// Notified when the relay has closed the connection of a peer that is no node.
    pub(crate) peer_closed: Notify,
    pub(in crate::relay) turns_away: watch::Sender<bool>,
}

impl Protection {
    pub(in crate::relay) fn new(options: &SessionOptions, backlog_bytes: usize, relays_tcp: bool) -> Self {
        let subscriptions = Arc::<Subscriptions>::default();
        let has_own_socket =
            options.listen.iter().chain(&options.connect).any(|it| it.starts_with(LOCAL_PROTOCOL));
        Protection {
            _unseen: (has_own_socket || options.mode == Mode::Client).then(|| subscriptions.unknown()),
            subscriptions,
            probes: Probes::default(),
            sockets: LocalSockets::default(),
            shared_keys: Parties::default(),
            unrelayed_links: AtomicU64::new(0),
            is_router: options.mode == Mode::Router,
            budget: Budget::new(backlog_bytes, !options.is_dialed && options.connect.is_empty()),
            slow_clients: AtomicU64::new(0),
            renewals: AtomicU64::new(0),
            relays_tcp,
            ports: OnceLock::new(),
            announced: OnceLock::new(),
            hears_all_gossip: relays_tcp && options.can_relay_gossip(),
            discovered: broadcast::Sender::new(GOSSIP_MESSAGES),
            leftovers: broadcast::Sender::new(Leftovers::QUEUED),
            awaited: Mutex::default(),
            peer_closed: Notify::new(),
            turns_away: watch::Sender::new(false),
        }
    }

    /// Returns whether a session reaches the other nodes only through this one, and so gains by connecting elsewhere.
    pub(in crate::relay) fn is_dependent(&self, id: ZenohIdProto, mode: WhatAmI) -> bool {
        (mode == WhatAmI::Client || mode == WhatAmI::Peer && self.is_router) && !observer::has(id)
    }

    pub(crate) fn discover(&self, neighbors: Vec<Neighbor>) {
        // An error means that no session is open. The next one receives the gossip again.
        let _ = self.discovered.send(neighbors);
    }

    /// Has the branches of a closed connection pruned, also by the `node` at its other end. A router has its own relay.
    pub(super) fn prune(&self, branches: Vec<String>, node: Option<ZenohIdProto>) {
        if branches.is_empty() {
            return;
        }
        let node = node.filter(|_| !self.is_router);
        let leftovers = Leftovers { since: tokio::time::Instant::now(), branches: branches.into(), node };
        // An error means that the session has closed, with its key tree.
        let _ = self.leftovers.send(leftovers);
    }

    /// Returns what zenoh must receive after the last link of a connection is lost, in order to free the connection.
    pub(crate) fn last_declarations(&self, keys: &Mutex<SharedKeys>) -> Vec<NetworkMessage> {
        let keys = std::mem::take(&mut *keys.lock().unpoisoned());
        let (last, mut branches) = (keys.into_declarations(), Branches::default());
        last.iter().for_each(|message| branches.record(&message.body));
        self.prune(Branches::distinct([branches]), None);
        last
    }

    /// Counts a link that bypasses the relay. Its subscriptions are unknown until the result is dropped.
    pub(crate) fn note_unrelayed_link(&self) -> Unknown {
        self.unrelayed_links.fetch_add(1, Ordering::Relaxed);
        self.subscriptions.unknown()
    }

    pub(in crate::relay) fn allows_unrelayed_links(&self) -> bool {
        self.unrelayed_links.load(Ordering::Relaxed) < MAX_UNRELAYED_LINKS
    }

    /// Holds the withdrawals of [tokens](super::tokens) for a moment, because this session is about to reconnect.
    pub(crate) fn await_return(&self, id: u128) {
        self.awaited.lock().unpoisoned().insert(id, (Instant::now(), None));
    }

    /// Ends the wait for sessions whose process is gone.
    pub(crate) fn stop_awaiting(&self, is_gone: impl Fn(u128) -> bool) {
        self.awaited.lock().unpoisoned().retain(|id, _| !is_gone(*id));
    }

    pub(super) fn note_return(&self, id: u128) {
        self.awaited
            .lock()
            .unpoisoned()
            .entry(id)
            .and_modify(|(_, returned)| *returned = Some(Instant::now()));
    }

    /// Returns whether an awaited session may not have declared its tokens again.
    pub(super) fn lacks_tokens(&self) -> bool {
        let awaited = self.awaited.lock().unpoisoned();
        awaited.values().any(|(lost, returned)| {
            lost.elapsed() < HOLD_TIME && returned.is_none_or(|at| at.elapsed() < SETTLING_TIME)
        })
    }

    pub(super) fn awaits_return(&self) -> bool {
        let mut awaited = self.awaited.lock().unpoisoned();
        awaited.retain(|_, (lost, returned)| {
            lost.elapsed() < HOLD_TIME && returned.is_none_or(|at| at.elapsed() < GRACE_TIME)
        });
        !awaited.is_empty()
    }

    pub(in crate::relay) fn stats(&self) -> ProtectionStats {
        ProtectionStats {
            backlog_bytes: self.budget.used(),
            slow_clients: self.slow_clients.load(Ordering::Relaxed),
            renewals: self.renewals.load(Ordering::Relaxed),
        }
    }
}
