//! The meaning of a CSV cell, and the apostrophes of exported CSV.
//!
//! In an exported file, a cell that begins with an apostrophe is text. Text gets one if it could be taken for a
//! formula or for another type, by an import or by a spreadsheet.
//! A spreadsheet with other regional settings also starts a cell after a semicolon,
//! a tab or a line break, regardless of quotes, so an apostrophe is added there too if a formula would follow.

use std::borrow::Cow;

use serde::de::IgnoredAny;

use super::spreadsheet;
use crate::commands::arguments::Import;

const MARK: char = '\'';
const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
const SEPARATORS: [char; 4] = [';', '\t', '\r', '\n'];
/// What separates thousands in numbers with a decimal comma.
const GROUP_MARKS: [char; 4] = ['.', ' ', '\u{a0}', '\u{202f}'];

/// The decimal separator of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decimal {
    Point,
    Comma,
}

/// What a cell looks like.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Kind<'a> {
    /// A number in JSON syntax, with the digits of the cell.
    Number(Cow<'a, str>),
    Boolean(&'static str),
    /// A number only with other separators than those of the file.
    Ambiguous,
    Text,
}

pub(super) fn classify(cell: &str, decimal: Decimal) -> Kind<'_> {
    if let Some(boolean) = ["true", "false"].into_iter().find(|word| cell.eq_ignore_ascii_case(word)) {
        return Kind::Boolean(boolean);
    }
    let is_numeric =
        |next: char| matches!(next, '0'..='9' | '-' | '+' | 'e' | 'E' | ',') || GROUP_MARKS.contains(&next);
    if !cell.chars().all(is_numeric) {
        return Kind::Text;
    }
    let with_comma = || ungrouped(cell, ',', &GROUP_MARKS);
    let with_point = || ungrouped(cell, '.', &[',']);
    match decimal {
        Decimal::Point if is_number(cell) => Kind::Number(cell.into()),
        Decimal::Point if cell.contains(',') && with_comma().or_else(with_point).is_some() => Kind::Ambiguous,
        Decimal::Point => Kind::Text,
        Decimal::Comma => match with_comma() {
            Some(number) => Kind::Number(number.into()),
            None if with_point().is_some() => Kind::Ambiguous,
            None => Kind::Text,
        },
    }
}

/// Returns whether the separator in a number may be decimal or separate thousands, as in `1.250` and `1,250`.
pub(super) fn is_grouped_or_decimal(number: &str) -> bool {
    number.trim_start_matches('-').split_once(['.', ',']).is_some_and(|(whole, rest)| {
        whole.len() <= 3 && whole != "0" && rest.len() == 3 && rest.bytes().all(|byte| byte.is_ascii_digit())
    })
}

impl Decimal {
    /// Returns the separator that an option names.
    pub(super) fn of(arguments: &Import) -> Option<Self> {
        match arguments.decimal_comma {
            true => Some(Decimal::Comma),
            false => arguments.decimal_point.then_some(Decimal::Point),
        }
    }

    /// Says how to resolve a cell of [`Kind::Ambiguous`] as a number.
    pub(super) fn advice(self) -> &'static str {
        match self {
            Decimal::Point => {
                "pass --decimal-comma if the comma is decimal, remove it if it separates thousands"
            }
            Decimal::Comma => "write it with a decimal comma",
        }
    }
}

fn is_number(text: &str) -> bool {
    text.starts_with(|first: char| first == '-' || first.is_ascii_digit())
        && text.ends_with(|last: char| last.is_ascii_digit())
        && serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// Converts a number with these separators to JSON syntax.
fn ungrouped(cell: &str, point: char, marks: &[char]) -> Option<String> {
    let (whole, fraction) = cell.split_once(point).map_or((cell, None), |(whole, rest)| (whole, Some(rest)));
    let mut groups = whole.split(marks);
    let mut number = groups.next()?.to_owned();
    let leading = number.trim_start_matches('-').len();
    for group in groups {
        if !(1..=3).contains(&leading) || group.len() != 3 {
            return None;
        }
        number.push_str(group);
    }
    number.extend(fraction.into_iter().flat_map(|fraction| [".", fraction]));
    is_number(&number).then_some(number)
}

/// Returns whether a cell of an exported file is `null`, an array or an object.
pub(super) fn is_other_json(cell: &str) -> bool {
    let is_enclosed = cell.starts_with(['{', '[']) && cell.ends_with(['}', ']']);
    cell == "null" || (is_enclosed && serde_json::from_str::<IgnoredAny>(cell).is_ok())
}

/// Returns the cell of a text, in a column that has only text.
pub(crate) fn of_text(text: &str) -> Cow<'_, str> {
    let needs_mark = text.is_empty() || text.starts_with(char::is_whitespace) || is_unsafe(text);
    if needs_mark || spreadsheet::may_convert(text) { marked(text) } else { guarded(text) }
}

/// Returns the cell of a JSON string.
pub(crate) fn of_string(text: &str) -> Cow<'_, str> {
    let is_plain = classify(text, Decimal::Point) == Kind::Text && !is_other_json(text);
    if is_plain { of_text(text) } else { marked(text) }
}

/// Returns the cell of a text, with a leading apostrophe.
pub(crate) fn marked(text: &str) -> Cow<'static, str> {
    format!("{MARK}{}", guarded(text)).into()
}

/// Adds the apostrophes after separators. This is the cell of any JSON value but a string.
pub(crate) fn guarded(text: &str) -> Cow<'_, str> {
    if !has_separator(text) {
        return text.into();
    }
    let mut cell = String::with_capacity(text.len() + 8);
    for part in text.split_inclusive(SEPARATORS) {
        if !cell.is_empty() && is_unsafe(part) {
            cell.push(MARK);
        }
        cell.push_str(part);
    }
    cell.into()
}

pub(super) fn is_marked(cell: &str) -> bool {
    cell.starts_with(MARK)
}

/// Removes the apostrophes that an export has added.
pub(super) fn unguarded(cell: &str) -> Cow<'_, str> {
    if !has_separator(cell) {
        return cell.strip_prefix(MARK).unwrap_or(cell).into();
    }
    cell.split_inclusive(SEPARATORS).map(|part| part.strip_prefix(MARK).unwrap_or(part)).collect()
}

fn is_unsafe(text: &str) -> bool {
    let is_ignored = |next: char| next.is_whitespace() || next.is_control() || next == '"';
    is_marked(text) || text.trim_start_matches(is_ignored).starts_with(FORMULA_STARTS)
}

fn has_separator(text: &str) -> bool {
    // Without an early exit, the loop is vectorized.
    text.bytes().fold(false, |found, byte| found | matches!(byte, b';' | b'\t' | b'\r' | b'\n'))
}
