//! The members of a JSON object in their order, with the values left as text so that numbers keep their digits.

use std::borrow::Cow;
use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::record::MAX_VALUE_BYTES;

/// The names of the members, and their values in JSON syntax.
#[derive(Debug)]
pub(crate) struct Members<'a>(pub(crate) Vec<(Cow<'a, str>, &'a str)>);

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(MembersVisitor)
    }
}

struct MembersVisitor;

impl<'de> Visitor<'de> for MembersVisitor {
    type Value = Members<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut members = Vec::with_capacity(16);
        while let Some((Name(name), value)) = map.next_entry::<Name<'de>, &'de RawValue>()? {
            members.push((name, value.get()));
        }
        Ok(Members(members))
    }
}

impl Members<'_> {
    /// Returns the object as an import builds it from cells. Returns `None` if a string is not valid Unicode.
    pub(crate) fn compact(&self) -> Option<Vec<u8>> {
        let mut object = ObjectText::default();
        for (name, value) in &self.0 {
            if value.starts_with('"') && value.contains('\\') {
                object.add_string(name, &string(value)?);
            } else {
                object.add_json(name, value);
            }
        }
        object.finish().ok()?;
        Some(object.text)
    }
}

/// Returns the text of a value if it is a string of valid Unicode.
pub(crate) fn string(value: &str) -> Option<Cow<'_, str>> {
    let inner = value.strip_prefix('"')?.strip_suffix('"')?;
    if inner.contains('\\') { serde_json::from_str(value).ok().map(Cow::Owned) } else { Some(inner.into()) }
}

/// Builds a JSON object without spaces. It stops growing once it cannot be a value.
#[derive(Debug, Default)]
pub(super) struct ObjectText {
    text: Vec<u8>,
    is_too_large: bool,
}

impl ObjectText {
    pub(super) fn clear(&mut self) {
        self.text.clear();
        self.is_too_large = false;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.text.is_empty() && !self.is_too_large
    }

    pub(super) fn add_json(&mut self, name: &str, value: &str) {
        if self.begin_member(name, value) {
            self.text.extend_from_slice(value.as_bytes());
        }
    }

    pub(super) fn add_string(&mut self, name: &str, value: &str) {
        if self.begin_member(name, value) {
            push_string(&mut self.text, value);
        }
    }

    /// Closes the object and returns it.
    pub(super) fn finish(&mut self) -> Result<&[u8], String> {
        if self.is_too_large {
            return Err(format!("the fields of the row exceed {} MiB", MAX_VALUE_BYTES >> 20));
        }
        self.text.extend_from_slice(if self.text.is_empty() { b"{}".as_slice() } else { b"}" });
        Ok(&self.text)
    }

    /// Writes the name of a member. Returns `false` if the member cannot fit.
    fn begin_member(&mut self, name: &str, value: &str) -> bool {
        self.is_too_large |= self.text.len() + name.len() + value.len() > MAX_VALUE_BYTES;
        if !self.is_too_large {
            self.text.push(if self.text.is_empty() { b'{' } else { b',' });
            push_string(&mut self.text, name);
            self.text.push(b':');
        }
        !self.is_too_large
    }
}

/// Appends a text as a JSON string.
pub(crate) fn push_string(json: &mut Vec<u8>, text: &str) {
    serde_json::to_writer(json, text).expect("writing a string to memory cannot fail");
}
