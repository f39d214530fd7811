//! Fault settings and statistics of the simulated network.

use std::ops::RangeInclusive;
use std::time::Duration;

/// The messages that [`Faults`] apply to. Presence belongs to the link itself and is never lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// Messages published with [`crate::session::Congestion::Drop`].
    Droppable,
    /// All publications, including the links between nodes.
    Publications,
    /// Publications, queries and replies.
    Everything,
}

/// The faults injected on every link.
#[derive(Debug, Clone, PartialEq)]
pub struct Faults {
    /// Time that a message spends in flight.
    pub latency: RangeInclusive<Duration>,
    /// Fraction of messages that are lost, 0..=1.
    pub loss: f64,
    /// Fraction of messages that arrive twice, 0..=1.
    pub duplicate: f64,
    /// Fraction of messages that arrive out of order, with up to four times the latency, 0..=1.
    pub reorder: f64,
    /// Bandwidth of each direction of a link, in payload bytes per second, shared in send order regardless of
    /// priority. `None` is unlimited.
    pub rate: Option<u64>,
    /// The messages subject to loss, duplication and reordering.
    pub scope: Scope,
    /// How long a link may be blocked before it closes.
    pub lease: Duration,
    /// Time that a closed link takes to reopen.
    pub reconnect: RangeInclusive<Duration>,
}

impl Default for Faults {
    /// A fault-free local network with the lease and retry intervals of a node's sessions.
    fn default() -> Self {
        Faults {
            latency: Duration::from_micros(100)..=Duration::from_millis(1),
            loss: 0.0,
            duplicate: 0.0,
            reorder: 0.0,
            rate: None,
            scope: Scope::Publications,
            lease: Duration::from_secs(2),
            reconnect: Duration::from_millis(200)..=Duration::from_secs(2),
        }
    }
}

/// Message counters of the network.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SimStats {
    /// Messages handed to their receiver.
    pub delivered: u64,
    /// Messages lost by faults or by a link that closed.
    pub lost: u64,
    /// Messages that were delivered a second time.
    pub duplicated: u64,
    /// Messages delivered out of order.
    pub reordered: u64,
}
