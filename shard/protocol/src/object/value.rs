//! A stored value: bytes with their zenoh encoding and attachment.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The value stored under a key.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Value {
    /// The payload.
    #[serde(deserialize_with = "super::decode::payload")]
    pub payload: Bytes,
    /// The zenoh encoding as a string; empty if the writer gave none.
    pub encoding: String,
    /// The writer's attachment.
    pub attachment: Option<Bytes>,
}

impl Value {
    /// The encoding that a list reports, with an empty payload, for an object that has entries but no value
    /// of its own. No stored value has this encoding.
    pub const NONE_ENCODING: &'static str = "odgm/no-value";

    /// Returns the placeholder for an object without a value.
    pub fn none() -> Self {
        Value { encoding: Self::NONE_ENCODING.to_owned(), ..Value::default() }
    }

    /// Returns the size in bytes, including encoding and attachment.
    pub fn size(&self) -> usize {
        self.payload.len() + self.encoding.len() + self.attachment.as_ref().map_or(0, Bytes::len)
    }
}
