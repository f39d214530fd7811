//! Detects a peer or router that continues a closed transport on a new connection. It still uses the key ids of the
//! earlier connection, which stand for other keys on this one, so its puts would reach other partitions.
//!
//! Upstream cause (zenoh issue 2806): `del_link` (zenoh-transport, unicast/universal/transport.rs) redials before it closes
//! the lost socket, which can linger for 10 s, and deletes the transport only afterwards. A link that opens meanwhile joins
//! that transport. Its sequence numbers continue, whereas those of a new transport begin as its handshake says.
//!
//! Such a connection is ignored, but not closed: the peer closes it when it deletes the transport. If it lost the link
//! earlier, it would delete the transport twice, and the second time unregister its next one.

use std::time::Duration;

use zenoh_protocol::core::{Priority, WhatAmI};
use zenoh_protocol::transport::TransportSn;

use super::batch::Batch;
use super::party::Party;

/// How long a new connection is examined. Longer than a socket lingers.
const EXAMINED: Duration = Duration::from_secs(15);

/// The first reliable frame of each priority.
#[derive(Debug)]
pub(super) struct FirstFrames {
    /// `None` if the connection is not examined.
    expected: Option<TransportSn>,
    seen: [bool; Priority::NUM],
}

impl FirstFrames {
    /// A client gets no key ids. zenoh-pico has no priorities, and shares its numbers between its connections.
    pub(super) fn of(party: &Party) -> Self {
        let is_examined = party.mode != WhatAmI::Client && party.format.control == Priority::Control;
        FirstFrames::new(party.initial_sn.filter(|_| is_examined))
    }

    pub(super) fn new(expected: Option<TransportSn>) -> Self {
        FirstFrames { expected, seen: [false; Priority::NUM] }
    }

    /// Returns whether a batch belongs to an earlier transport. `age` returns that of the connection.
    pub(super) fn is_resumed(&mut self, batch: &Batch<'_>, age: impl FnOnce() -> Duration) -> bool {
        let Some((expected, sn)) = self.expected.zip(batch.reliable_sn) else { return false };
        if std::mem::replace(&mut self.seen[batch.priority as usize], true) || sn == expected {
            return false;
        }
        age() < EXAMINED
    }
}
