//! Packs carry many changes in one replay reply, because the overhead of a reply exceeds the cost of a
//! change.
//!
//! The payload is zenoh-ext's serialization of
//! `(u8 format = 1, [(str key, u64 revision, u64 created_revision, u64 version, u64 expires_unix_ms, u64 time, bool deleted, str encoding, bytes payload, bytes user_attachment)])`,
//! where `key` is `{object}[/{entry}]`. The data common to all changes (the partition's key, its clock and
//! the incarnation) is carried by the reply itself, as in any other reply.

use std::borrow::Cow;

use bytes::{BufMut, Bytes, BytesMut};

use super::serialized::{LENGTH_BYTES, Rest, put_length, put_sequence};
use crate::model::{Change, ChangeKind};
use crate::object::{ObjectKey, Value};

/// The encoding of a pack.
pub const ENCODING: &str = "zenoh/serialized";
/// The parameter that has any list sent in packs. Unlike `pack=1`, it changes neither the keys nor the pages.
pub const ALL: (&str, &str) = ("pack", "all");
/// The cluster format from which all nodes accept that, and publish [packs of events](super::event_packs).
pub const ALL_FORMATS: u32 = 8;
const FORMAT: u8 = 1;
/// Minimum encoded size of a change: its numbers, `deleted`, and four lengths.
const MIN_CHANGE_BYTES: usize = 5 * 8 + 1 + 4;

/// Returns whether the parameters have [`ALL`], and the others.
pub fn split_all(parameters: &str) -> (bool, Cow<'_, str>) {
    let is_all = |pair: &&str| pair.split_once('=') == Some(ALL);
    match parameters.split(';').any(|pair| is_all(&pair)) {
        true => (true, Vec::from_iter(parameters.split(';').filter(|pair| !is_all(pair))).join(";").into()),
        false => (false, parameters.into()),
    }
}

/// Returns an upper bound on the encoded size of a change in a pack.
pub fn weight(change: &Change) -> usize {
    let entry = change.key.entry.as_ref().map_or(0, |entry| 1 + entry.as_str().len());
    let value = match &change.kind {
        ChangeKind::Put(value) => value.size(),
        ChangeKind::Delete => 0,
    };
    MIN_CHANGE_BYTES + 4 * LENGTH_BYTES + change.key.object.as_str().len() + entry + value
}

/// Encodes the payload of a pack.
pub fn encode(changes: &[Change]) -> Bytes {
    let weight: usize = changes.iter().map(weight).sum();
    let mut bytes = BytesMut::with_capacity(1 + LENGTH_BYTES + weight);
    bytes.put_u8(FORMAT);
    put_length(&mut bytes, changes.len());
    for change in changes {
        put_key(&mut bytes, &change.key);
        let Change { revision, created_revision, version, expires_unix_ms, time, .. } = *change;
        for number in [revision, created_revision, version, expires_unix_ms, time] {
            bytes.put_u64_le(number);
        }
        match &change.kind {
            ChangeKind::Put(value) => put_value(&mut bytes, Some(value)),
            ChangeKind::Delete => put_value(&mut bytes, None),
        }
    }
    bytes.freeze()
}

/// Writes `deleted`, the encoding, the payload and the attachment. `None` is a delete.
pub(super) fn put_value(bytes: &mut BytesMut, value: Option<&Value>) {
    let fields: [&[u8]; 3] = value.map_or([&[]; 3], |value| {
        [value.encoding.as_bytes(), &value.payload, value.attachment.as_deref().unwrap_or_default()]
    });
    bytes.put_u8(value.is_none().into());
    for field in fields {
        put_sequence(bytes, field);
    }
}

pub(super) fn put_key(bytes: &mut BytesMut, key: &ObjectKey) {
    let object = key.object.as_str().as_bytes();
    match &key.entry {
        None => put_sequence(bytes, object),
        Some(entry) => {
            let entry = entry.as_str().as_bytes();
            put_length(bytes, object.len() + 1 + entry.len());
            bytes.put_slice(object);
            bytes.put_u8(b'/');
            bytes.put_slice(entry);
        }
    }
}

/// Decodes a pack; the values share the payload's memory. Returns `None` if the payload is not a pack or is
/// truncated.
pub fn decode(payload: &Bytes) -> Option<Vec<Change>> {
    let mut rest = Rest::of(payload);
    if rest.take(1)? != [FORMAT] {
        return None;
    }
    let count = rest.take_length()?;
    // Bound the allocation by the remaining input, regardless of the declared count.
    let mut changes = Vec::with_capacity(count.min(rest.len() / MIN_CHANGE_BYTES));
    for _ in 0..count {
        changes.push(take_change(payload, &mut rest)?);
    }
    rest.is_empty().then_some(changes)
}

pub(super) fn take_key(rest: &mut Rest<'_>) -> Option<ObjectKey> {
    rest.take_text()?.parse().ok()
}

fn take_change(payload: &Bytes, rest: &mut Rest<'_>) -> Option<Change> {
    Some(Change {
        origin: Default::default(),
        key: take_key(rest)?,
        revision: rest.take_u64()?,
        created_revision: rest.take_u64()?,
        version: rest.take_u64()?,
        expires_unix_ms: rest.take_u64()?,
        time: rest.take_u64()?,
        kind: take_value(payload, rest)?.map_or(ChangeKind::Delete, ChangeKind::Put),
    })
}

/// The inverse of [`put_value`].
pub(super) fn take_value(payload: &Bytes, rest: &mut Rest<'_>) -> Option<Option<Value>> {
    let deleted = rest.take(1)?[0];
    let encoding = rest.take_text()?;
    let [value, attachment] = [rest.take_sequence()?, rest.take_sequence()?];
    match deleted {
        0 => Some(Some(Value {
            payload: payload.slice_ref(value),
            encoding: encoding.to_owned(),
            attachment: (!attachment.is_empty()).then(|| payload.slice_ref(attachment)),
        })),
        1 if encoding.is_empty() && value.is_empty() && attachment.is_empty() => Some(None),
        _ => None,
    }
}
