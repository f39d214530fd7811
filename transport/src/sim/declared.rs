//! The declarations of a session.

use std::fmt;
use std::sync::Arc;

use super::state::{SimNetwork, Tokens};
use crate::KeyExpr;
use crate::session::Declaration;
use crate::unpoisoned::Unpoisoned;

/// Removes a declaration when dropped.
pub(super) struct Undeclare {
    pub(super) network: Arc<SimNetwork>,
    pub(super) node: usize,
    pub(super) id: u64,
}

impl Declaration for Undeclare {}

impl fmt::Debug for Undeclare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Undeclare").field("node", &self.node).field("id", &self.id).finish_non_exhaustive()
    }
}

impl Drop for Undeclare {
    fn drop(&mut self) {
        // Drop the removed values outside the lock: their destructors may call back into the network.
        let removed = {
            let mut state = self.network.lock();
            let declared = &mut state.nodes[self.node].declared;
            (
                declared.servers.remove(&self.id),
                declared.subscribers.remove(&self.id),
                declared.tokens.remove(&self.id),
                declared.watchers.remove(&self.id),
            )
        };
        if removed.2.is_some() {
            self.network.presence_changed(self.node);
        }
    }
}

impl SimNetwork {
    /// Notifies every session that can see this one, after the link latency.
    pub(super) fn presence_changed(self: &Arc<Self>, node: usize) {
        let observers: Vec<_> = {
            let mut state = self.lock();
            let others = 0..state.nodes.len();
            others
                .filter(|other| !state.nodes[*other].declared.watchers.is_empty())
                .collect::<Vec<_>>()
                .into_iter()
                .map(|other| (other, state.latency(node, other)))
                .collect()
        };
        for (observer, latency) in observers {
            self.after(latency, move |network| network.refresh(observer));
        }
    }

    /// Reports presence changes to the watchers of a session, in key order.
    pub(super) fn refresh(&self, node: usize) {
        let watchers: Vec<_> = self.lock().nodes[node].declared.watchers.values().cloned().collect();
        for watcher in watchers {
            // Held while the handler runs, so that it sees the changes in order.
            let mut known = watcher.known.lock().unpoisoned();
            let visible = self.lock().visible(node, &watcher.key);
            let without = |one: &Tokens, other: &Tokens| -> Vec<KeyExpr<'static>> {
                one.iter().filter(|(key, _)| !other.contains_key(*key)).map(|(_, key)| key.clone()).collect()
            };
            let (gone, new) = (without(&known, &visible), without(&visible, &known));
            *known = visible;
            gone.into_iter().for_each(|key| (watcher.handler)(key, false));
            new.into_iter().for_each(|key| (watcher.handler)(key, true));
        }
    }
}
