//! The rules that decide whether a collection accepts the writes of a mirror.

use std::fmt;

use serde::{Deserialize, Serialize};

/// One grant of a mirror's lock. A partition accepts only the writes of the last grant that took it over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Fence {
    /// Identifies the sequence of tokens, which restarts if the collection of the lock is created again.
    pub sequence: u64,
    /// The fencing token of the lock.
    pub token: u64,
}

/// How a mirror takes over a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Takeover {
    /// The objects that other clients have written stay protected from the mirror.
    Keep,
    /// The mirror may replace all present objects.
    Overwrite,
}

/// Who may write to a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CollectionRole {
    /// Clients and mirrors.
    #[default]
    Open,
    /// Only mirrors.
    Standby,
    /// Only clients.
    Promoted,
}

impl Fence {
    /// Parses `SEQUENCE.TOKEN`.
    pub fn parse(text: &str) -> Option<Self> {
        let (sequence, token) = text.split_once('.')?;
        Some(Fence { sequence: sequence.parse().ok()?, token: token.parse().ok()? })
    }

    /// Returns whether a partition with the fence `present` accepts a command of this grant.
    pub fn passes(self, present: Option<Fence>, takeover: Option<Takeover>) -> bool {
        match takeover {
            Some(_) => present.is_none_or(|last| last.sequence != self.sequence || last.token <= self.token),
            None => present == Some(self),
        }
    }

    /// Returns the parameters of a packed transaction of this grant.
    pub fn parameters(self, takeover: Option<Takeover>) -> impl Iterator<Item = (&'static str, String)> {
        let takeover = takeover.map(|takeover| ("takeover", takeover.name().to_owned()));
        [("fence", self.to_string())].into_iter().chain(takeover)
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.sequence, self.token)
    }
}

impl Takeover {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        [Takeover::Keep, Takeover::Overwrite].into_iter().find(|takeover| takeover.name() == text)
    }

    fn name(self) -> &'static str {
        match self {
            Takeover::Keep => "keep",
            Takeover::Overwrite => "overwrite",
        }
    }
}
