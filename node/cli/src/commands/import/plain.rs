//! Reads a CSV file whose rows become JSON objects. A first pass finds the file's dialect and the columns' types.

use std::borrow::Cow;
use std::collections::HashSet;
use std::io::Read;

use odgm_shard_client::copy::Write;

use super::cell::Decimal;
use super::field::{Dialect, Field, Seen};
use super::footer::Footer;
use super::header::{Header, column_named, is_same_name, names};
use super::id::Ids;
use super::members::ObjectText;
use super::record::{self, Problem, Visit, listed, shown};
use super::rows::Row;
use super::spreadsheet::rounding_note;
use super::text::Text;
use crate::commands::arguments::Import;
use crate::commands::progress::{self, Unit};

/// The reader of a table.
#[derive(Debug)]
pub(super) struct Plain {
    header: Header,
    ids: Ids,
    /// The columns of the id's parts.
    id_columns: Vec<usize>,
    fields: Vec<Field>,
    dialect: Dialect,
    notes: Vec<String>,
}

/// What a column without a name holds. pandas and R write their row labels there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unnamed {
    Nothing,
    RowNumbers { first: u64 },
    Labels,
}

impl Unnamed {
    /// Takes the cell of the row with this index into account.
    fn with(self, index: u64, cell: &str) -> Self {
        match (self, cell.parse::<u64>()) {
            (Unnamed::Nothing, _) if cell.is_empty() => self,
            (Unnamed::Nothing, Ok(first @ ..=1)) if index == 0 && cell.len() == 1 => {
                Unnamed::RowNumbers { first }
            }
            (Unnamed::RowNumbers { first }, Ok(number)) if number == first + index => self,
            _ => Unnamed::Labels,
        }
    }
}

impl Plain {
    /// Inspects all rows, and refuses a table whose meaning is not clear.
    pub(super) fn open(text: &Text, header: Header, ids: Ids, arguments: &Import) -> Result<Self, Problem> {
        let dialect = Dialect {
            delimiter: header.delimiter.into(),
            decimal: Decimal::of(arguments),
            missing: arguments.missing.clone(),
            is_header_quoted: header.row.filled().all(|(column, _)| header.row.is_quoted(column)),
            quotes_mean_text: false,
            is_from_r: false,
        };
        let mut notes = Vec::from_iter(header.note());
        if arguments.id_from_row && arguments.header_line.is_none() {
            let all = listed(header.row.filled().map(|(_, name)| name));
            notes.push(format!("line {} is read as the header: {all}", header.row.line));
        }
        let mut plain = Plain { header, ids, id_columns: Vec::new(), fields: Vec::new(), dialect, notes };
        plain.name_fields(&arguments.text)?;
        let (footer, unnamed) = plain.inspect(text)?;
        // pandas can also quote the empty name of its first column, but counts from 0.
        plain.dialect.is_from_r = plain.header.row.is_quoted(0)
            && matches!(unnamed[..], [Unnamed::RowNumbers { first: 1 } | Unnamed::Labels]);
        plain.dialect.quotes_mean_text =
            plain.dialect.is_from_r || plain.fields.iter().any(Field::has_unquoted_value);
        plain.drop_unnamed(&unnamed);
        plain.detect_decimal(text)?;
        plain.check(&footer)?;
        Ok(plain)
    }

    /// Visits the rows. Returns the notes for the user.
    pub(super) fn read(&self, input: impl Read, visit: Visit<'_>) -> Result<Vec<String>, Problem> {
        let field_in = |column: &usize| self.fields.iter().find(|field| field.column == *column);
        let id_fields = Vec::from_iter(self.id_columns.iter().filter_map(field_in));
        let (mut object, mut number) = (ObjectText::default(), 0);
        let mut parse = |row: &Row| -> Result<Write, String> {
            let parts = id_fields.iter().map(|field| {
                let part = field.value(row, &self.dialect).filter(|part| !part.trim().is_empty());
                let cause = || format!("the id in column {} is empty or missing", shown(&field.name));
                part.map(Cow::Borrowed).ok_or_else(cause)
            });
            number += 1;
            let key = self.ids.key(number, &parts.collect::<Result<Vec<_>, _>>()?)?;
            object.clear();
            self.fields.iter().for_each(|field| field.add(row, &self.dialect, &mut object));
            Ok(record::json_write(key, object.finish()?))
        };
        let mut rounded = None;
        self.header.read_rows(input, |row| {
            rounded = rounded.take().or_else(|| rounding_note(row, &self.id_columns));
            visit(row.line, parse(row).map_err(|cause| Problem::Line(row.line, cause))?)
        })?;
        Ok(self.notes.iter().cloned().chain(rounded).collect())
    }

    /// `texts` names the columns that are text in any case.
    fn name_fields(&mut self, texts: &[String]) -> Result<(), Problem> {
        let row = &self.header.row;
        let find = |option: &str, name: &str| {
            column_named(row, name).ok_or_else(|| {
                let all = listed(names(row).map(|(_, name)| name));
                Problem::Line(
                    row.line,
                    format!("the columns are {all}; {option} {name:?} names none of them"),
                )
            })
        };
        let ids = self.ids.names(|name| column_named(row, name).is_some());
        self.id_columns = ids.iter().map(|id| find("--id", id)).collect::<Result<_, _>>()?;
        texts.iter().try_for_each(|text| find("--text", text).map(drop))?;
        let id_in = |column| self.id_columns.iter().position(|it| *it == column).map(|part| ids[part]);
        let lowered = names(row)
            .find(|(column, written)| id_in(*column).is_some_and(|id| id != written))
            .filter(|_| ids.iter().all(|id| **id == id.to_lowercase()));
        if let Some((_, written)) = &lowered {
            self.notes.push(format!(
                "field names are in lower case, like --id; pass --id {written:?} to keep them"
            ));
        }
        for (column, name) in names(row) {
            let name = match id_in(column) {
                Some(id) => id.trim().to_owned(),
                None if lowered.is_some() => name.to_lowercase(),
                None => name.into_owned(),
            };
            self.fields.push(Field {
                column,
                is_id: id_in(column).is_some(),
                is_declared_text: texts.iter().any(|text| is_same_name(text, &name)),
                name,
                decimal: self.dialect.decimal.unwrap_or(Decimal::Point),
                seen: Seen::default(),
            });
        }
        Ok(())
    }

    fn inspect(&mut self, text: &Text) -> Result<(Footer, Vec<Unnamed>), Problem> {
        let bar = progress::bar("inspecting", Some(text.bytes()), Unit::Bytes);
        let (mut footer, mut index) = (Footer::new(&self.header.row), 0);
        let mut unnamed = vec![Unnamed::Nothing; self.header.row.indent()];
        self.header.read_rows(bar.wrap_read(text.reader()?), |row| {
            self.fields.iter_mut().for_each(|field| field.inspect(row, &self.dialect));
            for (column, content) in unnamed.iter_mut().enumerate() {
                *content = content.with(index, row.exact(column).trim());
            }
            footer.add(row);
            index += 1;
            Ok(())
        })?;
        Ok((footer, unnamed))
    }

    /// Drops the columns without a name that hold no data.
    fn drop_unnamed(&mut self, unnamed: &[Unnamed]) {
        self.fields.retain(|field| {
            let Some(content) = unnamed.get(field.column).filter(|_| !field.is_id) else { return true };
            let result = match content {
                Unnamed::Nothing => return false,
                Unnamed::RowNumbers { .. } => "left out, because it only numbers the rows".to_owned(),
                Unnamed::Labels => format!("stored as {}", shown(&field.name)),
            };
            self.notes.push(format!("column {} has no name and is {result}", field.column + 1));
            *content == Unnamed::Labels
        });
    }

    /// Chooses the decimal separator if the numbers agree on one, and no option has named it.
    fn detect_decimal(&mut self, text: &Text) -> Result<(), Problem> {
        let proof = |decimal| self.fields.iter().find(|field| field.proves(decimal, &self.dialect));
        match (self.dialect.decimal, proof(Decimal::Point), proof(Decimal::Comma)) {
            // R's `write.csv2` keeps the point in some columns, such as time series.
            (None, point, Some(field))
                if self.dialect.delimiter == ';' && (point.is_none() || self.dialect.is_from_r) =>
            {
                self.notes.push(format!(
                    "numbers are read like 1.234,5, because column {} has decimal commas",
                    shown(&field.name)
                ));
                self.dialect.decimal = Some(Decimal::Comma);
                // Other columns remain text, because an address like 10.100.200.101 would become a number.
                for field in self
                    .fields
                    .iter_mut()
                    .filter(|it| it.is_numeric() && !it.proves(Decimal::Point, &self.dialect))
                {
                    (field.decimal, field.seen) = (Decimal::Comma, Seen::default());
                }
                self.inspect(text)?;
            }
            (None, Some(_), _) => self.dialect.decimal = Some(Decimal::Point),
            _ => {}
        }
        Ok(())
    }

    fn check(&mut self, footer: &Footer) -> Result<(), Problem> {
        let Plain { header, fields, dialect, notes, .. } = self;
        let mut names = HashSet::new();
        if let Some(field) = fields.iter().find(|field| !names.insert(field.name.as_str())) {
            return Err(Problem::Line(
                header.row.line,
                format!("two columns are named {}", shown(&field.name)),
            ));
        }
        match footer.check_totals() {
            Ok(note) => notes.extend(note),
            Err(problem) if fields.iter().any(Field::is_numeric) => return Err(problem),
            Err(problem) => notes.push(problem.to_string()),
        }
        notes.extend(footer.check_footnote()?);
        fields.iter().try_for_each(|field| field.check(dialect, notes))?;
        notes.extend(dialect.notes(fields));
        Ok(())
    }
}
