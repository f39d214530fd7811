//! The messages that replicas send within and outside an exchange.

use bytes::Bytes;
use odgm_shard_protocol::model::MarkedTopic;
use serde::{Deserialize, Serialize};

use super::item::{Entry, Mark};
use super::table::MstTable;
use super::tree::{Fingerprint, Range};
use crate::{Error, Result, codec};

/// The message format version.
const VERSION: u8 = 1;
/// Approximate size of the entries in one message; at least one entry is always included.
pub(super) const BATCH_BYTES: usize = 256 << 10;
/// Maximum number of marks in one message.
const BATCH_TOPICS: usize = 256;
/// The start of the text of a [`protocol_error`], in every version.
const PROTOCOL_ERROR: &str = "exchange: ";

/// A request from the initiator of an exchange.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Request {
    /// Opens the exchange with the initiator's root. Includes its clock time if there are tombstones to agree
    /// on.
    Hello { root: u64, retired: u64, clock: Option<u64> },
    /// Asks which of these ranges differ.
    Compare(Vec<(Range, Fingerprint)>),
    /// Requests the entries of these ranges that the initiator lacks.
    Leaves(Vec<Leaf>),
    /// Delivers entries to the responder.
    Give { clock: u64, entries: Vec<Entry> },
    /// Completes the exchange that began at these times of the initiator's and the responder's clocks.
    Done { initiator: u64, responder: u64 },
    /// The final entries of a replica that left the placement, or that is discarded because it was restored or damaged.
    Inherit { entries: Vec<Entry> },
    /// Asks the receiver to initiate an exchange with the sender.
    Nudge,
    /// Asks for the latest time that the sender has promised to stamp after.
    Recall,
    /// Delivers the sender's marks of ROS topics, which are no entries of the tree. Only a replica in a cluster of the
    /// format `TOPIC_MARKS` has any.
    Topics(Vec<MarkedTopic>),
    /// Tells a [refilling](super::copies) replica that an exchange has completed, and whether the sender was full.
    Copied { is_full: bool },
    /// The final entries of an `eventual` replica that left the placement. The receiver has removed tombstones without
    /// waiting for the sender, so even the oldest entries can be the only copies.
    InheritAll { entries: Vec<Entry> },
}

/// A range with few items.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Leaf {
    pub(super) range: Range,
    /// The initiator's items in the range.
    pub(super) marks: Vec<Mark>,
    /// Whether the responder reports which of these items it lacks.
    pub(super) compare: bool,
}

/// A response from the responder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Response {
    /// The roots are equal. `has_tombstones` is set if the responder has tombstones.
    Same { has_tombstones: bool, clock: Option<u64>, retired: u64 },
    /// The roots differ.
    Differs { root: Fingerprint, retired: u64, clock: Option<u64> },
    /// One verdict per range.
    Compared(Vec<Verdict>),
    /// The entries that the initiator lacks; per leaf, the items that the responder lacks; and, if not all
    /// entries fit, the leaf and slot at which the rest begins.
    Entries { clock: u64, entries: Vec<Entry>, wanted: Vec<Vec<u32>>, rest: Option<(u32, Bytes)> },
    /// The entries were received. `held` counts those not applied; an older version may hold some back until
    /// its clock reaches their stamps.
    Given { held: u64 },
    /// Acknowledgement.
    Done,
    /// The time that the initiator has promised, or 0.
    Recalled(u64),
}

/// The result of comparing a range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Verdict {
    Same,
    /// The responder has no items in the range.
    Empty,
    /// The responder has few items in the range.
    Few,
    /// The parts of the range, each with its end and fingerprint.
    Parts(Vec<(Option<Bytes>, Fingerprint)>),
}

pub(super) fn encode<T: Serialize>(message: &T) -> Bytes {
    codec::encode_versioned(VERSION, message).into()
}

pub(super) fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    codec::decode_versioned(VERSION, bytes).ok_or_else(|| protocol_error("malformed message"))
}

pub(super) fn protocol_error(what: &str) -> Error {
    Error::Invalid(format!("{PROTOCOL_ERROR}{what}"))
}

/// Returns whether another replica has refused a request because it does not know it.
pub(super) fn is_not_understood(error: &Error) -> bool {
    error.to_string().contains(PROTOCOL_ERROR)
}

/// Returns the short form of a fingerprint that is sent with every hello.
pub(super) fn short(root: Fingerprint) -> u64 {
    (root.sum >> 64) as u64 ^ root.sum as u64 ^ root.count
}

/// Encodes entries as messages for another replica of the placement. Each is handled like an exchange
/// request.
pub fn push(table: &mut MstTable, entries: Vec<Entry>, now: u64) -> Vec<Bytes> {
    batches(entries, |entries| Request::Give { clock: table.tick(now), entries })
}

/// Like [`push`], for a replica that has left the placement and has not handed over yet. The others accept nothing else
/// from it.
pub(super) fn push_as_inheritance(entries: Vec<Entry>) -> Vec<Bytes> {
    batches(entries, |entries| Request::Inherit { entries })
}

fn batches(entries: Vec<Entry>, mut request: impl FnMut(Vec<Entry>) -> Request) -> Vec<Bytes> {
    let mut messages = Vec::new();
    let (mut batch, mut bytes) = (Vec::new(), 0);
    let mut entries = entries.into_iter().peekable();
    while let Some(entry) = entries.next() {
        bytes += entry.bytes();
        batch.push(entry);
        if bytes >= BATCH_BYTES || entries.peek().is_none() {
            messages.push(encode(&request(std::mem::take(&mut batch))));
            bytes = 0;
        }
    }
    messages
}

/// Encodes all marks of ROS topics for another replica. Blocks on disk I/O.
pub(super) fn topics(table: &MstTable) -> Vec<Bytes> {
    // The next exchange or request reports a failure of the data layer.
    let marks = table.view().topic_marks().unwrap_or_default();
    marks.chunks(BATCH_TOPICS).map(|marks| encode(&Request::Topics(marks.to_vec()))).collect()
}

/// Reads one batch of this replica's entries for handover to a remaining replica, and returns where the
/// rest begins. Entries stamped by other replicas are included: those replicas may have left earlier and
/// handed their only copy to this one.
pub(super) fn inheritance(
    table: &MstTable,
    from: Bytes,
    unreadable: &mut dyn FnMut(Error) -> Result<()>,
) -> Result<(Vec<Entry>, Option<Bytes>)> {
    let mut bytes = BATCH_BYTES;
    table.readable_entries(&Range { from, to: None }, &|_| true, &mut bytes, unreadable)
}

/// Encodes a request that asks a replica with a lower id to start an exchange with this one.
pub(super) fn nudge() -> Bytes {
    encode(&Request::Nudge)
}

/// Encodes the response to a nudge, which confirms that the request was recorded.
pub(super) fn done() -> Bytes {
    encode(&Response::Done)
}
