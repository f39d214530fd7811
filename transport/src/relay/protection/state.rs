//! What all connections of a protected session share.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{Notify, watch};
use zenoh_protocol::core::{Locator, WhatAmI, ZenohIdProto};

use super::budget::Budget;
use crate::observer;
use crate::options::{Mode, SessionOptions};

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

#[derive(Debug)]
pub(crate) struct Protection {
    pub(super) is_router: bool,
    pub(super) budget: Budget,
    pub(super) slow_clients: AtomicU64,
    pub(super) renewals: AtomicU64,
    /// Whether the relay serves plain TCP even where nothing else requires it.
    pub(crate) relays_tcp: bool,
    /// The endpoints that gossip announces in place of the local socket.
    pub(crate) announced: OnceLock<Vec<Locator>>,
    /// The number of declarations that others have withdrawn.
    pub(crate) withdrawals: AtomicU64,
    /// Notified when the relay has closed the connection of a peer that is no node.
    pub(crate) peer_closed: Notify,
    pub(in crate::relay) turns_away: watch::Sender<bool>,
}

impl Protection {
    pub(in crate::relay) fn new(options: &SessionOptions, backlog_bytes: usize, relays_tcp: bool) -> Self {
        Protection {
            is_router: options.mode == Mode::Router,
            budget: Budget::new(backlog_bytes, !options.is_dialed && options.connect.is_empty()),
            slow_clients: AtomicU64::new(0),
            renewals: AtomicU64::new(0),
            relays_tcp,
            announced: OnceLock::new(),
            withdrawals: AtomicU64::new(0),
            peer_closed: Notify::new(),
            turns_away: watch::Sender::new(false),
        }
    }

    /// Returns whether a session reaches the other nodes only through this one, and so gains by connecting elsewhere.
    pub(in crate::relay) fn is_dependent(&self, id: ZenohIdProto, mode: WhatAmI) -> bool {
        (mode == WhatAmI::Client || mode == WhatAmI::Peer && self.is_router) && !observer::has(id)
    }

    pub(in crate::relay) fn stats(&self) -> ProtectionStats {
        ProtectionStats {
            backlog_bytes: self.budget.used(),
            slow_clients: self.slow_clients.load(Ordering::Relaxed),
            renewals: self.renewals.load(Ordering::Relaxed),
        }
    }
}
