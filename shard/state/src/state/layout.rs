//! The layout of objects in the data layer. Lists every row that the state machine writes.
//!
//! | keyspace | key | value |
//! |---|---|---|
//! | `Data` | object `00 00` | head: version byte 2, then bincode of [`Head`] |
//! | `Data` | object `00 01` | own value: version byte 2, bincode of the record's header, then the payload |
//! | `Data` | object `00 02` entry | an entry's value, with the same layout |
//! | `Index` | `71` position (8, big-endian) | remembered outcome: version byte 2, then bincode of the outcome, in order of age |
//! | `Index` | `70` … | the request ids of remembered claims, see `requests` |
//! | `Index` | `01` …, `02` … | deadlines, see [`odgm_storage::data::expiry`] |
//! | `Index` | `63` … | locks and work queues, see `coordination` |
//! | `Index` | `65` | the start of the current era, see `era` |
//! | `Index` | `66` | present if the history does not count live chunks, see `history` |
//! | `Index` | `77` … | the marks of outdated values, see `outdated` |
//! | `Index` | `68` … | how long locks and claims have been held, see `hold` |
//! | `Index` | `72` … | the last [handoff](super::handoff) from each old partition |
//! | `Meta` | `counters` | version byte 2, then bincode of the [counters](super::counters) |
//! | `Meta` | `usage` | version byte 2, then bincode of a revision and the [usage](super::usage) at that revision |
//! | `Meta` | `deletion/` object | version byte 2, then bincode of a deletion |
//! | `Meta` | `settings` | version byte 2, then bincode of [`Settings`](crate::state::Settings) |
//! | `History`, `Meta` | | see `history` |
//! | `Meta` | `membership` | the log's last membership, opaque |
//!
//! With `RowFormat::Combined`, some records share a row that starts with the byte 3: a head with a small
//! own value, and the records of a sequence. Rows of both formats can coexist. The head row of a lock is preceded
//! by the byte 4. The byte 5 precedes that, in the target of a mirror, if another client has written the object.
//!
//! Order: an id has no control characters, so none of its bytes is 0, and `00` sorts below every byte that
//! can follow a shorter id. Objects therefore sort by the bytes of their ids, and the rows of one object are
//! contiguous. The tag after the `00` orders them as head, own value, entries; entries sort by their bytes.
//! This is the order of [`ObjectKey`], since UTF-8 bytes sort like their strings. All rows of an object are
//! within `object 00` ..= `object 00 02 …`, so `object 01` is their upper bound.

use std::ops::Bound;

use bytes::{BufMut, Bytes, BytesMut};
use odgm_shard_protocol::object::{EntryName, ObjectId, ObjectKey, Value};
use odgm_storage::data::{DataView, Direction, Keyspace, RowStart};
use serde::{Deserialize, Serialize};

use super::Record;
use crate::{Error, Result, codec};

/// The format version of every record written here.
pub(super) const VERSION: u8 = 2;
/// The first byte of a row with several records, and of the counters of a partition that may have such rows.
pub(super) const COMBINED: u8 = 3;
/// The byte before the head row of a lock.
const LOCK: u8 = 4;
/// The first byte of the head row of a [foreign](Head::is_foreign) object.
const FOREIGN: u8 = 5;
/// Maximum size of a value in a head row. A larger value gets its own row, because each write reads its
/// object's head.
const COMBINED_VALUE_BYTES: usize = 2 << 10;
const HEAD: u8 = 0;
const OWN: u8 = 1;
const ENTRY: u8 = 2;

/// `Meta`: the counters.
pub const COUNTERS: &[u8] = b"counters";
/// `Meta`: what the history knows of replaced values.
pub(super) const PAST: &[u8] = b"past";
/// `Meta`: the usage of the partition.
pub(crate) const USAGE: &[u8] = b"usage";
/// `Meta`: the settings.
pub(crate) const SETTINGS: &[u8] = b"settings";
/// `Meta`: the membership.
pub const MEMBERSHIP: &[u8] = b"membership";

/// The format in which a partition writes its records. Both formats are always readable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RowFormat {
    /// One row per record. Every version of the program can read this format.
    #[default]
    Separate,
    /// Records that are written together share a row.
    Combined,
}

/// The metadata of an object. It exists as long as the object does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Head {
    /// The revision of the object's last change.
    pub revision: u64,
    /// The revision of the object's first change.
    pub created_revision: u64,
    /// The number of changes to the object.
    pub version: u64,
    /// The number of entries.
    pub entries: u64,
    /// Whether the object has a value of its own.
    pub has_value: bool,
    /// Expiry time of the object's own value in Unix milliseconds; 0 means never.
    pub expires_unix_ms: u64,
    /// The number of entries with a deadline. If 0, no entry needs to be read for its deadline.
    pub expiring_entries: u64,
    /// Whether the object is a held lock.
    #[serde(skip)]
    pub is_lock: bool,
    /// Whether another client has written the object in the target of a mirror.
    #[serde(skip)]
    pub is_foreign: bool,
}

impl Head {
    /// Returns the record of one of the object's keys.
    pub(crate) fn record(&self, stored: Stored) -> Record {
        Record {
            value: stored.value,
            revision: self.revision,
            created_revision: self.created_revision,
            version: self.version,
            expires_unix_ms: stored.expires_unix_ms,
            time: stored.time,
        }
    }

    /// Returns the record listed for an object that has entries but no value. The listing sets its time from
    /// the entries that it scans.
    pub(crate) fn record_without_value(&self) -> Record {
        self.record(Stored { value: Value::none(), expires_unix_ms: 0, time: 0 })
    }
}

/// The row of a head.
#[derive(Debug)]
pub struct HeadRow {
    pub(crate) head: Head,
    /// The record of the object's own value, if it has no separate row.
    pub value: Option<Bytes>,
}

/// The record stored under a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    pub value: Value,
    pub expires_unix_ms: u64,
    pub time: u64,
}

/// A [`Stored`] without its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Summary {
    /// Bytes of payload, encoding and attachment.
    pub bytes: u64,
    pub(crate) expires_unix_ms: u64,
    pub(crate) time: u64,
}

impl Stored {
    pub(crate) fn summary(&self) -> Summary {
        Summary { bytes: self.value.size() as u64, expires_unix_ms: self.expires_unix_ms, time: self.time }
    }

    /// Returns whether the value is small enough to share the row of its head.
    pub(crate) fn fits_head_row(&self) -> bool {
        let Value { payload, encoding, attachment } = &self.value;
        payload.len() + encoding.len() + attachment.as_ref().map_or(0, Bytes::len) <= COMBINED_VALUE_BYTES
    }

    fn header(&self) -> StoredHeader<&str, &Bytes> {
        StoredHeader {
            expires_unix_ms: self.expires_unix_ms,
            time: self.time,
            encoding: &self.value.encoding,
            attachment: self.value.attachment.as_ref(),
        }
    }
}

/// A [`Stored`] without its payload. The payload follows as raw bytes, so reads never copy it.
#[derive(Serialize, Deserialize)]
struct StoredHeader<T, A> {
    expires_unix_ms: u64,
    time: u64,
    encoding: T,
    attachment: Option<A>,
}

/// The parsed key of a row of `Data`.
#[derive(Debug, PartialEq, Eq)]
pub enum Row {
    Head(ObjectId),
    Key(ObjectKey),
}

pub fn head_key(object: &ObjectId) -> Bytes {
    row_key(object.as_str(), HEAD, "")
}

pub fn value_key(key: &ObjectKey) -> Bytes {
    match &key.entry {
        None => row_key(key.object.as_str(), OWN, ""),
        Some(entry) => row_key(key.object.as_str(), ENTRY, entry.as_str()),
    }
}

/// Returns the key at which the entries of `object` with the name prefix `name_head` start.
pub(crate) fn entries_from(object: &ObjectId, name_head: &str) -> Bytes {
    row_key(object.as_str(), ENTRY, name_head)
}

/// Returns the first key after all rows of an object.
pub fn object_end(object: &ObjectId) -> Bytes {
    let mut key = BytesMut::with_capacity(object.as_str().len() + 1);
    key.put_slice(object.as_str().as_bytes());
    key.put_u8(1);
    key.freeze()
}

fn row_key(object: &str, tag: u8, name: &str) -> Bytes {
    let mut key = BytesMut::with_capacity(object.len() + 2 + name.len());
    key.put_slice(object.as_bytes());
    key.put_slice(&[0, tag]);
    key.put_slice(name.as_bytes());
    key.freeze()
}

/// Returns the smallest key above all keys that start with `prefix`, or `None` if there is no such key.
pub(crate) fn prefix_end(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end.into())
}

pub fn parse_row(key: &[u8]) -> Result<Row> {
    parse_row_checked(key).ok_or_else(|| Error::Internal(format!("damaged row key {}", key.escape_ascii())))
}

fn parse_row_checked(key: &[u8]) -> Option<Row> {
    let end = key.iter().position(|byte| *byte == 0)?;
    let object = ObjectId::parse(std::str::from_utf8(&key[..end]).ok()?).ok()?;
    match (key.get(end + 1)?, &key[end + 2..]) {
        (&HEAD, []) => Some(Row::Head(object)),
        (&OWN, []) => Some(Row::Key(ObjectKey { object, entry: None })),
        (&ENTRY, name) => {
            let entry = EntryName::parse(std::str::from_utf8(name).ok()?).ok()?;
            Some(Row::Key(ObjectKey { object, entry: Some(entry) }))
        }
        _ => None,
    }
}

pub(crate) fn encode_head_row(head: &Head, value: Option<&Stored>) -> Bytes {
    let row = match value {
        Some(stored) => {
            codec::encode_versioned_before(COMBINED, &(head, VERSION, stored.header()), &stored.value.payload)
                .into()
        }
        None => encode_record(head),
    };
    let marks = &[FOREIGN, LOCK][usize::from(!head.is_foreign)..1 + usize::from(head.is_lock)];
    if marks.is_empty() { row } else { [marks, &row[..]].concat().into() }
}

pub fn decode_head_row(row: &Bytes) -> Result<HeadRow> {
    let is_foreign = row.first() == Some(&FOREIGN);
    let is_lock = row.get(usize::from(is_foreign)) == Some(&LOCK);
    let start = usize::from(is_foreign) + usize::from(is_lock);
    let (head, value) = match row[start..].strip_prefix(&[COMBINED]).and_then(codec::decode_prefix) {
        Some((head, used)) => (head, Some(row.slice(start + 1 + used..))),
        None => (decode_record("object head", &row[start..])?, None),
    };
    Ok(HeadRow { head: Head { is_lock, is_foreign, ..head }, value })
}

pub fn encode_record<T: Serialize>(record: &T) -> Bytes {
    encode_with_payload(record, &[])
}

pub fn decode_record<T: serde::de::DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T> {
    codec::decode_versioned(VERSION, bytes).ok_or_else(|| unreadable(what, bytes))
}

pub(crate) fn encode_stored(stored: &Stored) -> Bytes {
    encode_with_payload(&stored.header(), &stored.value.payload)
}

/// Encodes a record followed by a raw payload, so that reads never copy the payload.
pub(crate) fn encode_with_payload<T: Serialize>(header: &T, payload: &[u8]) -> Bytes {
    codec::encode_versioned_before(VERSION, header, payload).into()
}

pub(crate) fn decode_with_payload<T: serde::de::DeserializeOwned>(
    what: &'static str,
    bytes: &Bytes,
) -> Result<(T, Bytes)> {
    let header = match bytes.first() {
        Some(&VERSION) => codec::decode_prefix::<T>(&bytes[1..]),
        _ => None,
    };
    let (header, used) = header.ok_or_else(|| unreadable(what, bytes))?;
    Ok((header, bytes.slice(1 + used..)))
}

pub fn decode_stored(bytes: &Bytes) -> Result<Stored> {
    let (header, payload): (StoredHeader<String, Bytes>, Bytes) = decode_with_payload("value", bytes)?;
    let value = Value { payload, encoding: header.encoding, attachment: header.attachment };
    Ok(Stored { value, expires_unix_ms: header.expires_unix_ms, time: header.time })
}

/// Decodes a record that may lack its payload. The summary includes the payload.
pub(crate) fn decode_start(start: &RowStart) -> Result<(Stored, Summary)> {
    let stored = decode_stored(&start.bytes)?;
    let summary = stored.summary();
    Ok((stored, Summary { bytes: summary.bytes + start.unread() as u64, ..summary }))
}

/// Adds the payload to the result of [`decode_start`].
pub(crate) fn complete(
    view: &dyn DataView,
    key: &ObjectKey,
    start: &RowStart,
    stored: Stored,
) -> Result<Stored> {
    if start.unread() == 0 {
        return Ok(stored);
    }
    read_value_row(view, key)?
        .ok_or_else(|| Error::Internal(format!("the row of {key} is missing from its view")))
}

/// Like [`read_value`], but leaves a large payload out.
pub(crate) fn read_start(view: &dyn DataView, key: &ObjectKey) -> Result<Option<RowStart>> {
    if key.entry.is_none() {
        let Some(row) = read_head_row(view, &key.object)? else { return Ok(None) };
        if let Some(record) = row.value {
            return Ok(Some(record.into()));
        }
    }
    Ok(view.get_start(Keyspace::Data, &value_key(key))?)
}

pub(crate) fn read_summary(view: &dyn DataView, key: &ObjectKey) -> Result<Option<Summary>> {
    read_start(view, key)?.map(|start| Ok(decode_start(&start)?.1)).transpose()
}

pub(crate) fn read_head(view: &dyn DataView, object: &ObjectId) -> Result<Option<Head>> {
    Ok(read_head_row(view, object)?.map(|row| row.head))
}

pub(crate) fn read_head_row(view: &dyn DataView, object: &ObjectId) -> Result<Option<HeadRow>> {
    let row = view.get(Keyspace::Data, &head_key(object))?;
    row.map(|row| decode_head_row(&row)).transpose()
}

/// Reads the value of a key from whichever row holds it.
pub fn read_value(view: &dyn DataView, key: &ObjectKey) -> Result<Option<Stored>> {
    if key.entry.is_some() {
        return read_value_row(view, key);
    }
    read_head_row(view, &key.object)?.map_or(Ok(None), |row| read_value_beside(view, &row, key))
}

/// Reads the value of a key whose head row was already read.
pub(crate) fn read_value_beside(
    view: &dyn DataView,
    row: &HeadRow,
    key: &ObjectKey,
) -> Result<Option<Stored>> {
    match (&key.entry, &row.value) {
        (None, Some(record)) => decode_stored(record).map(Some),
        _ => read_value_row(view, key),
    }
}

pub(crate) fn read_value_row(view: &dyn DataView, key: &ObjectKey) -> Result<Option<Stored>> {
    let row = view.get(Keyspace::Data, &value_key(key))?;
    row.map(|row| decode_stored(&row)).transpose()
}

/// Iterates lazily over the value rows between two keys of `Data`, both exclusive.
pub(crate) fn summaries(
    view: &dyn DataView,
    after: Bytes,
    before: Bytes,
) -> impl Iterator<Item = Result<(ObjectKey, Summary)>> + '_ {
    let rows =
        view.scan_starts(Keyspace::Data, Bound::Excluded(after), Bound::Excluded(before), Direction::Forward);
    rows.map(|row| {
        let (key, record) = row?;
        match parse_row(&key)? {
            Row::Key(key) => Ok((key, decode_start(&record)?.1)),
            Row::Head(object) => {
                Err(Error::Internal(format!("unexpected head row of {object} among value rows")))
            }
        }
    })
}

fn unreadable(what: &'static str, bytes: &[u8]) -> Error {
    Error::Internal(match bytes.first() {
        Some(&VERSION | &COMBINED) => format!("damaged {what} record"),
        Some(found) => format!("{what} record has format {found}, this build reads {VERSION} and {COMBINED}"),
        None => format!("empty {what} record"),
    })
}
