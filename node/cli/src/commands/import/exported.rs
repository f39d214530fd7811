//! Reads the CSV that `odgm export` writes, also after it was edited. Each cell has its own type.

use std::collections::HashSet;
use std::io::Read;
use std::time::SystemTime;

use odgm_shard_client::copy::Write;
use odgm_shard_protocol::object::Value;

use super::cell::{self, Decimal, Kind};
use super::column::{Column, NO_ENCODING};
use super::header::Header;
use super::members::{Members, ObjectText};
use super::record::{self, JSON, MAX_VALUE_BYTES, Problem, Visit, shown};
use super::rows::Row;
use super::spreadsheet::rounding_note;

/// The reader of an exported table.
#[derive(Debug)]
pub(super) struct Exported {
    header: Header,
    /// The position of each reserved column.
    reserved: [Option<usize>; Column::ALL.len()],
    /// The position and the name of each field.
    fields: Vec<(usize, String)>,
    decimal: Decimal,
}

impl Exported {
    pub(super) fn new(header: Header, decimal: Decimal) -> Result<Self, Problem> {
        let (mut reserved, mut fields, mut names) = ([None; Column::ALL.len()], Vec::new(), HashSet::new());
        for (position, written) in header.row.filled() {
            let is_new = match Column::named(written) {
                Some(column) => reserved[column as usize].replace(position).is_none(),
                None => {
                    let name = cell::unguarded(header.row.exact(position)).into_owned();
                    fields.push((position, name.clone()));
                    names.insert(name)
                }
            };
            if !is_new {
                return Err(Problem::Line(
                    header.row.line,
                    format!("two columns are named {}", shown(written)),
                ));
            }
        }
        Ok(Exported { header, reserved, fields, decimal })
    }

    /// Visits the rows. Returns the notes for the user.
    pub(super) fn read(&self, input: impl Read, visit: Visit<'_>) -> Result<Vec<String>, Problem> {
        let (mut object, mut rounded) = (ObjectText::default(), None);
        self.header.read_rows(input, |row| {
            rounded = rounded
                .take()
                .or_else(|| rounding_note(row, self.reserved[Column::Object as usize].as_slice()));
            visit(row.line, self.parse(row, &mut object).map_err(|cause| Problem::Line(row.line, cause))?)
        })?;
        Ok(self.header.note().into_iter().chain(rounded).collect())
    }

    fn parse(&self, row: &Row, object: &mut ObjectText) -> Result<Write, String> {
        // pandas adds row numbers when it saves an export.
        let mut unnamed = row.filled().take_while(|(column, _)| *column < self.header.row.indent());
        if let Some((column, cell)) = unnamed.find(|(_, cell)| cell.parse::<u64>().is_err()) {
            return Err(format!("column {} has {}, but no name in the header", column + 1, shown(cell)));
        }
        let exact = |column: Column| {
            self.reserved[column as usize].map(|position| row.exact(position)).filter(|cell| !cell.is_empty())
        };
        let text = |column| exact(column).map(|cell| cell::unguarded(cell).into_owned());
        let id = text(Column::Object).ok_or("the id in column \"_object\" is empty")?;
        let key = record::key(&id, text(Column::Entry).as_deref())?;
        self.collect_fields(row, object)?;
        let (payload, default_encoding) =
            match record::bytes("value", text(Column::Value), text(Column::Base64))? {
                Some(payload) if object.is_empty() => (payload, ""),
                Some(_) => return Err("the row has both fields and a value in _value or _base64".to_owned()),
                None => {
                    let built = object.finish()?;
                    let original =
                        text(Column::Original).filter(|original| has_same_members(original, built));
                    (original.map_or_else(|| built.to_vec(), String::into_bytes).into(), JSON)
                }
            };
        let encoding = match exact(Column::Encoding) {
            None => default_encoding.to_owned(),
            Some(NO_ENCODING) => String::new(),
            Some(encoding) => cell::unguarded(encoding).into_owned(),
        };
        let attachment =
            record::bytes("attachment", text(Column::Attachment), text(Column::AttachmentBase64))?;
        let expiry_ms = text(Column::Expires).map_or(Ok(0), |time| deadline(&time))?;
        Ok(Write { key, value: Some(Value { payload, encoding, attachment }), expiry_ms })
    }

    fn collect_fields(&self, row: &Row, object: &mut ObjectText) -> Result<(), String> {
        object.clear();
        for (position, name) in &self.fields {
            let written = row.exact(*position);
            let text = cell::unguarded(written);
            match cell::classify(&text, self.decimal) {
                _ if written.is_empty() => {}
                _ if cell::is_marked(written) => object.add_string(name, &text),
                Kind::Number(number) => object.add_json(name, &number),
                Kind::Boolean(boolean) => object.add_json(name, boolean),
                Kind::Text if cell::is_other_json(&text) => object.add_json(name, &text),
                Kind::Text => object.add_string(name, &text),
                Kind::Ambiguous => {
                    let (text, name, advice) = (shown(&text), shown(name), self.decimal.advice());
                    return Err(format!(
                        "{text} in column {name} is ambiguous; {advice}, or put an apostrophe before text"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Returns whether the fields of a row are unchanged since it was exported.
fn has_same_members(original: &str, built: &[u8]) -> bool {
    let sorted = |text: &[u8]| {
        let mut members: Members<'_> = serde_json::from_slice(text).ok()?;
        members.0.sort_unstable();
        members.compact()
    };
    original.len() <= MAX_VALUE_BYTES
        && sorted(original.as_bytes()).is_some_and(|original| Some(original) == sorted(built))
}

fn deadline(time: &str) -> Result<u64, String> {
    let parsed =
        humantime::parse_rfc3339(time).ok().and_then(|at| at.duration_since(SystemTime::UNIX_EPOCH).ok());
    // 0 would mean that the key never expires.
    let unix_ms = parsed.map(|since| (since.as_millis() as u64).max(1)).or_else(|| time.parse().ok());
    unix_ms.ok_or_else(|| {
        format!("{} in column \"_expires\" is not a time like 2030-01-31T12:00:00Z", shown(time))
    })
}
