//! The parameter `preview`: only the start of each value is sent to the caller, with the size of the whole.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Value, json};

use super::error::Result;
use super::headers::invalid;
use super::target::Parameters;
use crate::json::value_json;
use crate::topics::Extent;

/// The longest preview in a list, replay or event stream, each of which holds its own copy.
pub(super) const MAX_IN_JSON: usize = 4096;

/// The longest JSON of a ROS message there.
pub(super) const MAX_MESSAGE_IN_JSON: usize = 1 << 20;

/// The maximum number of bytes of each value.
#[derive(Debug, Clone, Copy)]
pub(super) struct Preview(usize);

impl Preview {
    /// Removes the parameter, which the shards do not know.
    pub(super) fn take(parameters: &mut Parameters, max_bytes: usize) -> Result<Option<Preview>> {
        let Some(bytes) = parameters.remove("preview") else { return Ok(None) };
        if parameters.get("keys").is_some_and(|keys| keys == "1") {
            return Err(invalid("preview cannot be combined with keys"));
        }
        let preview = bytes.parse().ok().filter(|bytes| *bytes <= max_bytes).map(Preview);
        preview
            .map(Some)
            .ok_or_else(|| invalid(&format!("preview must be a number of bytes up to {max_bytes}")))
    }

    /// Removes a value from its key or event. Returns the JSON members that replace it.
    pub(super) fn cut(self, value: &mut Bytes) -> Cut {
        let value = std::mem::take(value);
        let start = self.start(&value);
        // The start of a binary value may happen to be UTF-8.
        let member = match std::str::from_utf8(&value) {
            Ok(_) => value_json(start),
            Err(_) => ("base64", json!(STANDARD.encode(start))),
        };
        Cut { member, size: value.len() }
    }

    /// Returns the start of a value. Text ends at the boundary of a character.
    pub(super) fn start(self, value: &[u8]) -> &[u8] {
        let text = std::str::from_utf8(value).ok();
        let end =
            (0..=self.0.min(value.len())).rfind(|end| text.is_none_or(|text| text.is_char_boundary(*end)));
        &value[..end.unwrap_or_default()]
    }
}

/// Returns how much of a ROS message is decoded.
pub(super) fn extent(preview: Option<Preview>, max_bytes: usize) -> Extent {
    preview.map_or(Extent::Whole(max_bytes), |Preview(bytes)| Extent::Start(bytes))
}

/// What remains of a value.
pub(super) struct Cut {
    member: (&'static str, Value),
    size: usize,
}

/// Puts what remains of a value into the JSON of its key or event, unless that has no value.
pub(super) fn insert(cut: Option<Cut>, mut shown: Value) -> Value {
    if let Some(Cut { member: (name, start), size }) = cut.filter(|_| shown["value"].is_string())
        && let Some(members) = shown.as_object_mut()
    {
        members.remove("value");
        members.extend([(name.to_owned(), start), ("size".to_owned(), json!(size))]);
    }
    shown
}
