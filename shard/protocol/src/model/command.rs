//! Commands, which are the only way to change state.
//!
//! Commands are stored in the log, so variants are only ever appended.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use super::outcome::{Done, Outcome, Refusal, StepDone, TxnDone};
use crate::model::series::Mark;
use crate::model::{Fence, Gate, Handoff, PastRule, Settings, Share, Takeover};
use crate::object::{ObjectId, ObjectKey, Value};

/// The precondition of a command on one key.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Condition {
    /// No precondition.
    #[default]
    None,
    /// The object has this revision, or the claim that it [stands for](super::ClaimToken).
    Revision(u64),
    /// The key has no value.
    Absent,
    /// The key has a value.
    Present,
    /// The object has this first revision; 0 means that it does not exist.
    Created(u64),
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
    /// The object's first revision.
    Created(u64),
}

/// A change of one key: a step of a transaction, or a command of its own.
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
    /// Sets or clears the time to live of a value.
    Touch {
        /// The key.
        key: ObjectKey,
        /// The time to live from now, in milliseconds; `None` means no expiry.
        ttl_ms: Option<u64>,
    },
    /// Applies a JSON merge patch (RFC 7396) to a value. An absent value is created.
    Merge {
        /// The key.
        key: ObjectKey,
        /// The patch, as UTF-8.
        patch: Bytes,
        /// A new time to live, in milliseconds; `None` keeps the deadline.
        ttl_ms: Option<u64>,
        /// The maximum size of the resulting payload. Part of the command, because nodes may be configured
        /// differently.
        max_bytes: u64,
    },
}

/// A request for a lock: an object that exists while the lock is held.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockRequest {
    /// The lock.
    pub object: ObjectId,
    /// Identifies the caller across repeats: its request id. It becomes the attachment of the lock's value.
    pub ticket: Bytes,
    /// The payload of the lock's value, such as the holder's name.
    pub payload: Bytes,
    /// The encoding of the payload.
    pub encoding: String,
    /// The time to live from the grant, in milliseconds.
    pub ttl_ms: u64,
    /// How long the caller waits, in milliseconds. Its place in the queue lasts `ttl_ms` longer. With 0, the
    /// caller is not queued, and gives up its place if it has one.
    pub wait_ms: u64,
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
    /// Runs a step if a condition holds. Build it with [`Operation::conditional`].
    Conditional {
        /// The change.
        step: Step,
        /// The precondition, on the key of the step.
        condition: Condition,
    },
    /// Grants a lock, or queues the caller.
    Lock(LockRequest),
    /// Sets the entry [`CLAIM_ENTRY`](crate::model::CLAIM_ENTRY) of the oldest object that has a value but no such entry.
    Claim {
        /// The value of the entry, such as the worker's name. Its attachment holds the [`Retries`](super::Retries).
        worker: Value,
        /// The time to live of the entry, in milliseconds.
        ttl_ms: u64,
    },
    /// Puts and deletes of distinct keys, applied atomically, whose changes are not added to the history. A history has
    /// no gaps, so its earlier changes are discarded. The outcome has no results for the steps.
    Load(Vec<Step>),
    /// Ends a claim as a failed attempt.
    Fail {
        /// The own value of the claimed object.
        key: ObjectKey,
        /// The required revision of the object.
        revision: u64,
        /// The worker's description of the failure.
        reason: String,
    },
    /// Asks whether a claim would succeed. The serving replica answers it without the log.
    Peek,
    /// Stores captured samples of distinct keys. The outcome has a result for each one that a lock rejects.
    Capture(Vec<Step>),
    /// A mirror's puts and deletes of distinct keys, applied atomically. The outcome has no results for the steps.
    Mirror {
        /// The grant of the mirror's lock.
        fence: Fence,
        /// Set in the first command of the grant.
        takeover: Option<Takeover>,
        /// The changes. None may concern an object that another client has written since the first takeover.
        steps: Vec<Step>,
    },
    /// Like [`Operation::Capture`], for the keys that match a sample with wildcards.
    CaptureWildcard(Vec<Step>),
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
    /// `COMBINED_ROWS`.
    CombineRows,
    /// From now on, a command that would exceed this share is rejected, and a large object is deleted in
    /// steps. Requires that all nodes read `BOUNDED_COMMANDS`.
    Limit(Share),
    /// Remove the next entries of deleted objects.
    RemoveEntries,
    /// Sets the gate, unless the partition has a newer one.
    Gate(Gate),
    /// Stores a handoff from an old partition. No quota applies.
    Adopt(Box<Handoff>),
    /// Like [`Upkeep::Limit`]. From now on, locks are also marked, failed attempts are counted, and indexes hold
    /// exact numbers. Requires that all nodes read `MARKED_LOCKS`.
    Upgrade {
        /// The share of the quota.
        share: Share,
        /// Whether fencing tokens are derived from the commit time, because revisions have restarted.
        timed_tokens: bool,
    },
    /// Log time has jumped forward, although no time has elapsed. Requires that all nodes read `RECORDED_STEPS`.
    ClockStep {
        /// Log time before the step, NTP64.
        from: u64,
        /// Log time after the step.
        to: u64,
    },
    /// Deletes samples that their series no longer keeps. Requires that all nodes read `RETAINED_SERIES`.
    RemoveSamples(Vec<ObjectKey>),
    /// Replaces the deadlines of samples that their series keeps for longer by these encoded
    /// [marks](super::series::Mark). Requires that all nodes read `RETAINED_SERIES`.
    KeepSamples(Vec<(ObjectKey, u64)>),
    /// The collection was restored, recovered or promoted, so all keys so far are inherited. Has no effect if this era
    /// has already begun. Requires that all nodes read `ERAS`.
    BeginEra(u64),
    /// From now on, the history also has what each change replaced. Requires that all nodes read `REPLACED_VALUES`.
    KeepPast(PastRule),
    /// An undo reverts the changes from this revision on. The history may grow to three times its size and count to
    /// keep them, so that the undo does not displace what it needs. Requires that all nodes read `REPLACED_VALUES`.
    HoldPast(u64),
    /// From now on, the chunk of a file counts against the history only once it is removed. Requires that all nodes read
    /// `SHARED_CHUNKS`.
    ShareChunks,
    /// Marks the captured values with these commit times as outdated. Requires that all nodes read `OUTDATED_VALUES`.
    MarkOutdated(Vec<(ObjectKey, u64)>),
    /// From now on, claims have tokens, and deliveries are counted. Requires that all nodes read `CLAIM_TOKENS`.
    TrackClaims,
    /// Marks ROS topics as latched. Requires that all nodes read `TOPIC_MARKS`.
    MarkLatched(Vec<ObjectKey>),
    /// Gives a copy the marks of its source, unless it has later ones. Requires that all nodes read `TOPIC_MARKS`.
    AdoptTopics(Vec<MarkedTopic>),
    /// From now on, the delete of a ROS topic also marks it. Requires that all nodes read `TOPIC_MARKS`.
    MarkDeletes,
}

/// A fact about a ROS topic that outlasts its messages and its publishers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TopicMark {
    /// The messages so far were deleted, so they are not fetched from their publishers again.
    Deleted,
    /// A publisher has had the durability `transient_local`.
    Latched,
}

impl TopicMark {
    /// Makes a get on a captured key ask for the mark [`TopicMark::Latched`] instead of the value.
    pub const LATCHED_PARAMETER: &str = "_odgm_latched";
    /// The reply if the key has that mark.
    pub const LATCHED_REPLY: &str = "latched";
}

/// A mark of a ROS topic, as copies of a collection carry it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MarkedTopic {
    /// The stored key of the topic.
    pub key: ObjectKey,
    /// The fact.
    pub mark: TopicMark,
    /// The commit time of the mark, NTP64.
    pub time: u64,
}

impl MarkedTopic {
    /// Returns whether the key is valid, which deserializing does not check.
    pub fn is_valid(&self) -> bool {
        self.key.to_string().parse().is_ok_and(|parsed: ObjectKey| parsed == self.key)
    }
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

/// A key that has expired or will expire.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Due {
    /// The key.
    pub key: ObjectKey,
    /// The deadline, in Unix milliseconds.
    pub expires_unix_ms: u64,
}

impl Step {
    /// Returns the key that the step changes.
    pub fn key(&self) -> &ObjectKey {
        match self {
            Step::Put { key, .. }
            | Step::Delete { key }
            | Step::Increment { key, .. }
            | Step::Touch { key, .. }
            | Step::Merge { key, .. } => key,
        }
    }

    /// Returns the mark of the sample that the step puts.
    pub fn mark(&self) -> Option<Mark> {
        if let Step::Put { key, ttl_ms, .. } = self { Mark::decode(key, (*ttl_ms)?) } else { None }
    }

    /// Returns whether the step writes an existing value again, so that its cost is not bounded by its size.
    pub fn rewrites(&self) -> bool {
        matches!(self, Step::Touch { .. } | Step::Merge { .. })
    }
}

impl Operation {
    /// Returns the operation that runs `step` if `condition` holds, in the oldest format that can express it.
    pub fn conditional(step: Step, condition: Condition) -> Self {
        match (step, condition) {
            (Step::Put { key, value, ttl_ms }, condition) => Operation::Put { key, value, ttl_ms, condition },
            (Step::Delete { key }, Condition::None) => Operation::Delete { key, if_revision: None },
            (Step::Delete { key }, Condition::Revision(revision)) => {
                Operation::Delete { key, if_revision: Some(revision) }
            }
            (Step::Increment { key, by }, Condition::None) => Operation::Increment { key, by },
            (Step::Touch { key, ttl_ms }, Condition::None) => Operation::Touch { key, ttl_ms },
            (step, condition) => Operation::Conditional { step, condition },
        }
    }

    /// Returns whether the operation may set a value.
    pub fn may_add(&self) -> bool {
        match self {
            Operation::Put { .. }
            | Operation::Increment { .. }
            | Operation::Touch { .. }
            | Operation::Lock(_)
            | Operation::Claim { .. }
            | Operation::Fail { .. }
            | Operation::Upkeep(Upkeep::Adopt(_)) => true,
            Operation::Delete { .. } | Operation::Peek | Operation::Upkeep(_) => false,
            Operation::Txn { .. }
            | Operation::Conditional { .. }
            | Operation::Load(_)
            | Operation::Mirror { .. }
            | Operation::Capture(_)
            | Operation::CaptureWildcard(_) => self.steps().any(|step| !matches!(step, Step::Delete { .. })),
        }
    }

    /// Returns whether only nodes that read
    /// `APPLICATION_COMMANDS` can apply the operation.
    pub fn is_application_command(&self) -> bool {
        match self {
            Operation::Conditional { .. }
            | Operation::Lock(_)
            | Operation::Claim { .. }
            | Operation::Fail { .. }
            | Operation::Peek
            | Operation::Mirror { .. }
            | Operation::Capture(_)
            | Operation::CaptureWildcard(_)
            | Operation::Load(_) => true,
            Operation::Put { condition, .. } => matches!(condition, Condition::Created(_)),
            Operation::Txn { checks, .. } => {
                checks.iter().any(|check| matches!(check.kind, CheckKind::Created(_)))
                    || self.steps().any(Step::rewrites)
            }
            Operation::Delete { .. }
            | Operation::Increment { .. }
            | Operation::Touch { .. }
            | Operation::Upkeep(_) => false,
        }
    }

    /// Returns the keys that the operation tests or changes by name.
    pub fn keys(&self) -> Vec<ObjectKey> {
        let of_steps = self.steps().map(Step::key);
        match self {
            Operation::Put { key, .. }
            | Operation::Delete { key, .. }
            | Operation::Increment { key, .. }
            | Operation::Touch { key, .. }
            | Operation::Fail { key, .. } => vec![key.clone()],
            Operation::Lock(request) => vec![ObjectKey { object: request.object.clone(), entry: None }],
            Operation::Txn { checks, .. } => {
                checks.iter().map(|check| &check.key).chain(of_steps).cloned().collect()
            }
            Operation::Conditional { .. }
            | Operation::Load(_)
            | Operation::Capture(_)
            | Operation::CaptureWildcard(_)
            | Operation::Mirror { .. } => of_steps.cloned().collect(),
            Operation::Claim { .. } | Operation::Peek | Operation::Upkeep(_) => Vec::new(),
        }
    }

    /// Returns whether the operation puts a sample with a mark.
    pub fn has_marks(&self) -> bool {
        match self {
            Operation::Put { key, ttl_ms: Some(ttl_ms), .. } => Mark::decode(key, *ttl_ms).is_some(),
            _ => self.steps().any(|step| step.mark().is_some()),
        }
    }

    /// Replaces the time to live of each put.
    pub fn replace_ttls(&mut self, mut replace: impl FnMut(&ObjectKey, Option<u64>) -> Option<u64>) {
        self.edit_puts(|key, _, ttl_ms| *ttl_ms = replace(key, *ttl_ms));
    }

    /// Passes the key, the value and the time to live of each put to `edit`.
    pub fn edit_puts(&mut self, mut edit: impl FnMut(&mut ObjectKey, &Value, &mut Option<u64>)) {
        let of_step = |step: &mut Step| {
            if let Step::Put { key, value, ttl_ms } = step {
                edit(key, value, ttl_ms);
            }
        };
        match self {
            Operation::Put { key, value, ttl_ms, .. } => edit(key, value, ttl_ms),
            Operation::Txn { then, otherwise, .. } => then.iter_mut().chain(otherwise).for_each(of_step),
            Operation::Capture(steps)
            | Operation::CaptureWildcard(steps)
            | Operation::Load(steps)
            | Operation::Mirror { steps, .. } => steps.iter_mut().for_each(of_step),
            Operation::Conditional { step, .. } => std::iter::once(step).for_each(of_step),
            _ => {}
        }
    }

    /// Returns the [`Step`] values in the operation: those of both branches of a transaction, or that of a
    /// conditional command.
    pub fn steps(&self) -> impl Iterator<Item = &Step> {
        let (first, second): (&[Step], &[Step]) = match self {
            Operation::Txn { then, otherwise, .. } => (then, otherwise),
            Operation::Capture(steps)
            | Operation::CaptureWildcard(steps)
            | Operation::Load(steps)
            | Operation::Mirror { steps, .. } => (steps, &[]),
            Operation::Conditional { step, .. } => (std::slice::from_ref(step), &[]),
            _ => (&[], &[]),
        };
        first.iter().chain(second)
    }
}
