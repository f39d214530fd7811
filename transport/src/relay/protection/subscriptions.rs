//! The subscriptions of all connections of a session, so that it publishes only what somebody wants.
//!
//! The relay records a declaration before zenoh receives it, so a new subscriber misses nothing that zenoh would deliver.
//! While any connection may want more than is recorded, nothing is known, and everything is published.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};

use zenoh::key_expr::OwnedKeyExpr;
use zenoh_protocol::core::{ExprId, WhatAmI, WireExpr};
use zenoh_protocol::network::{DeclareBody, Mapping, NetworkBody};

use super::key_index::KeyIndex;
use crate::unpoisoned::Unpoisoned;
use crate::{canonize, keyexpr};

/// The most subscriptions of one connection, and the longest key, that are recorded.
const MAX_SUBSCRIPTIONS: usize = 100_000;
const MAX_KEY_BYTES: usize = 2_048;
/// `INITIAL_INTEREST_ID` in zenoh's net/routing/hat/peer. Until a peer has answered it, zenoh sends it everything.
const INITIAL_INTEREST: u32 = 0;

#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    index: RwLock<KeyIndex>,
    /// Increases with each change of the index.
    version: AtomicU64,
    unknown: AtomicUsize,
}

/// Stands for a connection whose subscriptions are not known.
#[derive(Debug)]
pub(crate) struct Unknown(Arc<Subscriptions>);

impl Subscriptions {
    pub(crate) fn unknown(self: &Arc<Self>) -> Unknown {
        self.unknown.fetch_add(1, Ordering::SeqCst);
        Unknown(self.clone())
    }

    /// Returns a number that changes with the subscriptions, or `None` if they are not all known.
    pub(crate) fn version(&self) -> Option<u64> {
        (self.unknown.load(Ordering::SeqCst) == 0).then(|| self.version.load(Ordering::SeqCst))
    }

    /// Returns whether a known subscription matches.
    pub(crate) fn matches(&self, keys: &keyexpr) -> bool {
        self.index.read().unpoisoned().matches(keys)
    }

    fn change(&self, change: impl FnOnce(&mut KeyIndex)) {
        change(&mut self.index.write().unpoisoned());
        self.version.fetch_add(1, Ordering::SeqCst);
    }
}

impl Drop for Unknown {
    fn drop(&mut self) {
        self.0.unknown.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The subscriptions of one connection.
#[derive(Debug)]
pub(super) struct Subscriber {
    all: Arc<Subscriptions>,
    /// The keys to which the party and the session have assigned ids.
    theirs: HashMap<ExprId, String>,
    ours: HashMap<ExprId, String>,
    declared: HashMap<u32, OwnedKeyExpr>,
    /// Set until a peer has made its first declarations.
    opening: Option<Unknown>,
    /// Set for a router, which declares only on request, and after a declaration that was not recorded.
    incomplete: Option<Unknown>,
}

impl Subscriber {
    pub(super) fn new(all: &Arc<Subscriptions>, mode: WhatAmI) -> Self {
        Subscriber {
            all: all.clone(),
            theirs: HashMap::new(),
            ours: HashMap::new(),
            declared: HashMap::new(),
            opening: (mode == WhatAmI::Peer).then(|| all.unknown()),
            incomplete: (mode == WhatAmI::Router).then(|| all.unknown()),
        }
    }

    pub(super) fn received(&mut self, message: &NetworkBody) {
        let NetworkBody::Declare(declare) = message else { return };
        match &declare.body {
            _ if self.incomplete.is_some() => {}
            DeclareBody::DeclareKeyExpr(key) => {
                let keys = self.resolve(&key.wire_expr, Mapping::Sender);
                // zenoh keeps the first meaning of an id.
                self.theirs.entry(key.id).or_insert_with(|| keys.unwrap_or_default());
            }
            DeclareBody::UndeclareKeyExpr(key) => drop(self.theirs.remove(&key.id)),
            DeclareBody::DeclareSubscriber(subscriber) => {
                let keys =
                    self.resolve(&subscriber.wire_expr, Mapping::Sender).and_then(|it| canonize(it).ok());
                match (keys.map(OwnedKeyExpr::from), self.declared.get(&subscriber.id)) {
                    (Some(keys), Some(earlier)) if keys == *earlier => {}
                    (Some(keys), None) if self.declared.len() < MAX_SUBSCRIPTIONS => {
                        self.all.change(|index| index.add(&keys));
                        self.declared.insert(subscriber.id, keys);
                    }
                    _ => self.incomplete = Some(self.all.unknown()),
                }
            }
            DeclareBody::UndeclareSubscriber(subscriber) => {
                self.declared
                    .remove(&subscriber.id)
                    .inspect(|keys| self.all.change(|index| index.remove(keys)));
            }
            DeclareBody::DeclareFinal(_) if declare.interest_id == Some(INITIAL_INTEREST) => {
                self.opening = None
            }
            _ => {}
        }
    }

    pub(super) fn sent(&mut self, message: &NetworkBody) {
        let NetworkBody::Declare(declare) = message else { return };
        match &declare.body {
            DeclareBody::DeclareKeyExpr(key) if self.incomplete.is_none() => {
                let keys = self.resolve(&key.wire_expr, Mapping::Receiver);
                self.ours.insert(key.id, keys.unwrap_or_default());
            }
            DeclareBody::UndeclareKeyExpr(key) => drop(self.ours.remove(&key.id)),
            _ => {}
        }
    }

    /// Returns the key that a message leaves in use without an id of the party. Call it before [`Subscriber::received`].
    pub(super) fn key_without_id(&self, message: &DeclareBody) -> Option<String> {
        let keys = match message {
            _ if self.incomplete.is_some() => return None,
            DeclareBody::UndeclareKeyExpr(key) => return self.theirs.get(&key.id).cloned(),
            DeclareBody::DeclareSubscriber(it) => &it.wire_expr,
            DeclareBody::DeclareQueryable(it) => &it.wire_expr,
            DeclareBody::DeclareToken(it) => &it.wire_expr,
            _ => return None,
        };
        keys.has_suffix().then(|| self.resolve(keys, Mapping::Sender))?
    }

    /// `party` is the mapping that refers to the ids of the party. An id whose key is not known has an empty one.
    fn resolve(&self, keys: &WireExpr<'_>, party: Mapping) -> Option<String> {
        let ids = if keys.mapping == party { &self.theirs } else { &self.ours };
        let head = if keys.scope == 0 { "" } else { ids.get(&keys.scope).filter(|head| !head.is_empty())? };
        (head.len() + keys.suffix.len() <= MAX_KEY_BYTES).then(|| format!("{head}{}", keys.suffix))
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        if !self.declared.is_empty() {
            self.all.change(|index| self.declared.values().for_each(|keys| index.remove(keys)));
        }
    }
}

#[cfg(test)]
mod tests {
    use zenoh_protocol::network::declare::common::ext::WireExprType;
    use zenoh_protocol::network::declare::ext::{NodeIdType, QoSType};
    use zenoh_protocol::network::{
        Declare, DeclareFinal, DeclareKeyExpr, DeclareSubscriber, UndeclareSubscriber,
    };

    use super::*;

    fn message(body: DeclareBody) -> NetworkBody {
        let interest_id = matches!(body, DeclareBody::DeclareFinal(_)).then_some(INITIAL_INTEREST);
        let (ext_qos, ext_nodeid) = (QoSType::DECLARE, NodeIdType::DEFAULT);
        NetworkBody::Declare(Declare { interest_id, ext_qos, ext_tstamp: None, ext_nodeid, body })
    }

    fn subscribe(id: u32, scope: ExprId, suffix: &'static str, mapping: Mapping) -> NetworkBody {
        let wire_expr = WireExpr { scope, suffix: suffix.into(), mapping };
        message(DeclareBody::DeclareSubscriber(DeclareSubscriber { id, wire_expr }))
    }

    #[test]
    fn a_subscription_lasts_until_it_or_its_connection_ends() {
        let all = Arc::<Subscriptions>::default();
        let wanted = || ["theirs/a", "ours/a", "other/a"].map(|key| all.matches(keyexpr::new(key).unwrap()));
        let name = |key: &'static str| {
            message(DeclareBody::DeclareKeyExpr(DeclareKeyExpr { id: 1, wire_expr: key.into() }))
        };
        let mut peer = Subscriber::new(&all, WhatAmI::Peer);
        peer.received(&name("theirs"));
        peer.sent(&name("ours"));
        peer.received(&subscribe(1, 1, "/*", Mapping::Sender));
        assert_eq!((all.version(), wanted()), (None, [true, false, false]));
        peer.received(&message(DeclareBody::DeclareFinal(DeclareFinal)));
        let before = all.version().unwrap();
        peer.received(&subscribe(2, 1, "/a", Mapping::Receiver));
        peer.received(&message(DeclareBody::UndeclareSubscriber(UndeclareSubscriber {
            id: 1,
            ext_wire_expr: WireExprType::null(),
        })));
        assert_eq!((all.version().unwrap() > before, wanted()), (true, [false, true, false]));
        peer.received(&subscribe(3, 9, "/a", Mapping::Sender));
        assert_eq!(all.version(), None);
        drop(peer);
        assert_eq!((all.version().is_some(), wanted()), (true, [false; 3]));
        let _router = Subscriber::new(&all, WhatAmI::Router);
        assert_eq!(all.version(), None);
    }
}
