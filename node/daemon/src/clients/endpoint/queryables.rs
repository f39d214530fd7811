//! Repeats the declarations of queryables for a router that has just connected.
//!
//! Upstream cause: when another router withdraws a key that this one also serves, as after a change of leader,
//! `unregister_queryable` (zenoh 1.10.2, net/routing/hat/router/queries.rs) removes it from the keys that are sent to
//! new routers. Changing its `complete` flag adds it again. Withdrawing it instead can make those routers panic.

use std::sync::{Arc, Mutex, Weak};

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::{KeyExpr, Result, Session};

use super::declared::Redeclare;

#[derive(Debug, Clone)]
pub(super) struct Queryable {
    pub(super) key: KeyExpr<'static>,
    pub(super) complete: bool,
    pub(super) slot: Weak<dyn Redeclare>,
}

#[derive(Debug, Default)]
pub(super) struct Queryables(Mutex<Vec<Queryable>>);

impl Queryables {
    pub(super) fn add(&self, queryable: Queryable) {
        let mut all = self.0.lock().unpoisoned();
        if all.len() == all.capacity() {
            all.retain(|known| known.slot.strong_count() > 0);
        }
        all.push(queryable);
    }

    /// Inverts the flag of each key for a moment, in which a query may end without a reply.
    pub(super) fn repeat(&self, listener: &dyn Session) -> Result<()> {
        let all = self.0.lock().unpoisoned().clone();
        for Queryable { key, complete, slot } in all {
            let Some(slot) = slot.upgrade() else { continue };
            let _inverted = listener.serve(&key, !complete, Arc::new(drop))?;
            if complete {
                slot.undeclare(false);
                slot.declare_on(listener)?;
            }
        }
        Ok(())
    }
}
