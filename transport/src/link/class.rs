//! Message addressing and priority classes.

use std::fmt;

/// The id of a node, assigned by shard 0; never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerId(pub u64);

impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// The priority class of a message. There is no ordering between classes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Class {
    /// Votes and heartbeats: highest priority, sent immediately by a dedicated sender. Always small.
    Control,
    /// Log entries.
    Log,
    /// Snapshots: lower priority than log entries, with a quarter of a busy link.
    Bulk,
}

impl Class {
    /// Returns a flow of this class.
    pub fn flow(self, number: u64) -> Flow {
        Flow { class: self, number }
    }
}

/// An ordered stream of messages, such as those of one group. Flows take turns on a busy link, so that no
/// flow waits for a large message of another. A bare class means its flow 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Flow {
    /// The class.
    pub class: Class,
    /// The flow number within the class.
    pub number: u64,
}

impl From<Class> for Flow {
    fn from(class: Class) -> Self {
        class.flow(0)
    }
}
