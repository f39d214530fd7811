//! Decides when a connection is closed and opened again, to free the ids of keys that are no longer declared.
//!
//! Upstream cause: `Resource::decl_key` (zenoh, net/routing/dispatcher/resource.rs) assigns a 16-bit id to each key that it
//! declares on a connection, and keeps both until the connection closes. `get_next_local_id` (face.rs) searches all ids
//! for a free one, and never returns if there is none.

use zenoh_protocol::network::DeclareBody;

/// The unused ids at which a connection between nodes is renewed. The time that zenoh takes to free them grows
/// with the square of their number.
const BETWEEN_NODES: u32 = 4_096;
/// The same for other programs, which may not retry their requests.
pub(crate) const WITH_OTHERS: u32 = 8_192;
/// The id at which a connection is closed even if all ids are in use. zenoh may have queued thousands more.
const LAST_ID: u16 = 56_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Renewal {
    NotNeeded,
    /// As soon as the connection is idle, because it loses the messages in flight.
    WhenIdle,
    Now,
}

/// The ids that one side of a connection has assigned.
#[derive(Debug, Default)]
pub(super) struct KeyIds {
    assigned: u32,
    highest: u16,
    /// The subscribers, queryables and tokens that exist. Each uses at most one id.
    declared: u32,
}

impl KeyIds {
    pub(super) fn record(&mut self, body: &DeclareBody) {
        match body {
            DeclareBody::DeclareKeyExpr(key) => {
                self.assigned = self.assigned.saturating_add(1);
                self.highest = self.highest.max(key.id);
            }
            DeclareBody::UndeclareKeyExpr(_) => self.assigned = self.assigned.saturating_sub(1),
            DeclareBody::DeclareFinal(_) => {}
            body if is_withdrawal(body) => self.declared = self.declared.saturating_sub(1),
            _ => self.declared = self.declared.saturating_add(1),
        }
    }

    /// Some applications never reuse an id, so their highest one says nothing.
    pub(super) fn renewal_if_exhausted(&self) -> Renewal {
        if self.assigned >= LAST_ID.into() { Renewal::Now } else { Renewal::NotNeeded }
    }

    pub(super) fn renewal(&self, is_node: bool) -> Renewal {
        let limit = if is_node { BETWEEN_NODES } else { WITH_OTHERS };
        match self.assigned.saturating_sub(self.declared) / limit {
            _ if self.highest >= LAST_ID => Renewal::Now,
            0 => Renewal::NotNeeded,
            1 => Renewal::WhenIdle,
            _ => Renewal::Now,
        }
    }
}

pub(super) fn is_withdrawal(body: &DeclareBody) -> bool {
    matches!(
        body,
        DeclareBody::UndeclareSubscriber(_)
            | DeclareBody::UndeclareQueryable(_)
            | DeclareBody::UndeclareToken(_)
    )
}
