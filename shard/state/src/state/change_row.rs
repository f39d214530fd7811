//! The record of a change in the history, and what the change replaced.
//!
//! | first byte | followed by |
//! |---|---|
//! | 2 | bincode of the change without its revision and payload, then the payload |
//! | 4 | the same bincode, bincode of [`Before`], the record of a copied value, then the payload |

use std::ops::Range;

use bytes::Bytes;
use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_storage::data::{DataView, Direction, Keyspace, RowStart};
use serde::{Deserialize, Serialize};

use super::layout::{self, Head, Stored};
use super::sequence::Sequence;
use crate::state::{Change, ChangeKind};
use crate::{Error, Result, codec};

pub(super) const CHANGES: Sequence = Sequence { keyspace: Keyspace::History, prefix: b"" };
/// Maximum number of changes in a block of the history.
pub(super) const BLOCK_CHANGES: u64 = 256;
const WITH_BEFORE: u8 = 4;

/// The state that a change replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Before {
    /// Whether the previous change belongs to the same command.
    pub(super) continues_command: bool,
    /// The [`relative`] head of the object.
    pub(super) head: Option<Head>,
    pub(super) was_lock: bool,
    /// The time of the object's unfinished [deletion](super::deletion).
    pub(super) deleted_until: Option<u64>,
    pub(super) value: Prior,
}

/// Where the replaced value is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Prior {
    /// The key had no value.
    Absent,
    /// In the newest change of the key that is at least this many revisions back, and less than a block further.
    Reference(u64),
    /// In this many bytes before the payload.
    Copy(u64),
    /// It was not kept.
    Lost,
}

/// Converts the numbers of a head to their distances from those of a change, which are small, and back.
pub(super) fn relative(head: Head, change: &Change) -> Head {
    Head {
        revision: change.revision.wrapping_sub(head.revision),
        created_revision: change.created_revision.wrapping_sub(head.created_revision),
        version: change.version.wrapping_sub(head.version),
        ..head
    }
}

/// A decoded record. Its payloads are empty if they take a further read.
#[derive(Debug)]
pub(super) struct ChangeRow {
    pub(super) change: Change,
    /// `None` in the records of earlier formats and of divergent replicas.
    pub(super) before: Option<Before>,
    pub(super) copy: Bytes,
    /// The position of the whole copy in the record, and the length of the payload that follows it.
    copied: Range<usize>,
    payload_bytes: usize,
}

/// The value that a change replaced.
#[derive(Debug)]
pub(super) enum Replaced {
    Nothing,
    /// With the number of bytes of its payload that were not read.
    Value(Stored, usize),
    Unknown,
}

impl ChangeRow {
    /// Returns the head of the object before the change.
    pub(super) fn head_before(&self) -> Option<Head> {
        let before = self.before?;
        Some(Head { is_lock: before.was_lock, ..relative(before.head?, &self.change) })
    }

    /// Returns the change with its payload.
    pub(super) fn into_change(mut self, view: &dyn DataView) -> Result<Change> {
        if let ChangeKind::Put(value) = &mut self.change.kind
            && value.payload.len() < self.payload_bytes
        {
            value.payload = CHANGES.read_from(view, self.change.revision, self.copied.end)?;
        }
        Ok(self.change)
    }

    /// Returns the record of the copied value with its payload.
    pub(super) fn whole_copy(&self, view: &dyn DataView) -> Result<Bytes> {
        if self.copy.len() == self.copied.len() {
            return Ok(self.copy.clone());
        }
        let mut rest = CHANGES.read_from(view, self.change.revision, self.copied.start)?;
        rest.truncate(self.copied.len());
        Ok(rest)
    }

    pub(super) fn replaced(&self, view: &dyn DataView, reads_payload: bool) -> Result<Replaced> {
        let newest = match self.before.map(|before| before.value) {
            None | Some(Prior::Lost) => return Ok(Replaced::Unknown),
            Some(Prior::Absent) => return Ok(Replaced::Nothing),
            Some(Prior::Copy(_)) => {
                let copy = if reads_payload { self.whole_copy(view)? } else { self.copy.clone() };
                return Ok(Replaced::Value(layout::decode_stored(&copy)?, self.copied.len() - copy.len()));
            }
            Some(Prior::Reference(distance)) => self.change.revision.saturating_sub(distance),
        };
        for row in read(view, newest.saturating_sub(BLOCK_CHANGES), newest, Direction::Backward) {
            let Some(row) = Some(row?).filter(|row| row.change.key == self.change.key) else { continue };
            let bytes = row.payload_bytes;
            let change = if reads_payload { row.into_change(view)? } else { row.change };
            if let Change { kind: ChangeKind::Put(value), expires_unix_ms, time, .. } = change {
                let unread = bytes - value.payload.len();
                return Ok(Replaced::Value(Stored { value, expires_unix_ms, time }, unread));
            }
        }
        Ok(Replaced::Unknown)
    }
}

/// Iterates lazily over the records with revisions in `from..=to`.
pub(super) fn read(
    view: &dyn DataView,
    from: u64,
    to: u64,
    direction: Direction,
) -> impl Iterator<Item = Result<ChangeRow>> + Send + '_ {
    CHANGES.read_starts(view, from..=to, direction).map(|found| {
        let (revision, record) = found?;
        decode(revision, &record)
    })
}

/// Reads the record of a retained change.
pub(super) fn read_one(view: &dyn DataView, revision: u64) -> Result<ChangeRow> {
    let row = read(view, revision, revision, Direction::Forward).next();
    row.ok_or_else(|| Error::Internal(format!("the history lacks revision {revision}")))?
}

/// A change without its revision (stored in the key) and its payload.
#[derive(Serialize, Deserialize)]
struct Header<K, T, A> {
    key: K,
    created_revision: u64,
    version: u64,
    expires_unix_ms: u64,
    time: u64,
    /// Encoding and attachment of a put; `None` is a delete.
    put: Option<(T, Option<A>)>,
}

type OwnedHeader = Header<ObjectKey, String, Bytes>;

/// Lends the parts of the record to `then`. `before` includes the copy of the replaced value, which may be empty.
pub(super) fn with_encoded<T>(
    change: &Change,
    before: Option<(Before, Bytes)>,
    then: impl FnOnce(&[&[u8]]) -> T,
) -> T {
    let (put, payload): (_, &[u8]) = match &change.kind {
        ChangeKind::Put(value) => (Some((&value.encoding, value.attachment.as_ref())), &value.payload),
        ChangeKind::Delete => (None, &[]),
    };
    let header = Header {
        key: &change.key,
        created_revision: change.created_revision,
        version: change.version,
        expires_unix_ms: change.expires_unix_ms,
        time: change.time,
        put,
    };
    match before {
        None => codec::with_encoded(layout::VERSION, &header, |header| then(&[header, payload])),
        // The payload comes last, so that a journal stores it only once.
        Some((before, copy)) => {
            codec::with_encoded(WITH_BEFORE, &(header, before), |header| then(&[header, &copy, payload]))
        }
    }
}

pub(super) fn decode(revision: u64, start: &RowStart) -> Result<ChangeRow> {
    let row = &start.bytes;
    let damaged = || Error::Internal("damaged change record".to_owned());
    let (header, before, mut payload) = match row.strip_prefix(&[WITH_BEFORE]) {
        Some(rest) => {
            let ((header, before), used) =
                codec::decode_prefix::<(OwnedHeader, Before)>(rest).ok_or_else(damaged)?;
            (header, Some(before), row.slice(1 + used..))
        }
        None => {
            layout::decode_with_payload("change", row).map(|(header, payload)| (header, None, payload))?
        }
    };
    let copy_bytes =
        if let Some(Before { value: Prior::Copy(bytes), .. }) = before { bytes as usize } else { 0 };
    let at = row.len() - payload.len();
    let payload_bytes = (start.len - at).checked_sub(copy_bytes).ok_or_else(damaged)?;
    let copy = payload.split_to(copy_bytes.min(payload.len()));
    let Header { key, created_revision, version, expires_unix_ms, time, put } = header;
    let kind = match put {
        Some((encoding, attachment)) => ChangeKind::Put(Value { payload, encoding, attachment }),
        None => ChangeKind::Delete,
    };
    let origin = Default::default();
    let change = Change { key, revision, created_revision, version, expires_unix_ms, time, kind, origin };
    Ok(ChangeRow { change, before, copy, copied: at..at + copy_bytes, payload_bytes })
}
