//! The oracle's history: client operations on objects and their results, as JSON lines.

use std::io::{BufRead, Write};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::coordination::Observation;

/// A client action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Sets a value that no other operation sets.
    Put {
        /// The value.
        value: String,
        /// The precondition.
        condition: Wanted,
    },
    /// Deletes the object.
    Delete {
        /// The required revision.
        if_revision: Option<u64>,
    },
    /// Adds to a number.
    Increment {
        /// The amount to add.
        by: i64,
    },
    /// Reads, linearizably.
    Read,
}

/// The precondition of a put.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Wanted {
    /// No precondition.
    Nothing,
    /// The object has this revision.
    Revision(u64),
    /// The object does not exist.
    Absent,
    /// The object exists.
    Present,
}

/// The result that a client received.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// The outcome is unknown: the operation may take effect at any time after its call, or never.
    Unknown,
    /// The operation was rejected before execution and never takes effect.
    Refused,
    /// The operation took effect.
    Done {
        /// The object's revision after the operation.
        revision: u64,
        /// The new value of an increment.
        value: Option<String>,
    },
    /// The value that was read.
    Value {
        /// The value.
        value: String,
        /// The object's revision.
        revision: u64,
    },
    /// `NOT_FOUND`, from a read or a precondition.
    Absent,
    /// `CONFLICT`: the object has this revision, 0 when it does not exist.
    Conflict {
        /// The current revision.
        revision: u64,
    },
    /// `EXISTS`.
    Exists {
        /// The current revision.
        revision: u64,
    },
}

impl Answer {
    /// Returns whether the result guarantees that nothing was changed.
    pub fn refuses(&self) -> bool {
        match self {
            Answer::Refused | Answer::Absent | Answer::Conflict { .. } | Answer::Exists { .. } => true,
            Answer::Unknown | Answer::Done { .. } | Answer::Value { .. } => false,
        }
    }
}

/// An operation of a client on one object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The client's id.
    pub client: u64,
    /// The name of the object.
    pub object: String,
    /// The requested action.
    pub action: Action,
    /// Time of the call, in nanoseconds since the start of the history.
    pub called: u64,
    /// Time of the reply; meaningless for [`Answer::Unknown`].
    pub answered: u64,
    /// The result.
    pub answer: Answer,
}

/// The contents of a history file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct History {
    /// The operations on single values.
    pub operations: Vec<Operation>,
    /// What clients observed of locks, work queues and merges.
    pub observations: Vec<Observation>,
}

/// Writes operations or observations, one per line.
///
/// # Errors
/// Returns any error of the writer.
pub fn write(history: &[impl Serialize], into: &mut dyn Write) -> std::io::Result<()> {
    for line in history {
        serde_json::to_writer(&mut *into, line)?;
        into.write_all(b"\n")?;
    }
    Ok(())
}

/// Reads the operations of a history.
///
/// # Errors
/// As [`read_all`].
pub fn read(from: &mut dyn BufRead) -> std::io::Result<Vec<Operation>> {
    read_all(from).map(|history| history.operations)
}

/// Reads a history that [`write()`] wrote; empty lines are skipped.
///
/// # Errors
/// Returns any error of the reader, or an error with the line number if a line is not valid.
pub fn read_all(from: &mut dyn BufRead) -> std::io::Result<History> {
    let mut history = History::default();
    for (number, line) in (1..).zip(from.lines()) {
        let line = line?;
        if line.trim().is_empty() {
            continue;
        }
        match serde_json::from_str(&line) {
            Ok(operation) => history.operations.push(operation),
            Err(error) => history.observations.push(serde_json::from_str(&line).map_err(|_| {
                std::io::Error::new(std::io::ErrorKind::InvalidData, format!("line {number}: {error}"))
            })?),
        }
    }
    Ok(history)
}

/// Returns a time as it is written in the history.
pub fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Returns a payload as it is written in the history.
pub fn text_of(payload: &[u8]) -> String {
    String::from_utf8_lossy(payload).into_owned()
}
