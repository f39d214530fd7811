//! The program that a node runs, and the formats that it reads.

use serde::{Deserialize, Serialize};

/// The formats that this program reads, as one number. It grows with each format that the version before can't read.
///
/// | | what came |
/// |---|---|
/// | 1 | version 0.1.0 |
/// | 2 | [quotas](super::limits::LimitsSpec) in the records of collections |
/// | 3 | combined rows in the data of partitions |
/// | 4 | quotas that the state machine enforces, and deletes of large objects in steps |
pub const FORMATS: u32 = BOUNDED_COMMANDS;

/// The first [`FORMATS`] with combined rows.
pub const COMBINED_ROWS: u32 = 3;

/// The first [`FORMATS`] with [`Upkeep::Limit`](crate::state::Upkeep::Limit).
pub const BOUNDED_COMMANDS: u32 = 4;

/// The program that a node runs, as the node says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Program {
    /// Its version; empty of a node that does not say it.
    pub version: String,
    /// Its [`FORMATS`]; 1 of a node that does not say it.
    pub formats: u32,
}

impl Default for Program {
    fn default() -> Self {
        Program { version: String::new(), formats: 1 }
    }
}

impl Program {
    /// This one.
    pub fn this() -> Self {
        Program { version: env!("CARGO_PKG_VERSION").to_owned(), formats: FORMATS }
    }

    /// Whether the node did not say what it runs.
    pub fn is_unknown(&self) -> bool {
        *self == Program::default()
    }
}
