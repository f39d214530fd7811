//! Converts a message in plain CDR to JSON in one pass, and checks all of it against its layout.
//!
//! Every element takes at least one byte, so the work is linear in the size of the message. No length is used before
//! it was compared with the remaining bytes.

use serde::Serialize;

use super::layout::Layout;
use super::msg::{Count, Element, Field, Primitive, TypeName};

const HEADER_BYTES: usize = 4;

/// Why a message cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Mismatch(pub(super) String);

/// The fields of a message.
#[derive(Debug)]
pub struct Json {
    /// JSON, or its start.
    pub text: String,
    /// Whether the text was within its limit.
    pub is_whole: bool,
}

/// The parts of a value that are written.
pub(super) enum Wanted<'a> {
    All,
    /// What remains of the JSON pointers that lead to or through the value.
    Pointers(Vec<&'a str>),
}

impl Wanted<'_> {
    pub(super) const NOTHING: Self = Wanted::Pointers(Vec::new());

    fn is_nothing(&self) -> bool {
        matches!(self, Wanted::Pointers(pointers) if pointers.is_empty())
    }

    fn below(&self, is_step: impl Fn(&str) -> bool) -> Self {
        let Wanted::Pointers(pointers) = self else { return Wanted::All };
        let steps = pointers.iter().copied().filter_map(first_step);
        Wanted::Pointers(steps.filter(|(step, _)| is_step(step)).map(|(_, rest)| rest).collect())
    }

    /// Returns how many elements of an array are needed.
    fn elements(&self) -> usize {
        let Wanted::Pointers(pointers) = self else { return usize::MAX };
        let positions = pointers.iter().filter_map(|pointer| first_step(pointer)?.0.parse::<usize>().ok());
        positions.max().map_or(0, |last| last.saturating_add(1))
    }
}

fn first_step(pointer: &str) -> Option<(&str, &str)> {
    let steps = pointer.strip_prefix('/')?;
    Some(steps.split_at(steps.find('/').unwrap_or(steps.len())))
}

/// Checks what can be checked without a definition.
///
/// # Errors
/// Fails unless the message has the header of plain CDR, and a body.
pub fn check_header(message: &[u8]) -> Result<(), Mismatch> {
    match message {
        [0, 0 | 1, _, _, _, ..] => Ok(()),
        _ => Err(Mismatch("the value is not a ROS message in plain CDR".to_owned())),
    }
}

pub(super) fn decode(
    layout: &Layout,
    message: &[u8],
    wanted: &Wanted<'_>,
    max_bytes: usize,
) -> Result<Json, Mismatch> {
    check_header(message)?;
    let (header, body) = message.split_at(HEADER_BYTES);
    let mut reader =
        Reader { layout, body, at: 0, is_big_endian: header[1] == 0, json: Vec::new(), max_bytes };
    let mismatch = |cause: String| Mismatch(format!("the message does not match {}: {cause}", layout.root));
    reader
        .message(&layout.root, wanted)
        .map_err(|Fault { path, cause }| mismatch(format!("{path} {cause}")))?;
    // DDS pads a message to a multiple of four bytes, and may state the amount in the header.
    let rest = &body[reader.at..];
    let is_padding = rest.len() < 4
        && body.len().is_multiple_of(4)
        && (rest.len() == usize::from(header[3]) || rest.iter().all(|byte| *byte == 0));
    if !rest.is_empty() && !is_padding {
        return Err(mismatch(format!(
            "the last field ends at byte {} of {}",
            HEADER_BYTES + reader.at,
            message.len()
        )));
    }
    let is_whole = !reader.is_full();
    let mut text = String::from_utf8(reader.json).expect("only text was written");
    text.truncate(text.floor_char_boundary(max_bytes));
    Ok(Json { text, is_whole })
}

struct Fault {
    path: String,
    cause: &'static str,
}

impl Fault {
    const TRUNCATED: Fault = Fault::new("extends beyond the end");

    const fn new(cause: &'static str) -> Self {
        Fault { path: String::new(), cause }
    }

    fn within(self, step: impl std::fmt::Display) -> Self {
        Fault { path: format!("/{step}{}", self.path), cause: self.cause }
    }
}

struct Reader<'a> {
    layout: &'a Layout,
    body: &'a [u8],
    at: usize,
    is_big_endian: bool,
    json: Vec<u8>,
    max_bytes: usize,
}

impl<'a> Reader<'a> {
    fn message(&mut self, name: &TypeName, wanted: &Wanted<'_>) -> Result<(), Fault> {
        let fields = &self.layout.message(name).fields;
        if fields.is_empty() {
            // ROS gives an empty type a placeholder.
            self.take(1, 1)?;
        }
        self.write(wanted, &["{"]);
        let mut separator = "";
        for field in fields {
            let below = wanted.below(|step| step == field.name);
            if !below.is_nothing() {
                self.write(&below, &[separator, "\"", &field.name, "\":"]);
                separator = ",";
            }
            self.field(field, &below).map_err(|fault| fault.within(&field.name))?;
        }
        self.write(wanted, &["}"]);
        Ok(())
    }

    fn field(&mut self, Field { element, count, .. }: &Field, wanted: &Wanted<'_>) -> Result<(), Fault> {
        let length = match *count {
            Count::One => return self.element(element, wanted),
            Count::Fixed(length) => length,
            Count::Sequence(bound) => self.length(bound)?,
        };
        self.write(wanted, &["["]);
        let needed = wanted.elements();
        for position in 0..length {
            let below = wanted.below(|step| step.parse() == Ok(position));
            if position < needed && !self.is_full() {
                // A placeholder keeps the later elements at their positions.
                let placeholder = if below.is_nothing() { "0" } else { "" };
                self.write(wanted, &[if position == 0 { "" } else { "," }, placeholder]);
            } else if let Element::Primitive(number) = element
                && *number != Primitive::Bool
            {
                self.take(number.bytes(), length - position)?;
                break;
            }
            self.element(element, &below).map_err(|fault| fault.within(position))?;
        }
        self.write(wanted, &["]"]);
        Ok(())
    }

    fn element(&mut self, element: &Element, wanted: &Wanted<'_>) -> Result<(), Fault> {
        match element {
            Element::Message(name) => self.message(name, wanted)?,
            Element::Primitive(primitive) => self.primitive(*primitive, wanted)?,
            Element::String(bound) => {
                let length = self.length(bound.map(|bound| bound.saturating_add(1)))?;
                let (text @ [] | [text @ .., 0]) = self.take(1, length)? else {
                    return Err(Fault::new("does not end with a null character"));
                };
                let text = std::str::from_utf8(text).map_err(|_| Fault::new("is not UTF-8"))?;
                self.scalar(wanted, text);
            }
            // ROS sends each UTF-16 code unit in four bytes, without a terminator.
            Element::WideString(bound) => {
                let mut units = Vec::new();
                for _ in 0..self.length(*bound)? {
                    units.push(u16::try_from(self.unsigned(4)?).map_err(|_| Fault::new("is not UTF-16"))?);
                }
                self.scalar(wanted, String::from_utf16(&units).map_err(|_| Fault::new("is not UTF-16"))?);
            }
        }
        Ok(())
    }

    fn primitive(&mut self, primitive: Primitive, wanted: &Wanted<'_>) -> Result<(), Fault> {
        let bits = self.unsigned(primitive.bytes())?;
        match primitive {
            Primitive::Bool if bits > 1 => return Err(Fault::new("is neither true nor false")),
            Primitive::Bool => self.scalar(wanted, bits == 1),
            Primitive::Float32 => self.float(wanted, f32::from_bits(bits as u32)),
            Primitive::Float64 => self.float(wanted, f64::from_bits(bits)),
            Primitive::Int8 | Primitive::Int16 | Primitive::Int32 | Primitive::Int64 => {
                let unused = 64 - 8 * primitive.bytes();
                self.scalar(wanted, (bits << unused).cast_signed() >> unused);
            }
            _ => self.scalar(wanted, bits),
        }
        Ok(())
    }

    fn length(&mut self, bound: Option<usize>) -> Result<usize, Fault> {
        match self.unsigned(4)? as usize {
            length if length > self.body.len() - self.at => Err(Fault::TRUNCATED),
            length if bound.is_some_and(|bound| length > bound) => {
                Err(Fault::new("is longer than its bound"))
            }
            length => Ok(length),
        }
    }

    fn unsigned(&mut self, size: usize) -> Result<u64, Fault> {
        let bytes = self.take(size, 1)?.iter();
        let append = |bits: u64, byte: &u8| (bits << 8) | u64::from(*byte);
        Ok(if self.is_big_endian { bytes.fold(0, append) } else { bytes.rfold(0, append) })
    }

    /// Consumes `count` elements, which are aligned to their size.
    fn take(&mut self, size: usize, count: usize) -> Result<&'a [u8], Fault> {
        let start = self.at.next_multiple_of(size);
        let end = start.saturating_add(size.saturating_mul(count));
        let bytes = self.body.get(start..end).ok_or(Fault::TRUNCATED)?;
        self.at = end;
        Ok(bytes)
    }

    fn is_full(&self) -> bool {
        self.json.len() > self.max_bytes
    }

    fn write(&mut self, wanted: &Wanted<'_>, parts: &[&str]) {
        if !wanted.is_nothing() && !self.is_full() {
            parts.iter().for_each(|part| self.json.extend_from_slice(part.as_bytes()));
        }
    }

    fn scalar(&mut self, wanted: &Wanted<'_>, value: impl Serialize) {
        if !wanted.is_nothing() && !self.is_full() {
            serde_json::to_writer(&mut self.json, &value).expect("a scalar is valid JSON");
        }
    }

    fn float(&mut self, wanted: &Wanted<'_>, value: impl Serialize + Into<f64> + Copy) {
        match value.into() {
            f64::INFINITY => self.scalar(wanted, "Infinity"),
            f64::NEG_INFINITY => self.scalar(wanted, "-Infinity"),
            wide if wide.is_nan() => self.scalar(wanted, "NaN"),
            _ => self.scalar(wanted, value),
        }
    }
}
