//! Applies the rules for declarations and gossip to the messages of one connection.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use tokio::sync::watch;
use zenoh_protocol::core::{WhatAmI, ZenohIdProto};
use zenoh_protocol::network::interest::InterestMode;
use zenoh_protocol::network::{Declare, NetworkBody, NetworkMessage};

use super::branches::Branches;
use super::declarations;
use super::gossip::{self, Neighbors};
use super::key_ids::{self, KeyIds, Renewal};
use super::party::Party;
use super::probes::Probed;
use super::shared_keys::SharedKeys;
use super::state::Protection;
use super::subscriptions::Subscriber;
use super::tokens::Tokens;
use crate::unpoisoned::Unpoisoned;

pub(super) type NodeTest<'a> = &'a (dyn Fn(ZenohIdProto) -> bool + Send + Sync);

pub(super) struct Inspector<'a> {
    protection: &'a Protection,
    party: &'a Party,
    is_running_node: NodeTest<'a>,
    is_node: AtomicBool,
    /// Only for a party that learns of all tokens through this session.
    tokens: Option<Mutex<Tokens>>,
    /// Of the received and of the sent messages.
    branches: Mutex<[Branches; 2]>,
    subscriber: Mutex<Subscriber>,
    shared_keys: Arc<Mutex<SharedKeys>>,
    /// Only for a peer or router.
    pub(super) probed: Option<Arc<Probed>>,
    pub(super) renewal: watch::Sender<Renewal>,
}

/// What the messages in one direction have established.
#[derive(Default)]
pub(super) struct Direction {
    ids: KeyIds,
    neighbors: Neighbors,
    pub(super) asks_for_tokens: bool,
}

impl<'a> Inspector<'a> {
    pub(super) fn new(protection: &'a Protection, party: &'a Party, is_running_node: NodeTest<'a>) -> Self {
        Inspector {
            protection,
            party,
            is_running_node,
            is_node: AtomicBool::new(false),
            tokens: protection.is_dependent(party.id, party.mode).then(Mutex::default),
            branches: Mutex::default(),
            subscriber: Subscriber::new(&protection.subscriptions, party.mode).into(),
            shared_keys: protection.shared_keys.of(party.id),
            probed: (party.mode != WhatAmI::Client).then(|| protection.probes.connect(party.id)),
            renewal: watch::Sender::new(Renewal::NotNeeded),
        }
    }

    /// A node may connect to the client port before the cluster port, and outlast its connection there.
    pub(super) fn is_node(&self) -> bool {
        let is_node = self.is_node.load(Ordering::Relaxed)
            || self.party.mode != WhatAmI::Client && (self.is_running_node)(self.party.id);
        self.is_node.store(is_node, Ordering::Relaxed);
        is_node
    }

    /// Returns what zenoh receives in place of a message, or `None` to keep it.
    pub(super) fn received(
        &self,
        message: &NetworkBody,
        state: &mut Direction,
    ) -> Option<Vec<NetworkMessage>> {
        state.ids.record(message);
        self.branches.lock().unpoisoned()[0].record(message);
        let mut subscriber = self.subscriber.lock().unpoisoned();
        if let NetworkBody::Declare(Declare { body, .. }) = message {
            self.shared_keys.lock().unpoisoned().record(body, subscriber.key_without_id(body));
        }
        subscriber.received(message);
        drop(subscriber);
        // Applications also assign ids to their publishers, which look unused.
        self.renew(&state.ids, |is_node| match is_node || self.party.mode == WhatAmI::Router {
            true => state.ids.renewal(is_node),
            false => state.ids.renewal_if_exhausted(),
        });
        match message {
            NetworkBody::Interest(interest) => {
                state.asks_for_tokens |= self.tokens.is_some()
                    && interest.mode == InterestMode::Current
                    && interest.options.tokens();
                Some(vec![key_ids::declined(interest)?])
            }
            NetworkBody::OAM(states) if self.protection.hears_all_gossip => {
                self.protection.discover(state.neighbors.read(states));
                None
            }
            NetworkBody::Declare(declare) => {
                self.tokens.as_ref().inspect(|tokens| tokens.lock().unpoisoned().received(&declare.body));
                self.protection
                    .is_router
                    .then(|| declarations::corrected(declare, self.party.mode))?
                    .map(messages)
            }
            _ => self.probed.as_ref()?.take_answer(message).then(Vec::new),
        }
    }

    /// Returns what the party receives in place of a message, or `None` to keep it.
    pub(super) fn sent(&self, message: &NetworkBody, state: &mut Direction) -> Option<Vec<NetworkMessage>> {
        state.ids.record(message);
        self.branches.lock().unpoisoned()[1].record(message);
        self.subscriber.lock().unpoisoned().sent(message);
        self.renew(&state.ids, |is_node| state.ids.renewal(is_node));
        match message {
            NetworkBody::Interest(interest) => Some(vec![key_ids::declined(interest)?]),
            NetworkBody::OAM(states) => {
                let corrected = gossip::corrected(states, self.protection.announced.get()?);
                let echo = self.is_node().then(|| gossip::echo(&state.neighbors.read(states))).flatten();
                Some([corrected.unwrap_or_else(|| message.clone().into())].into_iter().chain(echo).collect())
            }
            NetworkBody::Declare(declare) => {
                let mut tokens = self.tokens.as_ref()?.lock().unpoisoned();
                tokens.sent(declare, self.protection.awaits_return(), Instant::now()).map(messages)
            }
            _ => None,
        }
    }

    pub(super) fn holds_withdrawals(&self) -> bool {
        self.tokens.as_ref().is_some_and(|tokens| tokens.lock().unpoisoned().is_holding())
    }

    /// Removes the held withdrawals that are due.
    pub(super) fn release_withdrawals(&self) -> Vec<NetworkMessage> {
        let Some(tokens) = &self.tokens else { return Vec::new() };
        messages(tokens.lock().unpoisoned().release(self.protection.awaits_return(), Instant::now()))
    }

    fn renew(&self, ids: &KeyIds, decide: impl FnOnce(bool) -> Renewal) {
        // The rule for nodes is the strictest, and the test for a node takes a lock.
        if ids.renewal(true) != Renewal::NotNeeded {
            let renewal = decide(self.is_node());
            self.renewal.send_if_modified(|due| std::mem::replace(due, renewal.max(*due)) < renewal);
        }
    }
}

impl Drop for Inspector<'_> {
    fn drop(&mut self) {
        let branches = Branches::distinct(std::mem::take(&mut *self.branches.lock().unpoisoned()));
        self.protection.prune(branches, self.is_node.load(Ordering::Relaxed).then_some(self.party.id));
    }
}

fn messages(declarations: Vec<Declare>) -> Vec<NetworkMessage> {
    declarations.into_iter().map(|declare| NetworkBody::Declare(declare).into()).collect()
}
