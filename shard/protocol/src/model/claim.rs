//! The rules of work queues and locks that clients know too.

use crate::object::{EntryName, ObjectId, ObjectKey};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The entry that marks an object as claimed.
pub const CLAIM_ENTRY: &str = "claim";

/// Maximum number of callers that wait for one lock. Changing it requires a new format.
pub const MAX_WAITERS: usize = 1000;

/// Number of times that the delay doubles. Changing it requires a new format.
const DOUBLINGS: u64 = 8;

/// The deliveries after which an item still returns to its place. Changing it requires a new format.
pub const FREE_DELIVERIES: u64 = 3;

/// Like `DOUBLINGS`, for an item that returns without a failure.
const RETURN_DOUBLINGS: u64 = 5;

/// Identifies a claim: the revision of its grant.
///
/// A command has it in place of the required revision, with a bit that no revision has. A replica that knows no tokens
/// therefore refuses the command, as does one whose claim has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClaimToken(pub u64);

impl ClaimToken {
    const BIT: u64 = 1 << 63;

    /// The payload of the reply to a renewal, if the claimed value has been replaced.
    pub const REPLACED: &str = "replaced";

    /// Returns the token that a required revision stands for, if any.
    pub fn decode(revision: u64) -> Option<Self> {
        revision.checked_sub(Self::BIT).map(ClaimToken)
    }

    /// The inverse of [`ClaimToken::decode`].
    pub fn encode(self) -> u64 {
        self.0 | Self::BIT
    }
}

/// Returns the key of an object's claim.
pub fn claim_key(object: &ObjectId) -> ObjectKey {
    ClaimEntry::Held.key(object)
}

/// The entries that hold the state of an item in a work queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimEntry {
    /// A worker has claimed the item.
    Held,
    /// The number of failed attempts, in decimal.
    Attempts,
    /// The item returns when this entry expires. Its value is a [`Failure`].
    Delay,
    /// The item is set aside until this entry is deleted. Its value is a [`Failure`].
    Failed,
}

impl ClaimEntry {
    /// The entries that keep an item from being claimed.
    pub const BLOCKING: [ClaimEntry; 3] = [ClaimEntry::Held, ClaimEntry::Delay, ClaimEntry::Failed];

    /// Returns the name of the entry.
    pub fn name(self) -> &'static str {
        match self {
            ClaimEntry::Held => CLAIM_ENTRY,
            ClaimEntry::Attempts => "claim.attempts",
            ClaimEntry::Delay => "claim.delay",
            ClaimEntry::Failed => "claim.failed",
        }
    }

    /// Returns the key of this entry of an object.
    pub fn key(self, object: &ObjectId) -> ObjectKey {
        let entry = EntryName::parse(self.name()).expect("the constant is a valid name");
        ObjectKey { object: object.clone(), entry: Some(entry) }
    }

    /// Returns the entry that a key names, if it is one of these.
    pub fn of(key: &ObjectKey) -> Option<Self> {
        let name = key.entry.as_ref()?.as_str();
        Self::BLOCKING.into_iter().chain([ClaimEntry::Attempts]).find(|entry| entry.name() == name)
    }
}

/// The last failure of an item, stored as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Failure {
    /// The number of failed attempts.
    pub attempts: u64,
    /// The worker's text, or a note that the claim expired.
    pub reason: String,
}

/// How an attempt ended without success.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// The worker reported a failure.
    Failed,
    /// The claim expired.
    Expired,
}

/// What becomes of an item whose attempt fails. A claim stores this as its attachment, unless it is the default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retries {
    /// The number of failed attempts after which the item is set aside.
    pub max_attempts: Option<u64>,
    /// The delay after the first failed attempt.
    pub delay_ms: u64,
}

impl Default for Retries {
    fn default() -> Self {
        Retries { max_attempts: None, delay_ms: 1000 }
    }
}

impl Retries {
    /// Returns the delay after an attempt in milliseconds, or `None` if the item is set aside.
    pub fn delay_after(self, attempt: u64, ending: Ending) -> Option<u64> {
        if self.max_attempts.is_some_and(|most| attempt >= most) {
            return None;
        }
        // A single expiry is usually the fault of the worker, and the item has already waited for it.
        let is_excused = attempt == 1 && ending == Ending::Expired;
        let factor = if is_excused { 0 } else { 1 << attempt.saturating_sub(1).min(DOUBLINGS) };
        Some(self.delay_ms.saturating_mul(factor))
    }

    /// Returns the delay of an item that is released or replaced in this delivery, in milliseconds.
    pub fn delay_after_return(self, delivery: u64) -> u64 {
        let first = self.delay_ms.min(Retries::default().delay_ms);
        delivery.checked_sub(FREE_DELIVERIES + 1).map_or(0, |repeats| first << repeats.min(RETURN_DOUBLINGS))
    }

    /// Returns the parameters of a claim. Defaults are omitted, because earlier versions reject them.
    pub fn parameters(self) -> impl Iterator<Item = (&'static str, String)> {
        let delay = Some(self.delay_ms).filter(|ms| *ms != Retries::default().delay_ms);
        let most = self.max_attempts.map(|most| ("max_attempts", most.to_string()));
        most.into_iter().chain(delay.map(|ms| ("retry_delay", format!("{ms}ms"))))
    }

    /// Returns the attachment of a claim.
    pub fn attachment(self) -> Option<Bytes> {
        (self != Retries::default())
            .then(|| serde_json::to_vec(&self).expect("numbers always serialize").into())
    }

    /// Reads the attachment of a claim.
    pub fn of(attachment: Option<&Bytes>) -> Self {
        attachment.and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default()
    }
}
