//! Decides when a connection is closed and opened again, to free the ids of keys that are no longer declared.
//!
//! Upstream cause: `Resource::decl_key` (zenoh, net/routing/dispatcher/resource.rs) assigns a 16-bit id to each key that it
//! declares on a connection, and keeps both until the connection closes. `get_next_local_id` (face.rs) searches all ids
//! for a free one, and never returns if there is none.

use zenoh_protocol::network::interest::{InterestMode, InterestOptions};
use zenoh_protocol::network::{DeclareBody, Interest, NetworkBody, NetworkMessage};

/// The unused ids at which a connection between nodes is renewed. The time that zenoh takes to free them grows
/// with the square of their number.
const BETWEEN_NODES: u32 = 4_096;
/// The same for other peers and routers, which may not retry their requests.
const WITH_OTHERS: u32 = 8_192;
/// The id at which a connection is closed even if all ids are in use. zenoh may have queued thousands more.
const LAST_ID: u16 = 56_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Renewal {
    NotNeeded,
    /// As soon as the connection is idle, because it loses the messages in flight.
    WhenIdle,
    Now,
    /// At once, although it may not help: nearly all ids are in use.
    Exhausted,
}

/// Returns an interest without its request for ids. A router or peer then assigns none on its connection to a client,
/// which therefore needs no renewal. Between equals, zenoh always assigns them.
pub(super) fn declined(interest: &Interest) -> Option<NetworkMessage> {
    let options = interest.options.keyexprs().then(|| interest.options - InterestOptions::KEYEXPRS)?;
    Some(NetworkBody::Interest(Interest { options, ..interest.clone() }).into())
}

/// The ids that one side of a connection has assigned.
#[derive(Debug, Default)]
pub(super) struct KeyIds {
    assigned: u32,
    highest: u16,
    /// The subscribers, queryables, tokens and interests that exist. Each uses at most one id.
    declared: u32,
}

impl KeyIds {
    pub(super) fn record(&mut self, message: &NetworkBody) {
        let change = match message {
            NetworkBody::Declare(declare) => self.record_declaration(&declare.body),
            NetworkBody::Interest(interest) => match interest.mode {
                InterestMode::Current => 0,
                InterestMode::Final => -1,
                InterestMode::Future | InterestMode::CurrentFuture => 1,
            },
            _ => 0,
        };
        self.declared = self.declared.saturating_add_signed(change);
    }

    /// Returns the change in the number of declarations.
    fn record_declaration(&mut self, body: &DeclareBody) -> i32 {
        match body {
            DeclareBody::DeclareKeyExpr(key) => {
                self.assigned = self.assigned.saturating_add(1);
                self.highest = self.highest.max(key.id);
            }
            DeclareBody::UndeclareKeyExpr(_) => self.assigned = self.assigned.saturating_sub(1),
            DeclareBody::DeclareFinal(_) => {}
            DeclareBody::DeclareSubscriber(_)
            | DeclareBody::DeclareQueryable(_)
            | DeclareBody::DeclareToken(_) => return 1,
            DeclareBody::UndeclareSubscriber(_)
            | DeclareBody::UndeclareQueryable(_)
            | DeclareBody::UndeclareToken(_) => return -1,
        }
        0
    }

    /// Some applications never reuse an id, so their highest one says nothing.
    pub(super) fn renewal_if_exhausted(&self) -> Renewal {
        if self.assigned >= LAST_ID.into() { Renewal::Now } else { Renewal::NotNeeded }
    }

    pub(super) fn renewal(&self, is_node: bool) -> Renewal {
        let limit = if is_node { BETWEEN_NODES } else { WITH_OTHERS };
        match self.assigned.saturating_sub(self.declared) / limit {
            _ if self.highest >= LAST_ID => Renewal::Exhausted,
            0 => Renewal::NotNeeded,
            1 => Renewal::WhenIdle,
            _ => Renewal::Now,
        }
    }
}
