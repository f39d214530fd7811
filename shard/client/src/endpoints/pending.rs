//! The requests and watches that depend on the client's node, and when each is due for a check.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use odgm_shard_protocol::protocol::Code;
use odgm_storage_base::unpoisoned::Unpoisoned;
use odgm_transport::KeyExpr;

use crate::failover::{CHECK_INTERVAL, OVERDUE, is_served};

/// Everything that is [`Pending`] on one session.
#[derive(Debug, Clone, Default)]
pub(super) struct Registry(Arc<Mutex<Entries>>);

#[derive(Debug, Default)]
struct Entries {
    last_id: u64,
    by_id: HashMap<u64, Entry>,
    is_closed: bool,
}

#[derive(Debug)]
struct Entry {
    key: KeyExpr<'static>,
    due: Instant,
    has_ended: bool,
}

/// A request or a watch. If it is dropped unserved, it is checked once more, so that a client whose timeouts are short
/// moves too. The default, for a client that cannot move, does nothing.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    entry: Option<(Registry, u64)>,
    is_served: bool,
}

impl Registry {
    pub(super) fn add(&self, key: KeyExpr<'static>) -> Pending {
        let entry = Entry { key, due: Instant::now() + OVERDUE, has_ended: false };
        let entries = &mut *self.0.lock().unpoisoned();
        entries.last_id += 1;
        entries.by_id.insert(entries.last_id, entry);
        Pending { entry: Some((self.clone(), entries.last_id)), is_served: false }
    }

    /// Offers each key that is due to `check`, which returns whether it has started a check.
    pub(super) fn offer_due(&self, mut check: impl FnMut(&KeyExpr<'static>) -> bool) {
        let now = Instant::now();
        self.0.lock().unpoisoned().by_id.retain(|_, entry| {
            let is_due = now >= entry.due;
            if is_due && check(&entry.key) {
                entry.due = now + CHECK_INTERVAL;
            }
            !(is_due && entry.has_ended)
        });
    }

    /// Notes that nothing is checked any more.
    pub(super) fn close(&self) {
        self.0.lock().unpoisoned().is_closed = true;
    }
}

impl Pending {
    pub(crate) fn served(&mut self) {
        self.is_served = true;
    }

    pub(crate) fn refused(&mut self, code: Code) {
        self.is_served = is_served(code);
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        let Some((registry, id)) = &self.entry else { return };
        let mut entries = registry.0.lock().unpoisoned();
        if self.is_served || entries.is_closed {
            entries.by_id.remove(id);
        } else if let Some(entry) = entries.by_id.get_mut(id) {
            entry.has_ended = true;
        }
    }
}
