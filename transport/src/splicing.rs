//! Decides how two nodes in `peer` mode with access control connect their client ports.
//!
//! If both can, a gateway splices their client sessions, so that the clients of one reach those of the other. Otherwise,
//! as before version 0.5, each logs in at the other with a second session, which serves only the node's own keys. Both ways
//! together would deliver each request twice. The zenoh ids tell which one applies, because they are all that the two
//! sides know of each other before they connect.

use crate::options::SessionOptions;

/// Bits 64 to 95 of the ids of a node that splices.
const MARK: u32 = 0x5b11_ce08;

pub(crate) fn is_marked(id: u128) -> bool {
    (id >> 64) as u32 == MARK
}

/// Returns whether the client sessions of the nodes with these ids are spliced.
pub(crate) fn joins(one: u128, other: u128) -> bool {
    is_marked(one) && is_marked(other)
}

impl SessionOptions {
    /// Gives the session between the nodes an id that announces that its node splices.
    #[must_use]
    pub fn marked_for_splicing(mut self) -> Self {
        let random = uuid::Uuid::new_v4().as_u128() & !(u128::from(u32::MAX) << 64);
        self.set("id", format!("{:x}", 1 << 127 | random | u128::from(MARK) << 64).into());
        self
    }

    /// Returns whether this is the second session, with which a node logs in at the client ports of the others.
    pub(crate) fn dials_client_ports(&self) -> bool {
        !self.identities.is_empty() && self.listen.is_empty() && !self.is_between_nodes()
    }
}
