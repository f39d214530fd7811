//! Reads the fields at several JSON pointers in one pass over a value, for filters, aggregates and indexes.
//!
//! Only the selected fields are decoded; of the others, only the syntax matters. The last of several members with the
//! same name counts. Index rows are derived from the results, so changing them requires a new format.

use std::borrow::Cow;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Deserializer, Value};

/// A field that is present but equals nothing: an array, an object, or a number that is not finite.
const OPAQUE: Value = Value::Array(Vec::new());
/// Not JSON, but written by the default encoder of Python.
const NOT_FINITE: [&str; 3] = ["NaN", "Infinity", "-Infinity"];
/// The depth below which no field is found.
const MAX_DEPTH: usize = 128;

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
        Some(Pointer::unchecked(text))
    }

    fn unchecked(text: &str) -> Self {
        let step = |step: &str| {
            let position = step.parse().ok().filter(|position: &usize| position.to_string() == step);
            (step.replace("~1", "/").replace("~0", "~"), position)
        };
        Pointer { text: text.to_owned(), steps: text.split('/').skip(1).map(step).collect() }
    }

    /// Returns the text of the pointer.
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

/// Returns the field at each of up to 32 pointers. A payload that is UTF-8 but not JSON is a string, as in the index
/// of an entry.
pub(super) fn read(pointers: &[&Pointer], payload: &[u8]) -> Vec<Option<Value>> {
    if pointers.is_empty() {
        return Vec::new();
    }
    let Ok(text) = std::str::from_utf8(payload) else { return vec![None; pointers.len()] };
    read_json(pointers, text).unwrap_or_else(|| {
        pointers.iter().map(|pointer| pointer.steps.is_empty().then(|| text.into())).collect()
    })
}

/// Returns the field at one pointer, or `None` if it is missing or the text is not JSON.
pub(super) fn read_one(pointer: &str, text: &str) -> Option<Value> {
    read_json(&[&Pointer::unchecked(pointer)], text)?.pop()?
}

fn read_json(pointers: &[&Pointer], text: &str) -> Option<Vec<Option<Value>>> {
    assert!((1..=32).contains(&pointers.len()), "a set of pointers is a 32-bit mask");
    let read = |rest: &str| {
        let mut reader = Reader { pointers, fields: vec![None; pointers.len()], rest };
        reader.value(u32::MAX >> (32 - pointers.len()), 0)?;
        trim(reader.rest).is_empty().then_some(reader.fields)
    };
    read(text).or_else(|| read(&replace_not_finite(text)?))
}

/// Replaces the numbers of a document that are not finite by empty arrays. Returns `None` if it has none.
fn replace_not_finite(text: &str) -> Option<String> {
    if !trim(text).starts_with(['{', '[']) || !NOT_FINITE.iter().any(|word| text.contains(word)) {
        return None;
    }
    let (mut replaced, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(first) = rest.chars().next() {
        let word = NOT_FINITE.into_iter().find(|word| rest.starts_with(word));
        let length =
            if first == '"' { token(rest)?.len() } else { word.map_or_else(|| first.len_utf8(), str::len) };
        replaced.push_str(if word.is_some() { "[]" } else { &rest[..length] });
        rest = &rest[length..];
    }
    Some(replaced)
}

fn trim(text: &str) -> &str {
    text.trim_start_matches([' ', '\t', '\n', '\r'])
}

/// Returns the JSON value with which a text begins.
fn token(text: &str) -> Option<&str> {
    <&RawValue>::deserialize(&mut Deserializer::from_str(text)).ok().map(RawValue::get)
}

/// Iterates over the positions of the set bits.
fn members(mut set: u32) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let lowest = (set != 0).then(|| set.trailing_zeros() as usize);
        set &= set.wrapping_sub(1);
        lowest
    })
}

/// Descends along the pointers. Its methods return `None` for invalid syntax.
struct Reader<'a> {
    pointers: &'a [&'a Pointer],
    fields: Vec<Option<Value>>,
    rest: &'a str,
}

impl<'a> Reader<'a> {
    /// Reads one value. `on_path` are the pointers that lead to or through it.
    fn value(&mut self, on_path: u32, depth: usize) -> Option<()> {
        let descends = depth < MAX_DEPTH && self.following(on_path, depth, |_| true) != 0;
        let brackets = [('{', '}'), ('[', ']')].into_iter().find(|(open, _)| descends && self.takes(*open));
        let text = if brackets.is_none() { Some(self.token()?) } else { None };
        // This also clears the fields below, which an earlier member with the same name may have set.
        for at in members(on_path) {
            self.fields[at] =
                (self.pointers[at].steps.len() == depth).then(|| text.and_then(scalar).unwrap_or(OPAQUE));
        }
        let Some((open, close)) = brackets else { return Some(()) };
        let mut position = 0;
        while !self.takes(close) {
            (position == 0 || self.takes(',')).then_some(())?;
            let below = if open == '{' {
                let name = string(self.token()?)?;
                self.takes(':').then_some(())?;
                self.following(on_path, depth, |step| step.0 == name)
            } else {
                self.following(on_path, depth, |step| step.1 == Some(position))
            };
            self.value(below, depth + 1)?;
            position += 1;
        }
        Some(())
    }

    /// Returns the pointers whose next step satisfies `leads_on`.
    fn following(
        &self,
        on_path: u32,
        depth: usize,
        leads_on: impl Fn(&(String, Option<usize>)) -> bool,
    ) -> u32 {
        let next = |at: &usize| self.pointers[*at].steps.get(depth).is_some_and(&leads_on);
        members(on_path).filter(next).fold(0, |set, at| set | 1 << at)
    }

    fn takes(&mut self, mark: char) -> bool {
        trim(self.rest).strip_prefix(mark).map(|rest| self.rest = rest).is_some()
    }

    fn token(&mut self) -> Option<&'a str> {
        let rest = trim(self.rest);
        token(rest).inspect(|token| self.rest = &rest[token.len()..])
    }
}

/// Decodes a valid scalar. Unlike the standard library, serde_json does not always choose the nearest float.
fn scalar(json: &str) -> Option<Value> {
    match json.as_bytes().first()? {
        b'{' | b'[' => None,
        b'"' => string(json).map(Value::from),
        b'n' => Some(Value::Null),
        b't' | b'f' => Some(Value::Bool(json == "true")),
        _ => {
            let integer =
                json.parse::<i64>().map(Value::from).or_else(|_| json.parse::<u64>().map(Value::from));
            integer.ok().or_else(|| serde_json::Number::from_f64(json.parse().ok()?).map(Value::Number))
        }
    }
}

/// Decodes a valid string. An unpaired surrogate becomes U+FFFD.
fn string(json: &str) -> Option<Cow<'_, str>> {
    let inner = json.strip_prefix('"')?.strip_suffix('"')?;
    if !inner.contains('\\') {
        return Some(inner.into());
    }
    // As bytes, serde_json gives such a surrogate the three bytes of WTF-8.
    let mut bytes = Vec::from(serde_json::from_str::<Bytes>(json).ok()?);
    for at in 0..bytes.len() {
        if matches!(bytes[at..], [0xed, 0xa0..=0xbf, _, ..]) {
            bytes[at..at + 3].copy_from_slice("\u{fffd}".as_bytes());
        }
    }
    String::from_utf8(bytes).ok().map(Cow::from)
}
