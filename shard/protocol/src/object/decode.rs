//! Decodes names and payloads without intermediate copies. Every replica does this for every command.

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer};

/// A smaller payload is cheap to copy.
const SHARED_BYTES: usize = 16 << 10;
/// A payload keeps a source of at most this many times its size in memory.
const SOURCE_FACTOR: usize = 16;

thread_local! {
    /// serde cannot pass a context to derived implementations.
    static SOURCE: RefCell<Bytes> = const { RefCell::new(Bytes::new()) };
}

/// Runs a binary decoder on `source`. The large payloads of the [values](super::Value) in the result share its memory.
pub fn sharing_payloads<T>(source: &Bytes, decode: impl FnOnce(&[u8]) -> T) -> T {
    let outer = SOURCE.replace(source.clone());
    let decoded = decode(source);
    SOURCE.set(outer);
    decoded
}

pub(super) fn payload<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
    if SOURCE.with_borrow(Bytes::is_empty) {
        Bytes::deserialize(from)
    } else {
        from.deserialize_bytes(Payload)
    }
}

pub(super) fn name<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<str>, D::Error> {
    from.deserialize_str(Name)
}

struct Payload;

impl Visitor<'_> for Payload {
    type Value = Bytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a byte array")
    }

    fn visit_bytes<E: Error>(self, payload: &[u8]) -> Result<Bytes, E> {
        Ok(SOURCE.with_borrow(|source| {
            let (whole, part) = (source.as_ptr_range(), payload.as_ptr_range());
            let is_large = payload.len() >= SHARED_BYTES.max(source.len() / SOURCE_FACTOR);
            if is_large && whole.start <= part.start && part.end <= whole.end {
                source.slice_ref(payload)
            } else {
                Bytes::copy_from_slice(payload)
            }
        }))
    }
}

struct Name;

impl Visitor<'_> for Name {
    type Value = Arc<str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Arc<str>, E> {
        Ok(name.into())
    }
}
