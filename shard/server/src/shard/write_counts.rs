//! What became of the recent writes to each collection. A node derives its problems from these counts, because it
//! cannot read the metrics back: their recorder belongs to the process, which may embed several nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_storage::unpoisoned::Unpoisoned;

/// What became of a write. A loss has its reason, such as `quota`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriteResult {
    /// A captured sample was stored.
    Captured,
    /// A captured sample was dropped.
    Dropped(&'static str),
    /// A plain put or delete was refused, or a setting of the collection refused a command.
    Refused(&'static str),
}

/// The counts of all collections of a node.
#[derive(Debug, Default)]
pub struct WriteCounts(Mutex<BTreeMap<(CollectionName, WriteResult), u64>>);

impl WriteCounts {
    /// Returns the counts since the last call. None of them is 0.
    pub fn take(&self) -> BTreeMap<(CollectionName, WriteResult), u64> {
        std::mem::take(&mut self.0.lock().unpoisoned())
    }

    pub(super) fn of(self: &Arc<Self>, collection: &CollectionName) -> CollectionCounts {
        CollectionCounts { collection: collection.clone(), all: self.clone() }
    }
}

/// Counts for one collection.
#[derive(Debug)]
pub(super) struct CollectionCounts {
    pub(super) collection: CollectionName,
    all: Arc<WriteCounts>,
}

impl CollectionCounts {
    pub(super) fn add(&self, result: WriteResult, writes: usize) {
        if writes > 0 {
            *self.all.0.lock().unpoisoned().entry((self.collection.clone(), result)).or_default() +=
                writes as u64;
        }
    }
}

/// Returns the reason if a setting of the collection caused a refusal, which lasts until an operator acts.
pub(super) fn refusing_setting(refused: &Refusal) -> Option<&'static str> {
    match refused.code {
        Code::Quota => Some("quota"),
        Code::Busy if refused.facts.contains_key("limit") => Some("write_rate"),
        Code::ReadOnly if refused.facts.contains_key("standby") => Some("standby"),
        _ => None,
    }
}

/// Returns the reason for any refusal of a plain put or delete.
pub(super) fn reason_of(refused: &Refusal) -> &'static str {
    refusing_setting(refused).unwrap_or_else(|| match refused.code {
        Code::ReadOnly => "disk_full",
        // A restore and a repartition name themselves in a fact.
        Code::Busy if refused.facts.is_empty() => "overload",
        code if code.is_failure() => "unavailable",
        _ => "invalid",
    })
}
