//! Many writes in one binary payload: the body of `op=txn;pack=1`, and the records of a backup.
//!
//! The payload is zenoh-ext's serialization of
//! `(u8 format = 1, [(str key, u64 expiry_ms, bool deleted, str encoding, bytes payload, bytes attachment)])`,
//! where `key` is `{object}[/{entry}]`.

use bytes::{BufMut, Bytes, BytesMut};

use super::pack::{put_key, put_value, take_key, take_value};
use super::serialized::{Rest, put_length};
use crate::object::{ObjectKey, Value};

/// Maximum number of writes in a payload.
pub const MAX_WRITES: usize = 16_384;
const FORMAT: u8 = 1;
/// Approximate size of a write without its names and value.
const OVERHEAD_BYTES: usize = 24;

/// A put or a delete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// The key.
    pub key: ObjectKey,
    /// The value; `None` deletes the key, and with an object's own key also its entries.
    pub value: Option<Value>,
    /// When the key expires, in milliseconds; 0 means never. A time to live in a request, and Unix time
    /// elsewhere.
    pub expiry_ms: u64,
}

impl Write {
    /// Returns the approximate encoded size.
    pub fn size(&self) -> usize {
        let entry = self.key.entry.as_ref().map_or(0, |entry| entry.as_str().len());
        OVERHEAD_BYTES + self.key.object.as_str().len() + entry + self.value.as_ref().map_or(0, Value::size)
    }
}

/// Encodes up to [`MAX_WRITES`] writes.
pub fn encode(writes: &[Write]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(OVERHEAD_BYTES + writes.iter().map(Write::size).sum::<usize>());
    bytes.put_u8(FORMAT);
    put_length(&mut bytes, writes.len());
    for write in writes {
        put_key(&mut bytes, &write.key);
        bytes.put_u64_le(write.expiry_ms);
        put_value(&mut bytes, write.value.as_ref());
    }
    bytes.freeze()
}

/// Decodes writes, whose values share the payload's memory. Returns `None` if the payload is malformed or has
/// more than [`MAX_WRITES`].
pub fn decode(payload: &Bytes) -> Option<Vec<Write>> {
    let mut rest = Rest::of(payload);
    let count =
        (rest.take(1)? == [FORMAT]).then(|| rest.take_length())?.filter(|count| *count <= MAX_WRITES)?;
    let write = |_| {
        let (key, expiry_ms) = (take_key(&mut rest)?, rest.take_u64()?);
        Some(Write { key, expiry_ms, value: take_value(payload, &mut rest)? })
    };
    let writes = (0..count).map(write).collect::<Option<_>>()?;
    rest.is_empty().then_some(writes)
}
