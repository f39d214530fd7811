//! Options of a divergent shard.

use std::time::Duration;

use crate::replication::WriteOptions;

/// When replicas exchange missing entries, and how long they keep tombstones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExchangePolicy {
    /// Every interval. A tombstone is kept until every replica of the placement has it. Used by `mst`.
    EachInterval,
    /// When a replica becomes reachable, and after a send failed. A tombstone is kept for a fixed time. Used
    /// by `eventual`.
    OnReconnect {
        /// How long a tombstone is kept.
        retain: Duration,
    },
}

/// Options of a divergent shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MstOptions {
    /// The initial exchange policy.
    pub policy: ExchangePolicy,
    /// The interval between exchanges.
    pub interval: Duration,
    /// Options for writing commands.
    pub writes: WriteOptions,
}

impl MstOptions {
    /// Returns the options for a policy, with an interval of one second.
    pub fn new(policy: ExchangePolicy, writes: WriteOptions) -> Self {
        MstOptions { policy, interval: Duration::from_secs(1), writes }
    }
}
