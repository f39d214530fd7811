//! Refusals: the JSON of an error reply, and the code of each internal error.
//!
//! `{"code":"CONFLICT","message":"…","applied":"no","retry":false,"id":"…", …facts}`

use odgm_transport::session::{ErrorReply, Reply};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use uuid::Uuid;

use crate::model;
use crate::object::id::NameError;

/// The encoding of refusals, END records and transaction results.
pub const JSON: &str = "application/json";
/// The fact that keeps the code of a later version.
const LATER_CODE: &str = "code";

/// Whether a refused command took effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Effect {
    /// The command did not take effect, as far as the replying replica knows.
    No,
    /// The outcome is unknown.
    #[serde(other)]
    Unknown,
}

macro_rules! codes {
    ($($(#[$doc:meta])* $variant:ident $name:literal $effect:ident $retry:literal)*) => {
        /// Why a request was refused.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Code { $($(#[$doc])* $variant,)* }

        impl Code {
            /// All codes.
            pub const ALL: &[Code] = &[$(Code::$variant,)*];

            /// Returns the name used on the wire.
            pub fn name(self) -> &'static str {
                match self { $(Code::$variant => $name,)* }
            }

            /// Returns the code with this name.
            pub fn parse(name: &str) -> Option<Self> {
                match name { $($name => Some(Code::$variant),)* _ => None }
            }

            /// Returns whether the command took effect.
            pub fn applied(self) -> Effect {
                match self { $(Code::$variant => Effect::$effect,)* }
            }

            /// Returns whether the same request, with the same request id, may succeed later.
            pub fn retry(self) -> bool {
                match self { $(Code::$variant => $retry,)* }
            }
        }
    };
}

codes! {
    /// The key is invalid for this plane.
    InvalidKey "INVALID_KEY" No false
    /// A parameter or the payload is invalid.
    InvalidParameter "INVALID_PARAMETER" No false
    /// A value exceeds the limit.
    TooLarge "TOO_LARGE" No false
    /// This kind of collection or this version does not support the request.
    Unsupported "UNSUPPORTED" No false
    /// Another partition owns the object.
    WrongPartition "WRONG_PARTITION" No false
    /// Permission denied.
    Forbidden "FORBIDDEN" No false
    /// The key has no value.
    NotFound "NOT_FOUND" No false
    /// The key already has a value.
    Exists "EXISTS" No false
    /// The object has a different revision.
    Conflict "CONFLICT" No false
    /// The requested revision is no longer in the history.
    Compacted "COMPACTED" No false
    /// Unknown collection or partition.
    NoCollection "NO_COLLECTION" No false
    /// Another replica is serving.
    NotLeader "NOT_LEADER" No true
    /// A queue or budget is full.
    Busy "BUSY" No true
    /// The disk is nearly full.
    ReadOnly "READ_ONLY" No true
    /// A quota is exceeded.
    Quota "QUOTA" No true
    /// No replica is serving, or the serving replica is stopping.
    Unavailable "UNAVAILABLE" Unknown true
    /// The request timed out.
    Timeout "TIMEOUT" Unknown true
    /// An internal error, logged with `id`.
    Internal "INTERNAL" Unknown false
    /// Another caller holds the lock.
    Locked "LOCKED" No true
}

/// An error reply before it is encoded.
#[derive(Debug, Clone, PartialEq)]
pub struct Refusal {
    /// The error code. For a code of a later version, this is the one of `UNSUPPORTED`, `BUSY`, `UNAVAILABLE` and
    /// `INTERNAL` that has the same `applied` and `retry`, and [`Refusal::name`] returns the original.
    pub code: Code,
    /// A human-readable description.
    pub message: String,
    /// Identifies the refusal; internal errors are logged under this id.
    pub id: Option<String>,
    /// Additional fields for the caller: `revision`, `partition`, `limit`, `entries`, `oldest`.
    pub facts: Map<String, Value>,
}

/// The wire format of a refusal.
#[derive(Serialize, Deserialize)]
struct Wire {
    code: String,
    #[serde(default)]
    message: String,
    applied: Effect,
    retry: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(flatten)]
    facts: Map<String, Value>,
}

impl Code {
    /// Returns whether the node could not serve a valid request, as opposed to a result that depends on the
    /// request and the data.
    pub fn is_failure(self) -> bool {
        matches!(self, Code::NotLeader | Code::Busy | Code::ReadOnly) || self.applied() == Effect::Unknown
    }
}

impl Refusal {
    /// Creates a refusal without additional fields.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Refusal { code, message: message.into(), id: None, facts: Map::new() }
    }

    /// Returns the code as the node sent it, also if this version does not know it.
    pub fn name(&self) -> &str {
        self.facts.get(LATER_CODE).and_then(Value::as_str).unwrap_or_else(|| self.code.name())
    }

    /// Adds a field to `facts`.
    #[must_use]
    pub fn with(mut self, fact: &str, value: impl Into<Value>) -> Self {
        self.facts.insert(fact.to_owned(), value.into());
        self
    }

    /// Sets the id under which the refusal is logged.
    #[must_use]
    pub fn with_id(mut self, id: impl Into<String>) -> Self {
        self.id = Some(id.into());
        self
    }

    /// Encodes the refusal as an error reply.
    pub fn encode(&self) -> ErrorReply {
        let mut facts = self.facts.clone();
        facts.remove(LATER_CODE);
        let wire = Wire {
            code: self.name().to_owned(),
            message: self.message.clone(),
            applied: self.code.applied(),
            retry: self.code.retry(),
            id: self.id.clone(),
            facts,
        };
        let payload = serde_json::to_vec(&wire).expect("strings and JSON values always serialize");
        ErrorReply { payload: payload.into(), encoding: JSON.to_owned() }
    }

    /// Encodes the refusal as the reply to a request with these parameters. A logged refusal keeps its `id`.
    /// Otherwise the id is derived from the `rid`, so that every retry gets an identical reply, or comes from
    /// `fresh` if there is no `rid`.
    pub fn reply_to(mut self, parameters: &str, fresh: impl FnOnce() -> Uuid) -> Reply {
        self.id.get_or_insert_with(|| id_of(parameters).unwrap_or_else(fresh).simple().to_string());
        Err(self.encode())
    }

    /// Returns whether this can be the reply to a request with these parameters. After connection loss, zenoh
    /// has been observed to deliver the reply to one request to the caller of another.
    pub fn answers(&self, parameters: &str) -> bool {
        match (&self.id, id_of(parameters)) {
            (Some(id), Some(own)) if self.name() != Code::Internal.name() => *id == own.simple().to_string(),
            // A version 5 id is derived from a `rid`, but this request had none.
            (Some(id), None) => !Uuid::parse_str(id).is_ok_and(|id| id.get_version_num() == 5),
            _ => true,
        }
    }

    /// Decodes an odgm error reply; returns `None` for a foreign reply or an END record.
    pub fn decode(reply: &ErrorReply) -> Option<Self> {
        let mut wire: Wire = serde_json::from_slice(&reply.payload).ok()?;
        let code = Code::parse(&wire.code).unwrap_or_else(|| {
            wire.facts.insert(LATER_CODE.to_owned(), wire.code.into());
            match (wire.applied, wire.retry) {
                (Effect::No, false) => Code::Unsupported,
                (Effect::No, true) => Code::Busy,
                (Effect::Unknown, true) => Code::Unavailable,
                (Effect::Unknown, false) => Code::Internal,
            }
        });
        Some(Refusal { code, message: wire.message, id: wire.id, facts: wire.facts })
    }

    /// Refuses an invalid parameter.
    pub fn parameter(message: impl Into<String>) -> Self {
        Refusal::new(Code::InvalidParameter, message)
    }

    pub(crate) fn key(message: impl Into<String>) -> Self {
        Refusal::new(Code::InvalidKey, message)
    }
}

/// Returns the id shared by all refusals of a request with a `rid`, except those logged under their own id.
fn id_of(parameters: &str) -> Option<Uuid> {
    let rid = parameters.split(';').find_map(|pair| pair.strip_prefix("rid="))?;
    Some(Uuid::new_v5(&Uuid::NAMESPACE_OID, rid.as_bytes()))
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.name(), self.message)
    }
}

impl std::error::Error for Refusal {}

impl From<NameError> for Refusal {
    fn from(error: NameError) -> Self {
        Refusal::key(error.to_string())
    }
}

/// Converts a refusal of the state machine into a refusal for a client.
impl From<model::Refusal> for Refusal {
    fn from(refused: model::Refusal) -> Self {
        match refused {
            model::Refusal::NotFound { entries } => not_found(entries),
            model::Refusal::Exists { revision } => {
                Refusal::new(Code::Exists, "the key already has a value").with("revision", revision)
            }
            model::Refusal::Conflict { revision } => {
                if let Some(model::ClaimToken(revision)) = model::ClaimToken::decode(revision) {
                    let message = "the claimed value was replaced, and the new one stays in the queue";
                    return Refusal::new(Code::Conflict, message)
                        .with("revision", revision)
                        .with("replaced", true);
                }
                let message = match revision {
                    0 => "the object does not exist".to_owned(),
                    revision => format!("the object is at revision {revision}"),
                };
                Refusal::new(Code::Conflict, message).with("revision", revision)
            }
            model::Refusal::Recreated { revision, created_revision } => {
                let message = match created_revision {
                    0 => "the object does not exist".to_owned(),
                    created => format!("the object was created at revision {created}"),
                };
                let refused = Refusal::new(Code::Conflict, message);
                refused.with("revision", revision).with("created_revision", created_revision)
            }
            model::Refusal::BadIncrement { reason } | model::Refusal::BadMerge { reason } => {
                Refusal::parameter(reason)
            }
            model::Refusal::TooLarge { what, bytes, limit } => too_large(&what, bytes, limit),
            model::Refusal::Fenced => {
                Refusal::new(Code::Conflict, "this mirror is not the last one that took the partition over")
            }
            model::Refusal::Foreign(object) => {
                let message = format!("object {object} was written by another client than the mirror");
                Refusal::new(Code::Exists, message).with("object", object.as_str())
            }
            model::Refusal::TooManyRewrites => {
                Refusal::new(Code::Busy, "too many large values are being merged or touched")
            }
            model::Refusal::Locked { position, revision } => {
                let refused =
                    Refusal::new(Code::Locked, "another caller holds the lock").with("revision", revision);
                match position {
                    Some(position) => refused.with("position", position),
                    None => refused,
                }
            }
            model::Refusal::IsLock { revision } => {
                let message = "the object is a lock, and its release would delete this value: give the lock a name of its own";
                Refusal::new(Code::Locked, message).with("revision", revision)
            }
            model::Refusal::IsData { revision } => {
                let message = "the object holds data, which the release of a lock would delete: give the lock a name of its own";
                Refusal::new(Code::Exists, message).with("revision", revision)
            }
            model::Refusal::TooManyWaiters => {
                let message =
                    format!("too many callers wait for the lock, the limit is {}", model::MAX_WAITERS);
                Refusal::new(Code::Busy, message)
            }
            model::Refusal::LockEnded => Refusal::new(
                Code::Conflict,
                "the lock that was granted to this rid has expired or was released; use a new rid",
            ),
            model::Refusal::NothingToClaim => {
                Refusal::new(Code::NotFound, "the partition has no unclaimed object")
            }
            model::Refusal::QueueNotReady => {
                Refusal::new(Code::Busy, "the objects of the partition are being ordered for the first claim")
            }
            model::Refusal::Closed | model::Refusal::OutOfOrder => repartitioning(),
            model::Refusal::RidReused => {
                Refusal::parameter("this rid was used for another command").with("rid_reused", true)
            }
            model::Refusal::Quota(model::Exceeded { share, used, .. }) => {
                let message =
                    format!("quota exceeded: this partition uses {used}, its share of the quota is {share}");
                Refusal::new(Code::Quota, message).with("limit", share)
            }
        }
    }
}

/// Returns the refusal for a read or an `if_present` write of a key without a value.
pub fn not_found(entries: u64) -> Refusal {
    Refusal::new(Code::NotFound, "the key has no value").with("entries", entries)
}

/// Returns the refusal for a request that arrives while the collection switches to new partitions.
pub fn repartitioning() -> Refusal {
    Refusal::new(Code::Busy, "the collection is switching to new partitions").with("repartitioning", true)
}

/// Returns the refusal for a request to a partition that a collection with `partitions` partitions no longer has.
pub fn former_partition(partitions: u32) -> Refusal {
    let message =
        format!("the collection was repartitioned, and has partitions 0 to {}", partitions.saturating_sub(1));
    Refusal::new(Code::WrongPartition, message).with("partitions", partitions)
}

pub(super) fn too_large(what: &str, bytes: u64, limit: u64) -> Refusal {
    Refusal::new(Code::TooLarge, format!("{what} has {bytes} bytes, the limit is {limit}"))
        .with("limit", limit)
}
