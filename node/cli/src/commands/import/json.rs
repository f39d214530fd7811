//! Reads JSON objects that follow each other, usually one per line, or that are the elements of arrays.

use std::borrow::Cow;
use std::io::Read;

use odgm_shard_client::copy::Write;
use odgm_shard_protocol::object::Value;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};

use super::id::Ids;
use super::members::{self, Members};
use super::record::{self, MAX_RECORD_BYTES, MAX_VALUE_BYTES, Problem, Visit, listed, shown};
use super::text::Lines;

/// Number of bytes that are read at a time.
const CHUNK_BYTES: usize = 1 << 20;

/// Visits the objects. With `ids`, each is a value; without, it describes a key. Returns the notes for the user.
pub(super) fn read(input: impl Read, ids: Option<&Ids>, visit: Visit<'_>) -> Result<Vec<String>, Problem> {
    let limit = if ids.is_some() { MAX_VALUE_BYTES } else { MAX_RECORD_BYTES };
    let mut window = Window { input, limit, bytes: Vec::new(), start: 0, lines: Lines::default() };
    let (mut place, mut number, mut without_value) = (Place::Outside, 0, 0_u64);
    while let Some(next) = window.peek()? {
        let line = window.lines.current();
        place = place.after(next).map_err(|expected| {
            let found = String::from_utf8_lossy(window.rest());
            let found = shown(found.lines().next().unwrap_or_default());
            Problem::Line(line, format!("expected {expected}, but found {found}"))
        })?;
        if next != b'{' {
            window.consume(1);
            continue;
        }
        number += 1;
        match window.parse(ids, number)?.map_err(|cause| Problem::Line(line, cause))? {
            Some(write) => visit(line, write)?,
            None => without_value += 1,
        }
    }
    if place != Place::Outside {
        return Err(Problem::Line(window.lines.current(), "the file ends within an array".to_owned()));
    }
    let note =
        format!("skipped objects that were listed without their entries: {without_value}; use odgm export");
    Ok(Vec::from_iter((without_value > 0).then_some(note)))
}

/// The position between objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    Outside,
    ArrayStart,
    AfterElement,
    AfterComma,
}

impl Place {
    /// Returns the position after the token that begins with a byte, or what was expected instead.
    fn after(self, byte: u8) -> Result<Place, &'static str> {
        match (self, byte) {
            (Place::Outside, b'{') | (Place::ArrayStart | Place::AfterElement, b']') => Ok(Place::Outside),
            (Place::Outside, b'[') => Ok(Place::ArrayStart),
            (Place::ArrayStart | Place::AfterComma, b'{') => Ok(Place::AfterElement),
            (Place::AfterElement, b',') => Ok(Place::AfterComma),
            (Place::AfterElement, _) => Err("a comma or ]"),
            _ => Err("a JSON object"),
        }
    }
}

/// The part of the input that is in memory.
struct Window<R> {
    input: R,
    /// The maximum size of an object.
    limit: usize,
    bytes: Vec<u8>,
    /// The number of bytes that are consumed.
    start: usize,
    lines: Lines,
}

/// A key, nothing to write, or the reason why valid JSON is refused.
type Meaning = Result<Option<Write>, String>;

impl<R: Read> Window<R> {
    fn rest(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    fn consume(&mut self, length: usize) {
        self.lines.advance(&self.bytes[self.start..self.start + length]);
        self.start += length;
    }

    /// Reads as much again as is left, but at most one byte beyond the limit. Returns `false` at the end of the input.
    fn grow(&mut self) -> Result<bool, Problem> {
        self.bytes.drain(..std::mem::take(&mut self.start));
        let wanted = self.bytes.len().max(CHUNK_BYTES).min(self.limit + 1 - self.bytes.len()) as u64;
        Ok(self.input.by_ref().take(wanted).read_to_end(&mut self.bytes)? > 0)
    }

    /// Skips white space, and returns the next byte.
    fn peek(&mut self) -> Result<Option<u8>, Problem> {
        loop {
            self.consume(self.rest().len() - self.rest().trim_ascii_start().len());
            if !self.rest().is_empty() || !self.grow()? {
                return Ok(self.rest().first().copied());
            }
        }
    }

    /// Parses and consumes an object.
    fn parse(&mut self, ids: Option<&Ids>, number: u64) -> Result<Meaning, Problem> {
        loop {
            let rest = self.rest();
            let parsed = match ids {
                Some(ids) => first(rest)
                    .map(|(members, end)| (plain(&members, &rest[..end], ids, number).map(Some), end)),
                None => first::<Described>(rest).map(|(described, end)| (described.into_write(), end)),
            };
            let error = match parsed {
                Ok((meaning, end)) => {
                    self.consume(end);
                    return Ok(meaning);
                }
                Err(error) => error,
            };
            // A number that the window cuts short can cause any kind of error.
            let is_cut = error.is_eof() || is_at_end(&error, rest);
            if is_cut && rest.len() > self.limit {
                return Ok(Err(format!("the object exceeds {} MiB", self.limit >> 20)));
            }
            if !is_cut || !self.grow()? {
                return Ok(Err(describe(&error, self.lines.current())));
            }
        }
    }
}

/// Parses the first value, and returns it with its length.
fn first<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> serde_json::Result<(T, usize)> {
    let mut values = serde_json::Deserializer::from_slice(bytes).into_iter();
    let value = values.next().expect("the bytes begin with a brace")?;
    Ok((value, values.byte_offset()))
}

fn is_at_end(error: &serde_json::Error, bytes: &[u8]) -> bool {
    let mut lines = bytes.split(|byte| *byte == b'\n').skip(error.line().saturating_sub(1));
    lines.next().is_none_or(|line| error.column() >= line.len()) && lines.next().is_none()
}

/// Describes an error in the object that begins in `line`.
fn describe(error: &serde_json::Error, line: u64) -> String {
    let message = error.to_string();
    let cause = message.rsplit_once(" at line ").map_or(message.as_str(), |(cause, _)| cause);
    let cause: String = cause.split(", expected one of").next().unwrap_or(cause).chars().take(200).collect();
    match error.line() {
        _ if error.is_eof() => "the file ends within this object".to_owned(),
        _ if error.is_data() => format!("{cause}; unless odgm wrote this file, name the id field with --id"),
        0 | 1 => format!("invalid JSON at byte {} of the object: {cause}", error.column()),
        later => format!("invalid JSON in line {} of the file: {cause}", line + later as u64 - 1),
    }
}

/// Returns the write that stores an object as it is written.
fn plain(members: &Members<'_>, text: &[u8], ids: &Ids, number: u64) -> Result<Write, String> {
    let names = ids.names(|wanted| members.0.iter().any(|(name, _)| name == wanted));
    if matches!(names[..], [] | ["object", ..])
        && serde_json::from_slice::<Described>(text).is_ok_and(|line| line.encoding.is_some())
    {
        return Err("odgm wrote this file; import it without --id or --id-from-row".to_owned());
    }
    let parts = names.iter().map(|name| id_part(members, name)).collect::<Result<Vec<_>, _>>()?;
    Ok(record::json_write(ids.key(number, &parts)?, text))
}

fn id_part<'a>(members: &Members<'a>, id: &str) -> Result<Cow<'a, str>, String> {
    let mut ids = members.0.iter().filter(|(name, _)| name == id).map(|(_, value)| *value);
    let value = match (ids.next(), ids.next()) {
        (Some(value), None) => value,
        (Some(_), Some(_)) => return Err(format!("the field {id:?} is given twice")),
        (None, _) => {
            let names = listed(members.0.iter().map(|(name, _)| name));
            return Err(format!("the object has no field {id:?}; its fields are [{names}]"));
        }
    };
    let is_integer = value.bytes().all(|byte| byte == b'-' || byte.is_ascii_digit());
    let name = if is_integer { Some(value.into()) } else { members::string(value) };
    let name = name.ok_or_else(|| format!("the id {} is neither a string nor an integer", shown(value)))?;
    if name.is_empty() { Err(format!("the id in the field {id:?} is empty")) } else { Ok(name) }
}

/// A key as `odgm export` and `odgm list --values -o json` print it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Described {
    object: String,
    entry: Option<String>,
    /// `null` in the list of an object that has only entries.
    #[serde(default, deserialize_with = "present")]
    value: Option<Option<String>>,
    base64: Option<String>,
    encoding: Option<String>,
    attachment: Option<String>,
    attachment_base64: Option<String>,
    #[serde(default)]
    expires_unix_ms: u64,
    #[serde(rename = "collection")]
    _collection: Option<IgnoredAny>,
    #[serde(rename = "partition")]
    _partition: Option<IgnoredAny>,
    #[serde(rename = "incarnation")]
    _incarnation: Option<IgnoredAny>,
    #[serde(rename = "revision")]
    _revision: Option<IgnoredAny>,
    #[serde(rename = "created_revision")]
    _created_revision: Option<IgnoredAny>,
    #[serde(rename = "version")]
    _version: Option<IgnoredAny>,
    #[serde(rename = "captured_key")]
    _captured_key: Option<IgnoredAny>,
    #[serde(rename = "ros_topic")]
    _ros_topic: Option<IgnoredAny>,
}

fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<String>>, D::Error> {
    Option::deserialize(deserializer).map(Some)
}

impl Described {
    fn into_write(self) -> Meaning {
        let key = record::key(&self.object, self.entry.as_deref())?;
        let is_null = self.value == Some(None);
        let payload = match record::bytes("value", self.value.flatten(), self.base64)? {
            Some(payload) => payload,
            None if is_null => return Ok(None),
            None => {
                return Err(
                    "the object has neither \"value\" nor \"base64\"; a list needs --values".to_owned()
                );
            }
        };
        let attachment = record::bytes("attachment", self.attachment, self.attachment_base64)?;
        let value = Value { payload, encoding: self.encoding.unwrap_or_default(), attachment };
        Ok(Some(Write { key, value: Some(value), expiry_ms: self.expires_unix_ms }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_with_an_id_may_be_as_large_as_a_value() {
        let (start, mut sizes) = (r#"{"id":1,"a":""#, Vec::new());
        let line = format!("{start}{}\"}}\n", "x".repeat(MAX_VALUE_BYTES - start.len() - 2));
        let input = line.as_bytes().chain(start.as_bytes()).chain(std::io::repeat(b'x'));
        let ids = Ids { given: vec!["id".to_owned()], prefix: String::new() };
        let problem = read(input, Some(&ids), &mut |_, write| {
            sizes.extend(write.value.map(|value| value.payload.len()));
            Ok(())
        });
        assert_eq!(problem.unwrap_err().to_string(), "line 2: the object exceeds 8 MiB");
        assert_eq!(sizes, [MAX_VALUE_BYTES]);
    }
}
