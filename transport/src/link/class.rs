//! Who gets a message, and what it may wait for.

use std::fmt;

/// The id of a node, as shard 0 gives it; never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerId(pub u64);

impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// What a message may wait for. Nothing is ordered between two classes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Class {
    /// Votes and heartbeats: before everything else, sent at once, by a sender of its own. Always small.
    Control,
    /// Log entries.
    Log,
    /// Snapshots: behind log entries, with a quarter of a busy link.
    Bulk,
}

impl Class {
    /// One of its flows.
    pub fn flow(self, number: u64) -> Flow {
        Flow { class: self, number }
    }
}

/// Messages that keep their order, such as those of one group. Those of different flows take turns on a busy link, so
/// that none waits for a large one of another flow. A class alone is its flow 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Flow {
    /// The class.
    pub class: Class,
    /// Which flow of the class.
    pub number: u64,
}

impl From<Class> for Flow {
    fn from(class: Class) -> Self {
        class.flow(0)
    }
}
