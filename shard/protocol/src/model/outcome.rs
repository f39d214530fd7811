//! The outcomes of commands.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::ClaimToken;
use crate::model::Exceeded;
use crate::object::ObjectId;

/// The outcome of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The command was applied. This includes the delete of an absent key.
    Done(Done),
    /// A transaction was applied.
    Txn(TxnDone),
    /// The command was rejected; nothing changed.
    Refused(Refusal),
    /// An object was claimed.
    Claimed(StepDone),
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
    /// The new value of an increment, the fencing token of a lock, or the attempt of a claim. A claim without a
    /// token omits a first attempt, and one with a token precedes the number with `+`.
    pub value: Option<Bytes>,
}

impl Done {
    /// Returns which attempt a claim is, starting at 1.
    pub fn attempt(&self) -> u64 {
        self.value.as_ref().and_then(|text| std::str::from_utf8(text).ok()?.parse().ok()).unwrap_or(1)
    }

    /// Returns the token of a claim, if its partition tracks claims.
    pub fn claim_token(&self) -> Option<ClaimToken> {
        self.value.as_ref()?.starts_with(b"+").then_some(ClaimToken(self.revision))
    }

    /// Returns the result of a claim.
    #[must_use]
    pub fn of_claim(self, attempt: u64, has_token: bool) -> Self {
        let value =
            if has_token { Some(format!("+{attempt}")) } else { (attempt > 1).then(|| attempt.to_string()) };
        Done { value: value.map(Bytes::from), ..self }
    }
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

/// The reason why the state machine rejected a command. Most are remembered by request id, like a success.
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
        /// The current revision; 0 if the object does not exist. It is encoded like a [`ClaimToken`] if the claim of the
        /// command is valid, but its value has been replaced.
        revision: u64,
    },
    /// The value to increment is not a decimal i64, or the sum would overflow.
    BadIncrement {
        /// A description of the problem.
        reason: String,
    },
    /// The request id was already used for a different command.
    RidReused,
    /// The partition would exceed its share of a quota.
    Quota(Exceeded),
    /// The object has a different first revision.
    Recreated {
        /// The current revision; 0 if the object does not exist.
        revision: u64,
        /// The current first revision; 0 if the object does not exist.
        created_revision: u64,
    },
    /// A merge patch cannot be applied.
    BadMerge {
        /// A description of the problem.
        reason: String,
    },
    /// The result of a merge, or the values that a transaction rewrites, would exceed a limit.
    TooLarge {
        /// What is too large.
        what: String,
        /// Its size in bytes.
        bytes: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// The commands of this log entry have already rewritten as many bytes as one entry may.
    TooManyRewrites,
    /// Another caller holds the lock.
    Locked {
        /// The caller's place in the queue, starting at 1; `None` if the caller does not wait.
        position: Option<u64>,
        /// The revision of the lock.
        revision: u64,
    },
    /// The queue of the lock is full.
    TooManyWaiters,
    /// The lock was granted to this request, and has since been released or has expired.
    LockEnded,
    /// The partition has no unclaimed object.
    NothingToClaim,
    /// The order of the existing objects is still being recorded. Each claim continues that work.
    QueueNotReady,
    /// The [`Gate`](crate::model::Gate) of the partition does not admit the command.
    Closed,
    /// A [`Handoff`](crate::model::Handoff) does not follow the last one from its partition.
    OutOfOrder,
    /// The object is a held lock, whose release would delete what the command writes.
    IsLock {
        /// The revision of the lock.
        revision: u64,
    },
    /// The object holds data, which the release of a lock would delete.
    IsData {
        /// The revision of the object.
        revision: u64,
    },
    /// Another mirror has taken the partition over, or none has.
    Fenced,
    /// A mirror would change this object, which another client has written.
    Foreign(ObjectId),
}

/// The outcome of a command that had a request id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remembered {
    /// The request id.
    pub rid: Bytes,
    /// xxh3-128 of the operation's encoding.
    pub operation: u128,
    /// The log time at which the command was applied, NTP64.
    pub time: u64,
    /// The outcome that a retry receives.
    pub outcome: Outcome,
}

impl Remembered {
    /// Returns the approximate size in bytes.
    pub fn size(&self) -> usize {
        const RESULT_BYTES: usize = 256;
        match &self.outcome {
            Outcome::Txn(done) => RESULT_BYTES * (1 + done.results.len()),
            Outcome::Done(_) | Outcome::Refused(_) | Outcome::Claimed(_) => RESULT_BYTES,
        }
    }
}

impl Refusal {
    /// Returns whether a retry with the same request id gets this refusal again, instead of a new attempt.
    pub fn is_final(&self) -> bool {
        !matches!(
            self,
            Refusal::Quota(_)
                | Refusal::TooManyRewrites
                | Refusal::Locked { .. }
                | Refusal::TooManyWaiters
                | Refusal::NothingToClaim
                | Refusal::QueueNotReady
                | Refusal::Closed
                | Refusal::IsLock { .. }
                | Refusal::IsData { .. }
        )
    }
}
