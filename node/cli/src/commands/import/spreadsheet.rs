//! What spreadsheets do to the cells of a CSV file that they open and save.

use super::record::shown;
use super::rows::Row;

/// Excel saves longer integers in scientific notation.
const MAX_DIGITS: usize = 11;
/// Booleans in widespread languages.
const BOOLEANS: [&str; 9] = ["true", "false", "wahr", "falsch", "vrai", "faux", "verdadero", "vero", "falso"];
/// The letters within numbers and times.
const MARKERS: [&str; 7] = ["e", "t", "z", "a", "p", "am", "pm"];
/// The months and weekdays in English and German. Three letters of one make a date, as in `SEP1`.
const CALENDAR: &str = "january february march april may june july august september october november december \
                        monday tuesday wednesday thursday friday saturday sunday \
                        märz mrz mai juni juli oktober dezember \
                        montag dienstag mittwoch donnerstag freitag samstag sonntag";

/// Returns whether a spreadsheet may take a text for a number, a date, a time or a boolean, and save it differently.
pub(super) fn may_convert(text: &str) -> bool {
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.len() > MAX_DIGITS || (text.len() > 1 && text.starts_with('0'));
    }
    let is_among = |words: &[&str], text: &str| words.iter().any(|word| word.eq_ignore_ascii_case(text));
    let is_date = |word: &str| {
        let abbreviates = |name: &str| name.get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word));
        word.len() >= 3 && CALENDAR.split(' ').any(abbreviates)
    };
    let mut words = text.split(|next: char| !next.is_alphabetic()).enumerate();
    let is_numeric = !text.starts_with(['{', '['])
        && text.contains(char::is_numeric)
        && words
            .all(|(index, word)| word.is_empty() || is_date(word) || (index > 0 && is_among(&MARKERS, word)));
    is_numeric || is_among(&BOOLEANS, text.trim_end())
}

/// Describes an id in scientific notation, or another cell that looks like a long integer after rounding.
pub(super) fn rounding_note(row: &Row, id_columns: &[usize]) -> Option<String> {
    let is_rounded = |column: usize, cell: &str| {
        let (mantissa, exponent) = cell.split_once('+')?;
        mantissa.strip_suffix(['e', 'E'])?.replace(',', ".").parse::<f64>().ok()?;
        let is_long = (MAX_DIGITS..20).contains(&exponent.parse::<usize>().ok()?) && mantissa.ends_with('E');
        Some(is_long || id_columns.contains(&column))
    };
    let (_, cell) = row.filled().find(|(column, cell)| is_rounded(*column, cell) == Some(true))?;
    let (line, cell) = (row.line, shown(cell));
    Some(format!(
        "line {line} has {cell}; the program that saved the file may have changed or rounded an integer"
    ))
}
