//! Commands, which are the only way to change state, and their outcomes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::object::{ObjectId, ObjectKey, Value};
use crate::state::{Due, Exceeded, Settings, Share};

/// The precondition of a put.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Condition {
    /// No precondition.
    #[default]
    None,
    /// The object has this revision.
    Revision(u64),
    /// The key has no value.
    Absent,
    /// The key has a value.
    Present,
}

/// One check of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// The key to check.
    pub key: ObjectKey,
    /// The required condition.
    pub kind: CheckKind,
}

/// What a transaction's check compares.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckKind {
    /// The object's revision.
    Revision(u64),
    /// The key has no value (for an object: it does not exist).
    Absent,
    /// The key has a value (for an object: it exists).
    Present,
    /// The key's payload.
    Value(Bytes),
}

/// One step of a transaction's branch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Sets a value.
    Put {
        /// The key.
        key: ObjectKey,
        /// The value.
        value: Value,
        /// The time to live, in milliseconds.
        ttl_ms: Option<u64>,
    },
    /// Deletes an object with its entries, or one entry.
    Delete {
        /// The key.
        key: ObjectKey,
    },
    /// Adds to a decimal integer.
    Increment {
        /// The key.
        key: ObjectKey,
        /// The amount to add.
        by: i64,
    },
}

/// What a command does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Sets a value; without `ttl_ms` it never expires.
    Put {
        /// The key.
        key: ObjectKey,
        /// The value.
        value: Value,
        /// The time to live, in milliseconds.
        ttl_ms: Option<u64>,
        /// The precondition.
        condition: Condition,
    },
    /// Deletes an object with its entries, or one entry. Succeeds if the key is absent.
    Delete {
        /// The key.
        key: ObjectKey,
        /// The required revision of the object.
        if_revision: Option<u64>,
    },
    /// Adds to a decimal integer stored as text. An absent key counts as 0.
    Increment {
        /// The key.
        key: ObjectKey,
        /// The amount to add.
        by: i64,
    },
    /// An atomic transaction over objects of the partition. The parser ensures that no key appears twice in a
    /// branch.
    Txn {
        /// If all checks hold, `then` runs; if not, `otherwise` runs.
        checks: Vec<Check>,
        /// The steps to run if all checks hold.
        then: Vec<Step>,
        /// The steps to run if a check fails.
        otherwise: Vec<Step>,
    },
    /// Sets or clears the time to live of a value. Equivalent to a put of the unchanged value.
    Touch {
        /// The key.
        key: ObjectKey,
        /// The time to live from now, in milliseconds; `None` means no expiry.
        ttl_ms: Option<u64>,
    },
    /// Maintenance proposed by the serving replica. Clients cannot request it.
    Upkeep(Upkeep),
}

/// Background maintenance. It is proposed like any other command, so all replicas apply it at the same log
/// position. It is evaluated there: anything that is not due by log time, or has changed since, is left
/// alone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Upkeep {
    /// Delete expired keys.
    Expire(Vec<Due>),
    /// Remove a bounded part of the history that is no longer retained.
    Sweep,
    /// Changes up to this revision were published.
    Published(u64),
    /// The settings of the collection changed.
    Configure(Settings),
    /// Add the next objects to an index that is being built, or remove them from one that is being dropped.
    IndexStep,
    /// From now on, records that are written together share a row. Requires that all nodes read
    /// [`COMBINED_ROWS`](crate::cluster::program::COMBINED_ROWS).
    CombineRows,
    /// From now on, a command that would exceed this share is rejected, and a large object is deleted in
    /// steps. Requires that all nodes read [`BOUNDED_COMMANDS`](crate::cluster::program::BOUNDED_COMMANDS).
    Limit(Share),
    /// Remove the next entries of deleted objects.
    RemoveEntries,
}

/// A command as submitted by a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The request id. A retry gets the outcome of the first attempt.
    pub rid: Option<Bytes>,
    /// The operation to run.
    pub operation: Operation,
}

/// Commands that are replicated and applied together, in order: the payload of one log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The proposal time, NTP64; 0 means unknown. Log time is the greatest such time so far.
    pub time: u64,
    /// How long outcomes are remembered by request id, in milliseconds.
    pub rid_window_ms: u64,
    /// The commands.
    pub commands: Vec<Command>,
}

/// The outcome of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The command was applied. This includes the delete of an absent key.
    Done(Done),
    /// A transaction was applied.
    Txn(TxnDone),
    /// The command was rejected; nothing changed.
    Refused(Refusal),
}

/// The result of an applied command.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Done {
    /// The object's revision after the command, or the partition's current revision if nothing changed.
    pub revision: u64,
    /// The object's first revision; 0 if the object existed neither before nor after the command.
    pub created_revision: u64,
    /// The number of changes to the object.
    pub version: u64,
    /// Expiry time of the key in Unix milliseconds; 0 means never.
    pub expires_unix_ms: u64,
    /// The commit time, NTP64.
    pub time: u64,
    /// The new value of an increment.
    pub value: Option<Bytes>,
}

/// The result of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnDone {
    /// Whether all checks held.
    pub then: bool,
    /// The last revision assigned, or the partition's current revision.
    pub revision: u64,
    /// The commit time, NTP64.
    pub time: u64,
    /// One result per step of the branch.
    pub results: Vec<StepDone>,
}

/// The result of one step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepDone {
    /// The object of the step.
    pub object: ObjectId,
    /// The object's metadata after the step, and the new value of an increment.
    pub done: Done,
}

/// The reason why the state machine rejected a command. Remembered by request id, like a success.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The key has no value.
    NotFound {
        /// The number of entries of the object.
        entries: u64,
    },
    /// The key already has a value.
    Exists {
        /// The object's revision.
        revision: u64,
    },
    /// The object has a different revision.
    Conflict {
        /// The current revision; 0 if the object does not exist.
        revision: u64,
    },
    /// The value to increment is not a decimal i64, or the sum would overflow.
    BadIncrement {
        /// A description of the problem.
        reason: String,
    },
    /// The request id was already used for a different command.
    RidReused,
    /// The partition would exceed its share of a quota. Not remembered, because a retry may succeed.
    Quota(Exceeded),
}

impl Operation {
    /// Returns whether the operation may set a value.
    pub fn may_add(&self) -> bool {
        match self {
            Operation::Put { .. } | Operation::Increment { .. } | Operation::Touch { .. } => true,
            Operation::Delete { .. } | Operation::Upkeep(_) => false,
            Operation::Txn { then, otherwise, .. } => {
                then.iter().chain(otherwise).any(|step| !matches!(step, Step::Delete { .. }))
            }
        }
    }
}
