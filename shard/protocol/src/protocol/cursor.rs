//! Cursors mark where the next page of a list begins. They are opaque to clients and safe to use in a
//! parameter.
//!
//! A cursor is unpadded base64url of a version byte, a body, and the CRC-32 of both, so that garbage is
//! rejected rather than mistaken for a key. For a list by key (version 1), the body is object, `00`, entry
//! (an object's own value has no `00`). For a list by index (version 2), it is the value's length (2 bytes,
//! little-endian), the value's sortable form, and the version 1 body.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use odgm_storage_base::IndexValue;

use crate::object::{EntryName, ObjectId, ObjectKey};

const KEY: u8 = 1;
const HIT: u8 = 2;

/// Encodes the cursor that continues after a key.
pub fn encode(after: &ObjectKey) -> String {
    let mut bytes = vec![KEY];
    put_key(&mut bytes, after);
    seal(bytes)
}

/// Returns the key after which a cursor continues, or `None` if the cursor is malformed.
pub fn decode(cursor: &str) -> Option<ObjectKey> {
    parse_key(&open(cursor, KEY)?)
}

/// Encodes the cursor that continues after an index match (value and key).
pub fn encode_hit(value: &IndexValue, after: &ObjectKey) -> String {
    let value = value.as_bytes();
    let length = u16::try_from(value.len()).expect("index values are far smaller than 64 KiB");
    let mut bytes = vec![HIT];
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend_from_slice(value);
    put_key(&mut bytes, after);
    seal(bytes)
}

/// Returns the value and key after which a cursor continues, or `None` if the cursor is malformed.
pub fn decode_hit(cursor: &str) -> Option<(IndexValue, ObjectKey)> {
    let body = open(cursor, HIT)?;
    let (length, rest) = body.split_first_chunk::<2>()?;
    let (value, names) = rest.split_at_checked(u16::from_le_bytes(*length).into())?;
    Some((IndexValue::from_bytes(value)?, parse_key(names)?))
}

fn put_key(bytes: &mut Vec<u8>, key: &ObjectKey) {
    bytes.extend_from_slice(key.object.as_str().as_bytes());
    if let Some(entry) = &key.entry {
        bytes.push(0);
        bytes.extend_from_slice(entry.as_str().as_bytes());
    }
}

fn parse_key(names: &[u8]) -> Option<ObjectKey> {
    let text = std::str::from_utf8(names).ok()?;
    let (object, entry) = match text.split_once('\0') {
        Some((object, entry)) => (object, Some(EntryName::parse(entry).ok()?)),
        None => (text, None),
    };
    Some(ObjectKey { object: ObjectId::parse(object).ok()?, entry })
}

fn seal(mut bytes: Vec<u8>) -> String {
    let sum = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&sum.to_le_bytes());
    URL_SAFE_NO_PAD.encode(bytes)
}

fn open(cursor: &str, version: u8) -> Option<Vec<u8>> {
    let mut bytes = URL_SAFE_NO_PAD.decode(cursor).ok()?;
    let (body, sum) = bytes.split_last_chunk::<4>()?;
    let is_valid = crc32fast::hash(body) == u32::from_le_bytes(*sum) && body.first() == Some(&version);
    bytes.truncate(body.len());
    is_valid.then(|| bytes.split_off(1))
}
