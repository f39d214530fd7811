//! Replies and events: samples with their attachment and commit time, and END records.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};

use bytes::Bytes;
use odgm_storage_base::unpoisoned::Unpoisoned;
use odgm_transport::session::{ErrorReply, Reply, Sample, Timestamp};

use super::attachment::Attachment;
pub use super::end::End;
use super::keys::{CommandTarget, Keys, Plane, ShardAddress, partition_clock};
use super::refusal::{JSON, Refusal};
use super::{pack, txn};
use crate::model::clock::{ClockStep, deadline_after};
use crate::model::series::{self, Mark, SampleExpiry, time_of};
use crate::model::{Change, ChangeKind, Done, Outcome, Record, StepDone, TxnDone};
use crate::object::{ObjectId, ObjectKey, Value};

/// Before cluster format 7, the deadline of a sample was late by the duration of its write. An upgrade does not change
/// what such a sample reports.
const SAME_DEADLINE_MS: u64 = 1000;

/// Encodes the replies and events of one incarnation of a shard.
#[derive(Debug, Clone)]
pub struct ReplyEncoder {
    keys: Keys,
    shard: ShardAddress,
    incarnation: [u8; 16],
    clock: [u8; 16],
    object_numbers: bool,
    /// How far log time is ahead of the wall clock, in milliseconds.
    ahead_ms: Arc<AtomicU64>,
    steps: Arc<RwLock<Vec<ClockStep>>>,
    series: Option<Arc<dyn SampleExpiry>>,
}

impl ReplyEncoder {
    /// Creates an encoder for an incarnation of a shard, or of a replica that numbers its changes
    /// independently.
    pub fn new(keys: Keys, shard: ShardAddress, incarnation: [u8; 16]) -> Self {
        let clock = partition_clock(incarnation, shard.partition);
        ReplyEncoder {
            keys,
            shard,
            incarnation,
            clock,
            object_numbers: true,
            ahead_ms: Arc::default(),
            steps: Arc::default(),
            series: None,
        }
    }

    /// Reports the expiry times that `series` derives, instead of those that are stored.
    #[must_use]
    pub fn with_series(self, series: Arc<dyn SampleExpiry>) -> Self {
        ReplyEncoder { series: Some(series), ..self }
    }

    /// Omits the first revision and the version of objects, for a replica that numbers its changes
    /// independently.
    #[must_use]
    pub fn without_object_numbers(self) -> Self {
        ReplyEncoder { object_numbers: false, ..self }
    }

    /// Sets how far log time is ahead of the wall clock after the wall clock was set back. Deadlines are
    /// reported to clients in wall-clock time.
    pub fn set_ahead(&self, ms: u64) {
        self.ahead_ms.store(ms, Ordering::Relaxed);
    }

    /// Sets the steps of log time, which postpone the deadlines from before them.
    pub fn set_steps(&self, steps: &[ClockStep]) {
        steps.clone_into(&mut self.steps.write().unpoisoned());
    }

    /// Returns the expiry time to report for a value with this commit time and stored deadline.
    pub fn expires_unix_ms(&self, key: &ObjectKey, written: u64, stored: u64) -> u64 {
        match time_of(key).and_then(|_| self.series.as_ref()?.expires_unix_ms(key)) {
            Some(derived) if stored > 0 && derived.abs_diff(stored) < SAME_DEADLINE_MS => stored,
            Some(_) if self.series.as_ref().is_some_and(|it| it.keeps_deadline(key, stored)) => {
                self.by_wall_clock(written, stored)
            }
            Some(derived) => derived,
            None if Mark::decode(key, stored).is_some() => 0,
            None => self.by_wall_clock(written, stored),
        }
    }

    fn expiry_of(&self, change: &Change) -> u64 {
        match change.kind {
            ChangeKind::Put(_) => self.expires_unix_ms(&change.key, change.time, change.expires_unix_ms),
            ChangeKind::Delete => self.by_wall_clock(change.time, change.expires_unix_ms),
        }
    }

    fn by_wall_clock(&self, written: u64, expires_unix_ms: u64) -> u64 {
        match expires_unix_ms {
            0 => 0,
            deadline => deadline_after(&self.steps.read().unpoisoned(), written, deadline)
                .saturating_sub(self.ahead_ms.load(Ordering::Relaxed))
                .max(1),
        }
    }

    /// Returns the key builder for replies and events.
    pub fn keys(&self) -> &Keys {
        &self.keys
    }

    /// Returns the shard address.
    pub fn shard(&self) -> &ShardAddress {
        &self.shard
    }

    /// Returns the incarnation.
    pub fn incarnation(&self) -> [u8; 16] {
        self.incarnation
    }

    /// Returns the clock id used in timestamps.
    pub fn clock(&self) -> [u8; 16] {
        self.clock
    }

    fn sample(&self, plane: Plane, key: &ObjectKey, time: u64) -> Sample {
        Sample {
            key: self.keys.object(plane, &self.shard.collection, self.shard.partition, key),
            payload: Some(Bytes::new()),
            encoding: String::new(),
            attachment: None,
            timestamp: Some(Timestamp { time, clock: self.clock }),
        }
    }

    fn attachment(&self, numbers: [u64; 4], user: Option<Bytes>) -> Option<Bytes> {
        let [revision, mut created_revision, mut version, expires_unix_ms] = numbers;
        if !self.object_numbers {
            (created_revision, version) = (0, 0);
        }
        let incarnation = self.incarnation;
        let user = user.unwrap_or_default();
        let attachment =
            Attachment { revision, created_revision, version, expires_unix_ms, incarnation, user };
        Some(attachment.encode())
    }

    /// Encodes the reply to a read: the stored value with its encoding.
    pub fn record(&self, plane: Plane, key: &ObjectKey, record: Record) -> Sample {
        let Record { value, revision, created_revision, version, expires_unix_ms, time } = record;
        let numbers = [revision, created_revision, version, self.expires_unix_ms(key, time, expires_unix_ms)];
        Sample {
            payload: Some(value.payload),
            encoding: value.encoding,
            attachment: self.attachment(numbers, value.attachment),
            ..self.sample(plane, key, time)
        }
    }

    /// Encodes the reply to a keys-only read.
    pub fn record_key(&self, plane: Plane, key: &ObjectKey, record: Record) -> Sample {
        Sample { payload: Some(Bytes::new()), ..self.record(plane, key, record) }
    }

    /// Encodes the event for a committed change.
    pub fn event(&self, change: Change) -> Sample {
        let expires_unix_ms = self.expiry_of(&change);
        let Change { key, revision, created_revision, version, time, kind, .. } = change;
        let numbers = [revision, created_revision, version, expires_unix_ms];
        let sample = self.sample(Plane::Event, &key, time);
        match kind {
            ChangeKind::Put(value) => Sample {
                payload: Some(value.payload),
                encoding: value.encoding,
                attachment: self.attachment(numbers, value.attachment),
                ..sample
            },
            ChangeKind::Delete => {
                Sample { payload: None, attachment: self.attachment(numbers, None), ..sample }
            }
        }
    }

    /// Encodes one reply for one or more changes. The reply carries the key, revision and time of the last
    /// change.
    pub fn pack(&self, changes: Vec<Change>) -> Sample {
        self.pack_on(Plane::Event, changes)
    }

    /// Like [`ReplyEncoder::pack`], on any plane.
    pub fn pack_on(&self, plane: Plane, mut changes: Vec<Change>) -> Sample {
        if !self.object_numbers {
            changes.iter_mut().for_each(|change| (change.created_revision, change.version) = (0, 0));
        }
        for change in &mut changes {
            change.expires_unix_ms = self.expiry_of(change);
        }
        let last = changes.last().expect("a pack has at least one change");
        Sample {
            payload: Some(pack::encode(&changes)),
            encoding: pack::ENCODING.to_owned(),
            attachment: self.attachment([last.revision, 0, 0, 0], None),
            ..self.sample(plane, &last.key, last.time)
        }
    }

    /// Encodes the reply to a command.
    ///
    /// # Errors
    /// Returns the refusal if the state machine rejected the command.
    pub fn outcome(&self, target: &CommandTarget, outcome: Outcome) -> Result<Sample, Refusal> {
        match (outcome, target) {
            (Outcome::Refused(refusal), _) => Err(refusal.into()),
            (Outcome::Done(done), CommandTarget::Key(key)) => Ok(self.done(key, done)),
            (Outcome::Txn(done), CommandTarget::Partition) => Ok(self.txn_done(&done)),
            (Outcome::Claimed(claimed), CommandTarget::Partition) => Ok(self.claimed(&claimed)),
            (Outcome::Done(_), CommandTarget::Partition)
            | (Outcome::Txn(_) | Outcome::Claimed(_), CommandTarget::Key(_)) => {
                Err(Refusal::new(super::Code::Internal, "internal error"))
            }
        }
    }

    fn done(&self, key: &ObjectKey, done: Done) -> Sample {
        let expires = match done.expires_unix_ms {
            0 => 0,
            // The put on a series has stored a sample.
            mark if key.entry.is_none() && mark == (Mark::Kept { ahead_ms: 0 }).encode() => self
                .expires_unix_ms(
                    &ObjectKey { entry: Some(series::name(done.time)), ..key.clone() },
                    done.time,
                    mark,
                ),
            deadline => self.expires_unix_ms(key, done.time, deadline),
        };
        let numbers = [done.revision, done.created_revision, done.version, expires];
        let encoding = if done.value.is_some() { "text/plain".to_owned() } else { String::new() };
        Sample {
            payload: Some(done.value.unwrap_or_default()),
            encoding,
            attachment: self.attachment(numbers, None),
            ..self.sample(Plane::Command, key, done.time)
        }
    }

    fn txn_done(&self, done: &TxnDone) -> Sample {
        self.partition_reply(txn::encode_done(done), [done.revision, 0, 0, 0], done.time)
    }

    /// The reply names the object but omits its value, because the caller may have no permission to read.
    fn claimed(&self, StepDone { object, done }: &StepDone) -> Sample {
        let mut payload = serde_json::json!({"object": object.as_str(), "revision": done.revision});
        if done.attempt() > 1 {
            payload["attempt"] = done.attempt().into();
        }
        if let Some(token) = done.claim_token() {
            payload["token"] = token.0.into();
        }
        let numbers = [
            done.revision,
            done.created_revision,
            done.version,
            self.by_wall_clock(done.time, done.expires_unix_ms),
        ];
        self.partition_reply(payload.to_string().into(), numbers, done.time)
    }

    /// Encodes the reply to a peek that found work.
    pub fn has_work(&self) -> Sample {
        let payload = serde_json::json!({"partition": self.shard.partition.0});
        Sample { timestamp: None, ..self.partition_reply(payload.to_string().into(), [0; 4], 0) }
    }

    fn partition_reply(&self, json: Bytes, numbers: [u64; 4], time: u64) -> Sample {
        let ShardAddress { collection, partition, .. } = &self.shard;
        Sample {
            key: self.keys.partition(Plane::Command, collection, *partition),
            payload: Some(json),
            encoding: JSON.to_owned(),
            attachment: self.attachment(numbers, None),
            timestamp: Some(Timestamp { time, clock: self.clock }),
        }
    }

    /// Encodes the END record that terminates a list of this partition. `next` is the cursor of the next page
    /// or, for a replay, the next `from`.
    pub fn end(&self, revision: u64, count: u64, next: Option<String>) -> ErrorReply {
        End::new(&self.shard, self.incarnation, revision, count, next).encode()
    }
}

/// A reply as decoded by a client.
#[derive(Debug, Clone, PartialEq)]
pub enum Answer {
    /// A key's value or the outcome of a command.
    Sample(Sample),
    /// A partition's list is complete.
    End(End),
    /// The request was refused.
    Refused(Refusal),
    /// An error reply that does not come from odgm, such as zenoh's timeout error.
    Foreign(ErrorReply),
}

/// Decodes a reply.
pub fn decode(reply: Reply) -> Answer {
    let error = match reply {
        Ok(sample) => return Answer::Sample(sample),
        Err(error) => error,
    };
    if let Some(end) = End::decode(&error) {
        return Answer::End(end);
    }
    match Refusal::decode(&error) {
        Some(refusal) => Answer::Refused(refusal),
        None => Answer::Foreign(error),
    }
}

/// Decodes a stored value and its metadata from the reply to a read; returns `None` if the reply has no odgm
/// attachment.
pub fn decode_record(sample: &Sample) -> Option<Record> {
    let attachment = Attachment::decode(sample.attachment.as_ref()?)?;
    Some(Record {
        value: Value {
            payload: sample.payload.clone().unwrap_or_default(),
            encoding: sample.encoding.clone(),
            attachment: (!attachment.user.is_empty()).then_some(attachment.user),
        },
        revision: attachment.revision,
        created_revision: attachment.created_revision,
        version: attachment.version,
        expires_unix_ms: attachment.expires_unix_ms,
        time: sample.timestamp.map_or(0, |timestamp| timestamp.time),
    })
}

/// Decodes the result of a successful command; returns `None` if the reply has no odgm attachment.
pub fn decode_done(sample: &Sample) -> Option<Done> {
    let record = decode_record(sample)?;
    let value = Some(record.value.payload).filter(|payload| !payload.is_empty());
    let Record { revision, created_revision, version, expires_unix_ms, time, .. } = record;
    Some(Done { revision, created_revision, version, expires_unix_ms, time, value })
}

/// Decodes the result of a transaction.
pub fn decode_txn(sample: &Sample) -> Option<TxnDone> {
    let time = sample.timestamp.map_or(0, |timestamp| timestamp.time);
    txn::decode_done(sample.payload.as_deref()?, time)
}

/// Decodes the result of a claim.
pub fn decode_claimed(sample: &Sample) -> Option<StepDone> {
    let reply: serde_json::Value = serde_json::from_slice(sample.payload.as_deref()?).ok()?;
    let object = ObjectId::parse(reply["object"].as_str()?).ok()?;
    let done = decode_done(sample)?.of_claim(reply["attempt"].as_u64().unwrap_or(1), reply["token"].is_u64());
    Some(StepDone { object, done })
}
