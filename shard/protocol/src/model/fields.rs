//! Reads the fields at several JSON pointers in one pass over a value, without building its tree.
//!
//! A field is found only if an [index](super::index_query) on the same pointer finds it too: the whole value must
//! be valid JSON, and the last of several members with the same name counts.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

/// A JSON pointer (RFC 6901).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pointer {
    text: String,
    /// Each step as a member name and, if it is one, as an array position.
    steps: Vec<(String, Option<usize>)>,
}

impl Pointer {
    /// Maximum length in bytes.
    pub const MAX_BYTES: usize = 1024;
    /// The syntax, for error messages.
    pub const SYNTAX: &str = "a JSON pointer of up to 1024 bytes, such as /battery (~0 is ~, ~1 is /)";

    /// Parses a pointer. The empty pointer refers to the whole value.
    pub fn parse(text: &str) -> Option<Self> {
        let has_valid_escapes = text.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
        if text.len() > Self::MAX_BYTES || !has_valid_escapes || !(text.is_empty() || text.starts_with('/')) {
            return None;
        }
        let step = |step: &str| {
            let position = step.parse().ok().filter(|position: &usize| position.to_string() == step);
            (step.replace("~1", "/").replace("~0", "~"), position)
        };
        Some(Pointer { text: text.to_owned(), steps: text.split('/').skip(1).map(step).collect() })
    }

    /// Returns the text of the pointer.
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

/// Returns the field at each of up to 32 pointers. An array or object is returned as an empty array. A
/// payload that is UTF-8 but not JSON is a string, as in the index of an entry.
pub(super) fn read(pointers: &[&Pointer], payload: &[u8]) -> Vec<Option<Value>> {
    assert!(pointers.len() <= 32, "a set of pointers is a 32-bit mask");
    let mut fields = vec![None; pointers.len()];
    if pointers.is_empty() {
        return fields;
    }
    let Ok(text) = std::str::from_utf8(payload) else { return fields };
    let mut json = serde_json::Deserializer::from_str(text);
    let root = Node { pointers, fields: &mut fields, on_path: u32::MAX >> (32 - pointers.len()), depth: 0 };
    if root.deserialize(&mut json).and_then(|()| json.end()).is_ok() {
        return fields;
    }
    pointers.iter().map(|pointer| pointer.steps.is_empty().then(|| text.into())).collect()
}

/// Iterates over the positions of the set bits.
fn members(mut set: u32) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let lowest = (set != 0).then(|| set.trailing_zeros() as usize);
        set &= set.wrapping_sub(1);
        lowest
    })
}

/// The visitor of one JSON value within the payload.
struct Node<'a> {
    pointers: &'a [&'a Pointer],
    fields: &'a mut [Option<Value>],
    /// The pointers that lead to or through this value.
    on_path: u32,
    depth: usize,
}

impl Node<'_> {
    /// Sets the fields that end here, and clears those below, which an earlier duplicate may have set.
    fn found<E>(&mut self, value: impl Fn() -> Value) -> Result<(), E> {
        for at in members(self.on_path) {
            self.fields[at] = (self.pointers[at].steps.len() == self.depth).then(&value);
        }
        Ok(())
    }

    /// Returns the pointers whose next step satisfies `leads_on`.
    fn following(&self, leads_on: impl Fn(&(String, Option<usize>)) -> bool) -> u32 {
        let next = |at: &usize| self.pointers[*at].steps.get(self.depth).is_some_and(&leads_on);
        members(self.on_path).filter(next).fold(0, |set, at| set | 1 << at)
    }

    fn child(&mut self, on_path: u32) -> Node<'_> {
        Node { pointers: self.pointers, fields: self.fields, on_path, depth: self.depth + 1 }
    }
}

impl<'de> DeserializeSeed<'de> for Node<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Node<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(mut self) -> Result<(), E> {
        self.found(|| Value::Null)
    }

    fn visit_bool<E>(mut self, value: bool) -> Result<(), E> {
        self.found(|| value.into())
    }

    fn visit_i64<E>(mut self, value: i64) -> Result<(), E> {
        self.found(|| value.into())
    }

    fn visit_u64<E>(mut self, value: u64) -> Result<(), E> {
        self.found(|| value.into())
    }

    fn visit_f64<E>(mut self, value: f64) -> Result<(), E> {
        self.found(|| value.into())
    }

    fn visit_str<E>(mut self, value: &str) -> Result<(), E> {
        self.found(|| value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut array: A) -> Result<(), A::Error> {
        self.found::<A::Error>(|| Value::Array(Vec::new()))?;
        for position in 0.. {
            let on_path = self.following(|step| step.1 == Some(position));
            if array.next_element_seed(self.child(on_path))?.is_none() {
                break;
            }
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<(), A::Error> {
        self.found::<A::Error>(|| Value::Array(Vec::new()))?;
        while let Some(on_path) = object.next_key_seed(Name { object: &self })? {
            object.next_value_seed(self.child(on_path))?;
        }
        Ok(())
    }
}

/// The visitor of a member name. Returns the pointers that lead through the member.
struct Name<'a> {
    object: &'a Node<'a>,
}

impl<'de> DeserializeSeed<'de> for Name<'_> {
    type Value = u32;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<u32, D::Error> {
        json.deserialize_str(self)
    }
}

impl Visitor<'_> for Name<'_> {
    type Value = u32;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a member name")
    }

    fn visit_str<E>(self, name: &str) -> Result<u32, E> {
        Ok(self.object.following(|step| step.0 == name))
    }
}
