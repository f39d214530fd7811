//! The type of a CSV column. It holds numbers or booleans only if all its cells do, so `01234` and `56789` in one
//! column are both text.

use super::cell::{Decimal, Kind, classify, is_grouped_or_decimal};
use super::members::ObjectText;
use super::record::{Problem, listed, shown};
use super::rows::Row;

/// How R writes a missing value.
const NA: &str = "NA";

/// The line and the beginning of the first cell of some kind.
type First = Option<(u64, String)>;

/// What applies to all columns of a file.
#[derive(Debug)]
pub(super) struct Dialect {
    pub(super) delimiter: char,
    /// The decimal separator, if an option or the numbers show it.
    pub(super) decimal: Option<Decimal>,
    /// The values of `--missing`.
    pub(super) missing: Vec<String>,
    pub(super) is_header_quoted: bool,
    /// Whether quotes distinguish text from numbers.
    pub(super) quotes_mean_text: bool,
    /// Whether the file has the row names of R, which quotes only text and never separates thousands.
    pub(super) is_from_r: bool,
}

/// A column.
#[derive(Debug)]
pub(super) struct Field {
    pub(super) column: usize,
    pub(super) name: String,
    pub(super) is_id: bool,
    pub(super) is_declared_text: bool,
    pub(super) decimal: Decimal,
    pub(super) seen: Seen,
}

/// The kinds of cells in a column.
#[derive(Debug, Default)]
pub(super) struct Seen {
    has_numbers: bool,
    boolean: First,
    text: First,
    /// A number only with the other decimal separator.
    ambiguous: First,
    /// A number like `1.250`.
    maybe_grouped: First,
    /// A number or boolean in quotes that CSV does not require.
    quoted: First,
    /// `NA` without quotes.
    na: First,
    has_unquoted_value: bool,
    has_unquoted_word: bool,
    /// Whether a number is valid with only this decimal separator, for each [`Decimal`].
    proves: [bool; 2],
}

impl Field {
    /// Notes the kind of the row's cell. All other methods apply to the rows that were inspected.
    pub(super) fn inspect(&mut self, row: &Row, dialect: &Dialect) {
        let (cell, is_quoted, seen) = (row.cell(self.column), row.is_quoted(self.column), &mut self.seen);
        let note = |first: &mut First| _ = first.get_or_insert_with(|| (row.line, shown(cell)));
        if cell == NA && !is_quoted {
            return note(&mut seen.na);
        }
        if cell.is_empty() || dialect.is_missing(cell) {
            return;
        }
        match classify(cell, self.decimal) {
            Kind::Number(number) if is_in_range(&number) => seen.has_numbers = true,
            Kind::Boolean(_) => note(&mut seen.boolean),
            Kind::Ambiguous => note(&mut seen.ambiguous),
            Kind::Number(_) | Kind::Text => {
                seen.has_unquoted_word |= !is_quoted && cell.starts_with(char::is_alphabetic);
                return note(&mut seen.text);
            }
        }
        match (cell.bytes().rfind(|byte| b".,".contains(byte)), is_grouped_or_decimal(cell)) {
            (Some(b'.'), true) => note(&mut seen.maybe_grouped),
            (Some(b'.'), false) => seen.proves[Decimal::Point as usize] = true,
            (Some(_), false) if cell.matches(',').count() == 1 => seen.proves[Decimal::Comma as usize] = true,
            _ => {}
        }
        seen.has_unquoted_value |= !is_quoted;
        if is_quoted && !cell.contains(dialect.delimiter) {
            note(&mut seen.quoted);
        }
    }

    /// Adds the row's cell to the object, unless it is missing.
    pub(super) fn add(&self, row: &Row, dialect: &Dialect, object: &mut ObjectText) {
        let Some(cell) = self.value(row, dialect) else { return };
        match self.is_typed(dialect).then(|| classify(cell, self.decimal)) {
            Some(Kind::Number(number)) => object.add_json(&self.name, &number),
            Some(Kind::Boolean(boolean)) => object.add_json(&self.name, boolean),
            _ => object.add_string(&self.name, cell),
        }
    }

    /// Returns the row's cell, unless it is empty or stands for a missing value.
    pub(super) fn value<'a>(&self, row: &'a Row, dialect: &Dialect) -> Option<&'a str> {
        let cell = row.cell(self.column);
        let is_na = cell == NA && !row.is_quoted(self.column) && self.is_na_missing(dialect);
        (!cell.is_empty() && !is_na && !dialect.is_missing(cell)).then_some(cell)
    }

    /// Among words without quotes, `NA` may be Namibia or North America.
    fn is_na_missing(&self, dialect: &Dialect) -> bool {
        self.is_typed(dialect)
            || dialect.is_from_r
            || (dialect.is_header_quoted && !self.seen.has_unquoted_word)
    }

    /// Returns whether `NA` is left out, if the column has any and no option decides.
    fn drops_na(&self, dialect: &Dialect) -> Option<bool> {
        (self.seen.na.is_some() && !dialect.is_missing(NA)).then(|| self.is_na_missing(dialect))
    }

    pub(super) fn is_numeric(&self) -> bool {
        self.seen.has_numbers || self.seen.ambiguous.is_some()
    }

    pub(super) fn has_unquoted_value(&self) -> bool {
        self.seen.has_unquoted_value || self.seen.na.is_some()
    }

    /// Returns whether the column is stored as numbers although they are in quotes.
    fn ignores_quotes(&self, dialect: &Dialect) -> bool {
        self.is_typed(dialect) && self.is_numeric() && self.seen.quoted.is_some()
    }

    /// Returns whether the column shows that the file uses this decimal separator.
    pub(super) fn proves(&self, decimal: Decimal, dialect: &Dialect) -> bool {
        let has_separator = match decimal {
            Decimal::Point => self.seen.maybe_grouped.is_some(),
            Decimal::Comma => self.seen.ambiguous.is_some(),
        };
        self.is_typed(dialect) && (self.seen.proves[decimal as usize] || (dialect.is_from_r && has_separator))
    }

    fn is_typed(&self, dialect: &Dialect) -> bool {
        let has_values = self.is_numeric() || self.seen.boolean.is_some();
        has_values && !self.is_declared_text && self.reason_for_text(dialect).is_none()
    }

    /// Returns the cell that makes this a column of text, and the end of the note about it.
    fn reason_for_text(&self, dialect: &Dialect) -> Option<(&(u64, String), &'static str)> {
        let Seen { text, boolean, quoted, na, .. } = &self.seen;
        let reasons = [
            (text, true, ""),
            (boolean, self.is_numeric(), ""),
            (na, self.is_id, ""),
            (quoted, dialect.quotes_mean_text, " in quotes"),
        ];
        reasons.into_iter().find_map(|(first, applies, end)| Some((first.as_ref().filter(|_| applies)?, end)))
    }

    /// Refuses a column of ambiguous numbers. Otherwise adds the notes about its type.
    pub(super) fn check(&self, dialect: &Dialect, notes: &mut Vec<String>) -> Result<(), Problem> {
        let name = shown(&self.name);
        let refuse = |(line, cell): &(u64, String), advice| {
            let cause = format!("{cell} in column {name} is ambiguous; {advice}, or pass --text {name}");
            Err(Problem::Line(*line, cause))
        };
        if self.is_declared_text || !self.is_numeric() {
            return Ok(());
        }
        if let Some(((line, cell), end)) = self.reason_for_text(dialect) {
            notes.push(format!("column {name} is stored as text, because line {line} has {cell}{end}"));
        } else if let Some(first) = &self.seen.ambiguous {
            return refuse(first, self.decimal.advice());
        } else if let (Some(first @ (line, cell)), None) = (&self.seen.maybe_grouped, dialect.decimal) {
            let advice =
                "pass --decimal-comma if the point separates thousands, --decimal-point if it does not";
            match dialect.delimiter {
                ',' => {}
                // Spreadsheets use semicolons where the comma is decimal.
                ';' => return refuse(first, advice),
                _ => notes.push(format!("{cell} in line {line} is read with a decimal point; {advice}")),
            }
        }
        Ok(())
    }
}

impl Dialect {
    /// Returns the notes that apply to several columns.
    pub(super) fn notes(&self, fields: &[Field]) -> Vec<String> {
        let note = |text: &str, applies: &dyn Fn(&Field) -> bool| {
            let names = listed(fields.iter().filter(|field| applies(field)).map(|field| &field.name));
            (!names.is_empty()).then(|| format!("{text}, in the columns {names}"))
        };
        let notes = [
            note("NA is left out as a missing value", &|it| it.drops_na(self) == Some(true)),
            note("without --missing NA, NA is stored as text", &|it| it.drops_na(self) == Some(false)),
            note("without --text, numbers in quotes are stored as numbers", &|it| it.ignores_quotes(self)),
        ];
        notes.into_iter().flatten().collect()
    }

    fn is_missing(&self, cell: &str) -> bool {
        self.missing.iter().any(|missing| missing == cell)
    }
}

/// Returns whether JSON parsers read a number as one. A longer run of digits is an identifier.
fn is_in_range(number: &str) -> bool {
    if number.contains(['.', 'e', 'E']) {
        return number.parse().is_ok_and(f64::is_finite);
    }
    number.parse::<i64>().is_ok()
}
