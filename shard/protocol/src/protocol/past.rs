//! Reads that concern the past: the state at a moment, the plan of an undo, and the size of a delete.

use std::borrow::Cow;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::parameters::ParameterParser;
use super::refusal::Refusal;
use crate::model::Moment;
use crate::object::{EntryName, ObjectId, ObjectKey};

/// The fact of a `COMPACTED` refusal that has the earliest readable time.
pub const EARLIEST: &str = "earliest";

/// What a read asks about the past.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Question {
    /// `at`: the state of a moment.
    At(Moment),
    /// `undo` and `until`: the writes that revert the changes of a period.
    Undo(Moment, Option<Moment>),
    /// `undoable=1`: whether a delete of the keys could be undone.
    Undoable,
}

/// The part of a cursor that makes all pages refer to the same moments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pinned {
    /// Identifies the views that the serving replica holds. It derives them again if they are gone.
    pub id: u64,
    /// The moment, or the start of the period, in NTP64.
    pub time: u64,
    /// The end of the period.
    pub until: u64,
}

impl Pinned {
    /// Returns the pinned part of a cursor, and the ordinary cursor after it, which may be empty.
    fn split(cursor: &str) -> Option<(Self, &str)> {
        let mut parts = cursor.splitn(4, '.');
        let mut number = || u64::from_str_radix(parts.next()?, 16).ok();
        let pinned = Pinned { id: number()?, time: number()?, until: number()? };
        Some((pinned, parts.next()?))
    }
}

impl fmt::Display for Pinned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{:x}.{:x}.", self.id, self.time, self.until)
    }
}

/// The parameters of a read that concern the past.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PastRequest {
    /// What is asked.
    pub question: Question,
    /// Present from the second page on.
    pub pinned: Option<Pinned>,
}

impl PastRequest {
    /// Separates these parameters from those of an ordinary read.
    ///
    /// # Errors
    /// Returns a refusal that states what is allowed.
    pub fn split(parameters: &str) -> Result<(Option<Self>, Cow<'_, str>), Refusal> {
        let is_own =
            |pair: &str| matches!(pair.split('=').next(), Some("at" | "undo" | "until" | "undoable"));
        if !parameters.split(';').any(is_own) {
            return Ok((None, parameters.into()));
        }
        let mut parser = ParameterParser::new(parameters)?;
        let [at, undo, until] =
            ["at", "undo", "until"].map(|name| parser.parsed(name, Moment::SYNTAX, |text| text.parse().ok()));
        let question = match (at?, undo?, until?, parser.flag("undoable")?) {
            (None, None, None, false) => return Ok((None, parser.rest(None).into())),
            (Some(at), None, None, false) => Question::At(at),
            (None, Some(to), until, false) => Question::Undo(to, until),
            (None, None, None, true) => Question::Undoable,
            _ => {
                return Err(Refusal::parameter(
                    "at, undo and undoable exclude each other, and until needs undo",
                ));
            }
        };
        let split = |text: &str| Pinned::split(text).map(|(pinned, rest)| (pinned, rest.to_owned()));
        let (pinned, cursor) = parser.parsed("cursor", "the next value of the previous page", split)?.unzip();
        let cursor = cursor.filter(|cursor| !cursor.is_empty()).map(|cursor| ("cursor", cursor));
        Ok((Some(PastRequest { question, pinned }), parser.rest(cursor).into()))
    }
}

/// What an undo does with a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Action {
    /// Puts a deleted value back.
    Restore,
    /// Replaces the value by the earlier one.
    Revert,
    /// Deletes a key that had no value.
    Delete,
    /// Leaves a key that has changed since the end of the period.
    Changed,
    /// Leaves a key whose earlier value has expired.
    Expired,
    /// Leaves a lock, or an item that a worker has claimed.
    Held,
    /// Leaves an object's own value, because its delete would also delete entries that must stay.
    HasEntries,
    /// Leaves a key, for a reason that only a later version knows.
    #[serde(other)]
    Unknown,
}

impl Action {
    /// Returns whether the key is written.
    pub fn writes(self) -> bool {
        matches!(self, Action::Restore | Action::Revert | Action::Delete)
    }
}

/// The step of an undo for one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoStep {
    /// The object.
    pub object: ObjectId,
    /// The entry.
    pub entry: Option<EntryName>,
    /// What to do.
    pub action: Action,
    /// The current revision of the object, or 0.
    pub revision: u64,
    /// The commit time of the current value in NTP64, or 0.
    pub committed: u64,
    /// The payload to put.
    pub payload: Base64,
    /// Its encoding.
    pub encoding: String,
    /// Its attachment.
    pub attachment: Option<Base64>,
    /// What remains of its time to live.
    pub ttl_ms: Option<u64>,
}

impl UndoStep {
    /// Returns the size of the value to put.
    pub fn value_bytes(&self) -> usize {
        self.payload.0.len() + self.encoding.len() + self.attachment.as_ref().map_or(0, |it| it.0.len())
    }

    /// Returns the key.
    pub fn key(&self) -> ObjectKey {
        ObjectKey { object: self.object.clone(), entry: self.entry.clone() }
    }
}

/// Bytes that are a base64 string in JSON.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Base64(pub Bytes);

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = STANDARD.decode(String::deserialize(deserializer)?).map_err(de::Error::custom)?;
        Ok(Base64(bytes.into()))
    }
}

/// The reply to `undo`. The first page has no steps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoPage {
    /// The incarnation, as 32 hex digits.
    pub incarnation: String,
    /// The number of partitions.
    pub partitions: u32,
    /// The revision of the partition at the start of the period.
    pub revision: u64,
    /// The start of the period, in RFC 3339.
    pub to: String,
    /// Its end.
    pub until: String,
    /// In the first page: what a user should know before the writes.
    pub warnings: Vec<String>,
    /// The steps by object, each with its entries before its own value.
    pub steps: Vec<UndoStep>,
    /// The cursor of the next page.
    pub next: Option<String>,
}

impl UndoPage {
    /// Returns the payload of the reply.
    pub fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("strings and numbers always serialize").into()
    }

    /// Returns `None` if the payload is no page.
    pub fn decode(payload: &[u8]) -> Option<Self> {
        serde_json::from_slice(payload).ok()
    }
}

/// The reply to `undoable=1`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DeleteSize {
    /// The bytes that the delete would add to the history. The count stops at an obstacle.
    pub bytes: u64,
    /// Why the delete could not be undone.
    pub obstacle: Option<String>,
}
