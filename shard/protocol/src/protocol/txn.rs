//! Transactions as JSON: the payload of `op=txn`, and of its reply.

mod json;
mod reply;

use std::collections::{HashMap, HashSet};

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;

use self::json::{
    Base64Json, CheckJson, DeleteJson, IncrementJson, MergeJson, Object, PutJson, StepJson, TouchJson,
    TxnJson, ValueJson,
};
pub(crate) use self::reply::{decode_done, encode_done};
use super::bulk;
use super::keys::{ShardAddress, wrong_partition};
use super::limits::{check_encoding, within};
use super::parameters::{DURATION, duration, millis, shown, ttl_or_none_text};
use super::refusal::Refusal;
use crate::model::{Check, CheckKind, ClaimToken, Operation, Step, patch};
use crate::object::{EntryName, ObjectId, ObjectKey, Partitioner, Value};
use crate::text;

/// Standard alphabet; padding is written, but optional when reading.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Maximum total size of the names and values in a transaction. A command is one log entry, which is
/// replicated in a single message, so a larger transaction would be accepted but could never be committed.
pub(crate) const TXN_BYTES: u64 = 32 << 20;

/// Approximate overhead of a check or step: its kind, lengths and numbers.
const PART_BYTES: usize = 32;
const _: () = assert!((json::MAX_PARTS * PART_BYTES) as u64 >= TXN_BYTES);

/// Parses a transaction over objects of one partition.
///
/// # Errors
/// `INVALID_PARAMETER` for invalid JSON or a key touched twice in a branch; `INVALID_KEY`, `WRONG_PARTITION`,
/// `TOO_LARGE`.
pub(crate) fn parse(
    payload: &[u8],
    shard: &ShardAddress,
    partitioner: Partitioner,
    limit: u64,
) -> Result<Operation, Refusal> {
    let json = read(payload).map_err(|problem| Refusal::parameter(format!("the transaction {problem}")))?;
    let parser = Parser { shard, partitioner, limit };
    let checks: Vec<Check> =
        json.checks.into_iter().map(|check| parser.check(check.0)).collect::<Result<_, _>>()?;
    let then = parser.branch("then", json.then)?;
    let otherwise = parser.branch("else", json.otherwise)?;
    let steps = then.iter().chain(&otherwise).map(step_bytes);
    let bytes = checks.iter().map(check_bytes).chain(steps).sum();
    within("the transaction", bytes, TXN_BYTES)?;
    Ok(Operation::Txn { checks, then, otherwise })
}

/// Parses an unconditional transaction in the [binary form](bulk).
///
/// # Errors
/// As [`parse`].
pub(crate) fn parse_packed(
    payload: &Bytes,
    shard: &ShardAddress,
    partitioner: Partitioner,
    limit: u64,
) -> Result<Vec<Step>, Refusal> {
    within("the transaction", payload.len(), TXN_BYTES)?;
    let malformed =
        || Refusal::parameter(format!("the payload is not a pack of up to {} writes", bulk::MAX_WRITES));
    let step = |bulk::Write { key, value, expiry_ms }| {
        Parser { shard, partitioner, limit }.check_owner(&key.object)?;
        let Some(value) = value else { return Ok(Step::Delete { key }) };
        let largest = value.payload.len().max(value.attachment.as_ref().map_or(0, Bytes::len));
        if largest as u64 > limit {
            within(&format!("the value or attachment of {key}"), largest, limit)?;
        }
        check_encoding(&value.encoding)?;
        Ok(Step::Put { key, value, ttl_ms: (expiry_ms > 0).then_some(expiry_ms.min(u64::MAX / 4)) })
    };
    let then = bulk::decode(payload).ok_or_else(malformed)?.into_iter().map(step);
    let then = then.collect::<Result<Vec<_>, Refusal>>()?;
    refuse_touched_twice("the transaction", &then)?;
    Ok(then)
}

fn read(payload: &[u8]) -> Result<TxnJson, String> {
    let text = text::decode(payload).map_err(|error| error.to_string())?;
    let read = serde_json::from_str::<Object<TxnJson>>(&text);
    read.map(|Object(json)| json).map_err(|error| format!("is invalid: {error}"))
}

/// Checks the syntax of a transaction before it is sent to a partition.
///
/// # Errors
/// Returns a description of the problem, with its line number.
pub fn check_transaction(payload: &[u8]) -> Result<(), String> {
    read(payload).map(drop)
}

struct Parser<'a> {
    shard: &'a ShardAddress,
    partitioner: Partitioner,
    limit: u64,
}

impl Parser<'_> {
    fn key(&self, object: &str, entry: Option<&str>) -> Result<ObjectKey, Refusal> {
        let object = ObjectId::parse(object)?;
        let entry = entry.map(EntryName::parse).transpose()?;
        self.check_owner(&object)?;
        Ok(ObjectKey { object, entry })
    }

    fn check_owner(&self, object: &ObjectId) -> Result<(), Refusal> {
        let owner = self.partitioner.partition(object, self.shard.partitions);
        if owner != self.shard.partition {
            let mut refusal = wrong_partition(object, owner).with("object", object.as_str());
            refusal.message += "; a transaction needs one partition, which ids share if the collection has partition_by and they begin alike";
            return Err(refusal);
        }
        Ok(())
    }

    fn bytes(&self, value: ValueJson) -> Result<Bytes, Refusal> {
        let bytes = match value {
            ValueJson::Text(text) => Bytes::from(text),
            ValueJson::Bytes(Object(Base64Json { base64 })) => {
                let decoded = BASE64.decode(&base64);
                let refuse =
                    |error| Refusal::parameter(format!("{} is not valid base64: {error}", shown(&base64)));
                Bytes::from(decoded.map_err(refuse)?)
            }
        };
        within("a value of the transaction", bytes.len(), self.limit)?;
        Ok(bytes)
    }

    fn check(&self, check: CheckJson) -> Result<Check, Refusal> {
        let key = self.key(&check.object, check.entry.as_deref())?;
        let revision = match (check.revision, check.claim) {
            (Some(_), Some(_)) => {
                return Err(Refusal::parameter("a check cannot have both revision and claim"));
            }
            (revision, claim) => revision.or_else(|| Some(ClaimToken(claim?).encode())),
        };
        let kind = match (revision, check.created_revision, check.absent, check.value) {
            (Some(revision), None, None, None) => CheckKind::Revision(revision),
            (None, Some(revision), None, None) => CheckKind::Created(revision),
            (None, None, Some(true), None) => CheckKind::Absent,
            (None, None, Some(false), None) => CheckKind::Present,
            (None, None, None, Some(value)) => CheckKind::Value(self.bytes(value)?),
            _ => {
                let object = shown(&check.object);
                let message = format!(
                    "the check of {object} must have one of revision, created_revision, absent, value, claim"
                );
                return Err(Refusal::parameter(message));
            }
        };
        Ok(Check { key, kind })
    }

    fn branch(&self, branch: &str, steps: Vec<StepJson>) -> Result<Vec<Step>, Refusal> {
        let steps = steps.into_iter().map(|step| self.step(step)).collect::<Result<Vec<_>, _>>()?;
        refuse_touched_twice(branch, &steps)?;
        Ok(steps)
    }

    fn step(&self, step: StepJson) -> Result<Step, Refusal> {
        match step {
            StepJson::Put(Object(put)) => {
                let key = self.key(&put.object, put.entry.as_deref())?;
                check_encoding(&put.encoding)?;
                let payload = self.bytes(put.value)?;
                let value = Value { payload, encoding: put.encoding, attachment: None };
                Ok(Step::Put { key, value, ttl_ms: ttl_ms(put.ttl)? })
            }
            StepJson::Delete(Object(delete)) => {
                Ok(Step::Delete { key: self.key(&delete.object, delete.entry.as_deref())? })
            }
            StepJson::Increment(Object(increment)) => {
                let key = self.key(&increment.object, increment.entry.as_deref())?;
                Ok(Step::Increment { key, by: increment.by })
            }
            StepJson::Touch(Object(touch)) => {
                let key = self.key(&touch.object, touch.entry.as_deref())?;
                Ok(Step::Touch { key, ttl_ms: ttl_ms(Some(touch.ttl).filter(|ttl| ttl != "none"))? })
            }
            StepJson::Merge(Object(merge)) => {
                let key = self.key(&merge.object, merge.entry.as_deref())?;
                let patch = Bytes::copy_from_slice(merge.patch.get().as_bytes());
                within("a patch of the transaction", patch.len(), self.limit)?;
                patch::check(&patch).map_err(Refusal::parameter)?;
                Ok(Step::Merge { key, patch, ttl_ms: ttl_ms(merge.ttl)?, max_bytes: self.limit })
            }
        }
    }
}

fn ttl_ms(ttl: Option<String>) -> Result<Option<u64>, Refusal> {
    let Some(ttl) = ttl else { return Ok(None) };
    let invalid = || Refusal::parameter(format!("invalid ttl {}, expected {DURATION}", shown(&ttl)));
    Ok(Some(millis(duration(&ttl).ok_or_else(invalid)?)))
}

fn key_bytes(key: &ObjectKey) -> usize {
    PART_BYTES + key.object.as_str().len() + key.entry.as_ref().map_or(0, |entry| entry.as_str().len())
}

fn check_bytes(check: &Check) -> usize {
    let value = if let CheckKind::Value(value) = &check.kind { value.len() } else { 0 };
    key_bytes(&check.key) + value
}

fn step_bytes(step: &Step) -> usize {
    match step {
        Step::Put { key, value, .. } => key_bytes(key) + value.payload.len() + value.encoding.len(),
        Step::Merge { key, patch, .. } => key_bytes(key) + patch.len(),
        Step::Delete { key } | Step::Increment { key, .. } | Step::Touch { key, .. } => key_bytes(key),
    }
}

/// Rejects a branch that touches a key twice. Deleting an object touches its own value and all its entries.
fn refuse_touched_twice(branch: &str, steps: &[Step]) -> Result<(), Refusal> {
    let mut keys = HashSet::new();
    // Per object: the number of steps that touch it, and whether one of them deletes it.
    let mut objects: HashMap<&ObjectId, (usize, bool)> = HashMap::new();
    for step in steps {
        let key = step.key();
        let deletes = matches!(step, Step::Delete { .. }) && key.entry.is_none();
        let (touched, deleted) = objects.entry(&key.object).or_default();
        *touched += 1;
        *deleted |= deletes;
        if !keys.insert(key) || (*deleted && *touched > 1) {
            let entry =
                key.entry.as_ref().map_or(String::new(), |entry| format!(" entry {:?}", entry.as_str()));
            let object = key.object.as_str();
            let message = format!("{branch} touches a key twice: object {object:?}{entry}");
            return Err(Refusal::parameter(message));
        }
    }
    Ok(())
}

fn value_json(bytes: &Bytes) -> ValueJson {
    match std::str::from_utf8(bytes) {
        Ok(text) => ValueJson::Text(text.to_owned()),
        Err(_) => ValueJson::Bytes(Object(Base64Json { base64: BASE64.encode(bytes) })),
    }
}

fn names(key: &ObjectKey) -> (String, Option<String>) {
    let entry = key.entry.as_ref().map(|entry| entry.as_str().to_owned());
    (key.object.as_str().to_owned(), entry)
}

/// Encodes a transaction as a client sends it. Attachments of puts cannot be represented in the JSON and are
/// omitted.
pub(crate) fn encode(checks: &[Check], then: &[Step], otherwise: &[Step]) -> Bytes {
    let check = |check: &Check| {
        let (object, entry) = names(&check.key);
        let mut json = CheckJson {
            object,
            entry,
            revision: None,
            created_revision: None,
            claim: None,
            absent: None,
            value: None,
        };
        match &check.kind {
            CheckKind::Revision(revision) => json.revision = Some(*revision),
            CheckKind::Created(revision) => json.created_revision = Some(*revision),
            CheckKind::Absent => json.absent = Some(true),
            CheckKind::Present => json.absent = Some(false),
            CheckKind::Value(value) => json.value = Some(value_json(value)),
        }
        Object(json)
    };
    let step = |step: &Step| match step {
        Step::Put { key, value, ttl_ms } => {
            let (object, entry) = names(key);
            let (encoding, ttl) = (value.encoding.clone(), ttl_ms.map(|ttl| format!("{ttl}ms")));
            StepJson::Put(Object(PutJson { object, entry, value: value_json(&value.payload), encoding, ttl }))
        }
        Step::Delete { key } => {
            let (object, entry) = names(key);
            StepJson::Delete(Object(DeleteJson { object, entry }))
        }
        Step::Increment { key, by } => {
            let (object, entry) = names(key);
            StepJson::Increment(Object(IncrementJson { object, entry, by: *by }))
        }
        Step::Touch { key, ttl_ms } => {
            let (object, entry) = names(key);
            StepJson::Touch(Object(TouchJson { object, entry, ttl: ttl_or_none_text(*ttl_ms) }))
        }
        Step::Merge { key, patch, ttl_ms, .. } => {
            let ((object, entry), ttl) = (names(key), ttl_ms.map(|ttl| format!("{ttl}ms")));
            // A patch that is not JSON cannot be represented. Its step gets an id that every node refuses.
            let (object, patch) = match serde_json::from_slice(patch) {
                Ok(patch) => (object, patch),
                Err(_) => (String::new(), Box::default()),
            };
            StepJson::Merge(Object(MergeJson { object, entry, patch, ttl }))
        }
    };
    let json = TxnJson {
        checks: checks.iter().map(check).collect(),
        then: then.iter().map(step).collect(),
        otherwise: otherwise.iter().map(step).collect(),
    };
    serde_json::to_vec(&json).expect("strings and numbers always serialize").into()
}
