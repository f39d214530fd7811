//! Finds the header and the delimiter of a CSV file by the shape of its first rows, if no column name is known.

use std::cmp::Reverse;

use super::cell::{Decimal, Kind, classify};
use super::header::{Header, SEARCHED_ROWS, Title};
use super::record::{Problem, listed};
use super::rows::Rows;
use super::text::Text;

/// If several delimiters fit, the one that is rarest within cells wins.
const DELIMITERS: [u8; 4] = *b"\t;|,";

/// The first rows of a file with some delimiter.
struct Sample {
    delimiter: u8,
    rows: Vec<Title>,
    /// The position of the header among the rows, if the table has several columns.
    header: Option<usize>,
}

/// Returns the header, which is in `line` if that is given.
pub(super) fn find(text: &Text, line: Option<u64>) -> Result<Header, Problem> {
    let samples = DELIMITERS.map(|delimiter| Sample::read(text, delimiter, line));
    let samples = samples.into_iter().collect::<Result<Vec<_>, _>>()?;
    let best = samples.into_iter().min_by_key(|sample| Reverse(sample.fit()));
    let Sample { delimiter, rows: mut titles, header } = best.expect("there are delimiters");
    let position = header.or_else(|| titles.iter().position(|row| !row.is_comment || line.is_some()));
    let start = position.map(|position| titles[position].line).or(line).unwrap_or(0);
    titles.truncate(position.unwrap_or(0));
    let mut rows = Rows::new(text.reader()?, delimiter);
    while let Some(row) = rows.next_row()? {
        match line {
            _ if row.line < start => {}
            Some(line) if row.line != line => break,
            Some(_) => return Ok(Header { row: row.clone(), delimiter, titles }),
            None => return check(Header { row: row.clone(), delimiter, titles }),
        }
    }
    Err(Header::absent(line))
}

impl Sample {
    fn read(text: &Text, delimiter: u8, line: Option<u64>) -> Result<Self, Problem> {
        let (mut input, mut rows) = (Rows::new(text.reader()?, delimiter), Vec::new());
        // A malformed row suggests another delimiter. If none is better, the row is refused when it is read again.
        while rows.len() < SEARCHED_ROWS
            && let Ok(Some(row)) = input.next_row()
        {
            rows.extend((Some(row.line) >= line).then(|| Title::of(row)));
        }
        let mut counts = Vec::from_iter(rows.iter().filter(|row| !row.is_comment).map(|row| row.filled));
        counts.sort_unstable();
        let usual = counts.get(counts.len() / 2).copied().unwrap_or(0);
        let is_header = |row: &Title| {
            // `#` alone is the name of a column.
            let is_comment = row.is_comment && row.cells[0] != "#";
            let is_wide = row.filled > (usual / 2).max(1) || row.indent + row.filled == row.width;
            line.is_some() || (!is_comment && is_wide && row.width > (usual / 2).max(1))
        };
        let header = rows.iter().position(is_header).filter(|position| rows[*position].width > 1);
        // A final row with a delimiter is more likely a value of a single column than a header without rows.
        let header = header.filter(|position| *position == 0 || position + 1 < rows.len());
        Ok(Sample { delimiter, rows, header })
    }

    /// Returns the number of rows that are as wide as the header, and the number of well-formed rows.
    fn fit(&self) -> (usize, usize) {
        let table = &self.rows[self.header.unwrap_or(self.rows.len())..];
        (table.iter().filter(|row| row.width == table[0].width).count(), self.rows.len())
    }
}

/// Refuses a header that may be the first row of data.
fn check(header: Header) -> Result<Header, Problem> {
    let Header { row, titles, .. } = &header;
    let is_year = |name: &str| name.parse::<u16>().is_ok_and(|year| (1800..=2200).contains(&year));
    let values = row.filled().filter(|(_, name)| classify(name, Decimal::Point) != Kind::Text);
    let values = Vec::from_iter(values.map(|(_, name)| name));
    // Wide tables have a column per year, and pandas numbers the columns that have no name.
    let are_names = row.indent() > 0 || (values.len() != 1 && values.iter().all(|name| is_year(name)));
    let is_below_header = titles.last().is_some_and(|title| title.filled == row.width().max(2));
    if are_names && !is_below_header {
        return Ok(header);
    }
    let cells = listed(row.filled().map(|(_, name)| name));
    let cause =
        format!("{cells} may be data instead of a header; add a header, or name its line with --header-line");
    Err(Problem::Line(row.line, cause))
}
