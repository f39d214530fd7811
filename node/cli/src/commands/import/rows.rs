//! The rows of a CSV file, each limited in bytes and cells. The parser accepts any input: an unclosed quote swallows
//! the rest of the file. Each row is therefore compared with the bytes that it was parsed from.

use std::io::{BufRead, BufReader, Read};

use csv_core::ReadRecordResult;

use super::record::{MAX_RECORD_BYTES, Problem};
use super::text::{BYTE_ORDER_MARK, Lines};

/// Maximum number of cells in a row, including empty ones. Spreadsheets have up to 16,384 columns.
const MAX_CELLS: usize = 100_000;
/// Number of bytes that are read at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// Reads the rows that are not blank.
pub(super) struct Rows<R> {
    input: BufReader<R>,
    parser: csv_core::Reader,
    /// What one call of the parser produces: the bytes of cells, and their ends.
    output: (Vec<u8>, Vec<usize>),
    /// The bytes that the row was parsed from, beginning with the line ends before it.
    raw: Vec<u8>,
    is_first: bool,
    lines: Lines,
    row: Row,
}

/// One row.
#[derive(Debug, Default, Clone)]
pub(super) struct Row {
    /// The line on which the row begins.
    pub(super) line: u64,
    /// Whether a blank row precedes this one.
    pub(super) is_after_gap: bool,
    /// All cells, without separators.
    text: String,
    ends: Vec<usize>,
    quoted: Vec<bool>,
}

impl Row {
    pub(super) fn width(&self) -> usize {
        self.ends.len()
    }

    /// Returns the number of blank cells at the beginning.
    pub(super) fn indent(&self) -> usize {
        self.filled().next().map_or(0, |(column, _)| column)
    }

    pub(super) fn is_quoted(&self, column: usize) -> bool {
        self.quoted.get(column) == Some(&true)
    }

    /// Returns a cell as written, or an empty one beyond the end of the row.
    pub(super) fn exact(&self, column: usize) -> &str {
        let Some(&end) = self.ends.get(column) else { return "" };
        &self.text[column.checked_sub(1).map_or(0, |before| self.ends[before])..end]
    }

    /// Returns a cell without surrounding spaces, unless these are within quotes.
    pub(super) fn cell(&self, column: usize) -> &str {
        if self.is_quoted(column) { self.exact(column) } else { self.exact(column).trim() }
    }

    /// Returns the cells that are not blank with their columns, without surrounding spaces.
    pub(super) fn filled(&self) -> impl Iterator<Item = (usize, &str)> {
        (0..self.width())
            .map(|column| (column, self.exact(column).trim()))
            .filter(|(_, cell)| !cell.is_empty())
    }

    /// Notes which cells are quoted, and checks that `raw` follows RFC 4180.
    fn check_quotes(&mut self, mut raw: &[u8]) -> Result<(), String> {
        self.quoted.clear();
        for column in 0..self.width() {
            let (cell, is_quoted, column) = (self.exact(column), raw.starts_with(b"\""), column + 1);
            if !is_quoted && cell.trim_start().starts_with('"') {
                return Err(format!("column {column} has a space before its opening quotation mark"));
            }
            let rest = if is_quoted { strip_quoted(raw, cell) } else { raw.get(cell.len()..) };
            let rest = rest.ok_or_else(|| {
                format!(
                    "the quotation mark that opens column {column} is not closed at the end of the cell; \
                     within quotes, write \" as \"\""
                )
            })?;
            raw = rest.get(1..).unwrap_or_default();
            self.quoted.push(is_quoted);
        }
        Ok(())
    }
}

/// Returns what follows the quoted form of `cell`, if `raw` begins with it.
fn strip_quoted<'a>(mut raw: &'a [u8], cell: &str) -> Option<&'a [u8]> {
    // The halves of a doubled quotation mark look like the end of one part and the beginning of the next.
    for part in cell.split('"') {
        raw = raw.strip_prefix(b"\"")?.strip_prefix(part.as_bytes())?.strip_prefix(b"\"")?;
    }
    Some(raw)
}

impl<R: Read> Rows<R> {
    pub(super) fn new(input: R, delimiter: u8) -> Self {
        Rows {
            input: BufReader::with_capacity(CHUNK_BYTES, input),
            parser: csv_core::ReaderBuilder::new().delimiter(delimiter).build(),
            output: (vec![0; CHUNK_BYTES], vec![0; 1024]),
            raw: Vec::new(),
            is_first: true,
            lines: Lines::default(),
            row: Row::default(),
        }
    }

    pub(super) fn next_row(&mut self) -> Result<Option<&Row>, Problem> {
        let next_line = self.lines.current();
        loop {
            let read = self.read_row();
            let mut raw = self.raw.as_slice();
            if std::mem::take(&mut self.is_first) {
                // The parser skips a second byte-order mark.
                raw = raw.strip_prefix(BYTE_ORDER_MARK.as_bytes()).unwrap_or(raw);
            }
            let (line_ends, raw) = raw.split_at(raw.iter().take_while(|byte| b"\r\n".contains(byte)).count());
            self.lines.advance(line_ends);
            let line = self.lines.current();
            if !read.map_err(|cause| Problem::Line(line, cause))? {
                return Ok(None);
            }
            self.lines.advance(raw);
            (self.row.line, self.row.is_after_gap) = (line, line > next_line);
            self.row.check_quotes(raw).map_err(|cause| Problem::Line(line, cause))?;
            if self.row.filled().next().is_some() {
                return Ok(Some(&self.row));
            }
        }
    }

    /// Parses the next row, and stops as soon as it exceeds a limit. Returns `false` at the end of the input.
    fn read_row(&mut self) -> Result<bool, String> {
        let Rows { input, parser, output: (cells, ends), raw, row, .. } = self;
        let mut text = std::mem::take(&mut row.text).into_bytes();
        text.clear();
        row.ends.clear();
        raw.clear();
        loop {
            let chunk = input.fill_buf().map_err(|error| error.to_string())?;
            let (result, read, written, ended) = parser.read_record(chunk, cells, ends);
            raw.extend_from_slice(&chunk[..read]);
            input.consume(read);
            text.extend_from_slice(&cells[..written]);
            row.ends.extend_from_slice(&ends[..ended]);
            if row.ends.len() > MAX_CELLS {
                return Err(format!("the row has more than {MAX_CELLS} cells"));
            }
            if raw.len() > MAX_RECORD_BYTES {
                return Err(format!(
                    "the row exceeds {} MiB, or a quote is not closed",
                    MAX_RECORD_BYTES >> 20
                ));
            }
            match result {
                ReadRecordResult::Record => break,
                ReadRecordResult::End => return Ok(false),
                ReadRecordResult::InputEmpty
                | ReadRecordResult::OutputFull
                | ReadRecordResult::OutputEndsFull => {}
            }
        }
        // The file was valid when it was opened, but may have changed since.
        let is_split_well = |text: &String| row.ends.iter().all(|end| text.is_char_boundary(*end));
        row.text = String::from_utf8(text).ok().filter(is_split_well).ok_or("invalid UTF-8")?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_may_have_as_many_cells_as_the_limit() {
        let width = |cells: usize| {
            let file = format!("\n{}ü\n", ",".repeat(cells - 1));
            let mut rows = Rows::new(file.as_bytes(), b',');
            rows.next_row()
                .map(|row| row.unwrap().filled().next().unwrap().0 + 1)
                .map_err(|it| it.to_string())
        };
        assert_eq!(width(MAX_CELLS), Ok(MAX_CELLS));
        assert_eq!(width(MAX_CELLS + 1), Err("line 2: the row has more than 100000 cells".to_owned()));
    }

    #[test]
    fn an_endless_row_is_refused_with_its_line() {
        for (start, byte, cause) in [("a\n", b',', "has more than"), ("a\n\"", b',', "exceeds 100 MiB")] {
            let mut rows = Rows::new(start.as_bytes().chain(std::io::repeat(byte)), b',');
            rows.next_row().unwrap();
            let problem = rows.next_row().unwrap_err().to_string();
            assert!(problem.starts_with(&format!("line 2: the row {cause}")), "{problem}");
        }
    }
}
