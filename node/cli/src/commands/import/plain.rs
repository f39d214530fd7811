//! Reads a CSV file whose rows become JSON objects.
//!
//! A column holds numbers or booleans only if all its cells do, so `01234` and `56789` in one column are both
//! text. The types are therefore final only after the file has been read once.

use std::collections::HashSet;
use std::io::Read;

use super::cell::{Decimal, Kind, classify};
use super::header::{Header, is_same_name};
use super::members::ObjectText;
use super::record::{self, Problem, Visit, listed, shown};
use super::rows::Row;

/// The labels of a row of totals.
const TOTALS: [&str; 5] = ["total", "totals", "grand total", "sum", "summe"];

/// The reader of a table.
#[derive(Debug)]
pub(super) struct Plain {
    header: Header,
    fields: Vec<Field>,
    decimal: Decimal,
    notes: Vec<String>,
}

/// A named column, and the kinds of cells that were seen in it.
#[derive(Debug, Default)]
struct Field {
    column: usize,
    name: String,
    is_declared_text: bool,
    has_numbers: bool,
    /// The first cell of each other kind, with its line.
    boolean: Option<(u64, String)>,
    ambiguous: Option<(u64, String)>,
    text: Option<(u64, String)>,
}

impl Plain {
    /// `texts` names the columns that are text in any case.
    pub(super) fn new(header: Header, id: &str, texts: &[String], decimal: Decimal) -> Result<Self, Problem> {
        let refuse = |cause| Problem::Line(header.row.line, cause);
        let (mut notes, written) = (Vec::from_iter(header.note()), header.row.exact(header.id_column).trim());
        let is_lowered = written != id && id == id.to_lowercase();
        if is_lowered {
            notes.push(format!(
                "field names are in lower case, like --id; pass --id {written:?} to keep them"
            ));
        }
        let (mut fields, mut names) = (Vec::new(), HashSet::new());
        for (column, name) in header.row.filled() {
            let name = match column {
                _ if column == header.id_column => id.trim().to_owned(),
                _ if is_lowered => name.to_lowercase(),
                _ => name.to_owned(),
            };
            if !names.insert(name.clone()) {
                return Err(refuse(format!("two columns are named {}", shown(&name))));
            }
            let is_declared_text = texts.iter().any(|text| is_same_name(text, &name));
            fields.push(Field { column, name, is_declared_text, ..Field::default() });
        }
        if let Some(text) = texts.iter().find(|text| !names.iter().any(|name| is_same_name(text, name))) {
            let names = listed(fields.iter().map(|field| &field.name));
            return Err(refuse(format!("the columns are {names}; --text {text:?} names none of them")));
        }
        Ok(Plain { header, fields, decimal, notes })
    }

    /// Visits the rows. Returns the notes for the user.
    pub(super) fn read(&mut self, input: impl Read, visit: Visit<'_>) -> Result<Vec<String>, Problem> {
        let Plain { header, fields, decimal, notes } = self;
        let (mut object, mut rows, mut totals) = (ObjectText::default(), 0_u64, None);
        header.read_rows(input, |row| {
            let key = match row.cell(header.id_column) {
                id if id.trim().is_empty() => {
                    Err(format!("the id in column {} is empty", shown(header.row.cell(header.id_column))))
                }
                id => record::key(id, None),
            };
            let key = key.map_err(|cause| Problem::Line(row.line, cause))?;
            object.clear();
            fields.iter_mut().for_each(|field| field.add(row, *decimal, &mut object));
            (rows, totals) = (rows + 1, (rows >= 2 && is_totals(row)).then_some(row.line));
            let object = object.finish().map_err(|cause| Problem::Line(row.line, cause))?;
            visit(row.line, record::json_write(key, object))
        })?;
        if let Some(line) = totals.filter(|_| fields.iter().any(|field| field.has_numbers)) {
            let cause = "the last row looks like totals; remove it, or move it up if it is an object";
            return Err(Problem::Line(line, cause.to_owned()));
        }
        let mut notes = notes.clone();
        for field in fields.iter().filter(|field| !field.is_declared_text) {
            notes.extend(field.verdict(*decimal)?);
        }
        Ok(notes)
    }
}

fn is_totals(row: &Row) -> bool {
    let label = row.filled().next().map_or("", |(_, label)| label.trim_end_matches(':'));
    TOTALS.iter().any(|total| label.eq_ignore_ascii_case(total))
}

/// Returns whether JSON parsers read a number as one. A longer run of digits is an identifier.
fn is_in_range(number: &str) -> bool {
    if number.contains(['.', 'e', 'E']) {
        return number.parse().is_ok_and(f64::is_finite);
    }
    number.parse::<i64>().is_ok()
}

impl Field {
    /// Notes the kind of the row's cell and adds it to the object, unless it is empty.
    fn add(&mut self, row: &Row, decimal: Decimal, object: &mut ObjectText) {
        let cell = row.cell(self.column);
        if cell.is_empty() {
            return;
        }
        let note = |first: &mut Option<_>| _ = first.get_or_insert_with(|| (row.line, shown(cell)));
        let kind = classify(cell, decimal);
        match &kind {
            Kind::Number(number) if is_in_range(number) => self.has_numbers = true,
            Kind::Number(_) | Kind::Text => note(&mut self.text),
            Kind::Boolean(_) => note(&mut self.boolean),
            Kind::Ambiguous => note(&mut self.ambiguous),
        }
        let is_typed = !self.is_declared_text && self.reason_for_text().is_none();
        match kind {
            Kind::Number(number) if is_typed => object.add_json(&self.name, &number),
            Kind::Boolean(boolean) if is_typed => object.add_json(&self.name, boolean),
            _ => object.add_string(&self.name, cell),
        }
    }

    fn is_numeric(&self) -> bool {
        self.has_numbers || self.ambiguous.is_some()
    }

    /// Returns the cell that makes this a column of text.
    fn reason_for_text(&self) -> Option<&(u64, String)> {
        self.text.as_ref().or_else(|| self.boolean.as_ref().filter(|_| self.is_numeric()))
    }

    /// Refuses a column of ambiguous numbers, and describes one whose numbers are stored as text.
    fn verdict(&self, decimal: Decimal) -> Result<Option<String>, Problem> {
        let name = shown(&self.name);
        match (self.reason_for_text(), &self.ambiguous) {
            (Some((line, cell)), _) if self.is_numeric() => {
                Ok(Some(format!("column {name} is stored as text, because line {line} has {cell}")))
            }
            (None, Some((line, cell))) => {
                let advice = decimal.advice();
                let cause = format!("{cell} in column {name} is ambiguous; {advice}, or pass --text {name}");
                Err(Problem::Line(*line, cause))
            }
            _ => Ok(None),
        }
    }
}
