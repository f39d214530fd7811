//! The rows of a CSV file. The `csv` crate accepts any input: an unclosed quote swallows the rest of the file.
//! Each row is therefore compared with the bytes that it was parsed from.

use std::io::{self, Read};

use super::record::{MAX_RECORD_BYTES, Problem};
use super::text::{BYTE_ORDER_MARK, Lines};

/// Reads the rows that are not blank.
pub(super) struct Rows<R> {
    reader: csv::Reader<Recorder<R>>,
    lines: Lines,
    row: Row,
}

/// One row.
#[derive(Debug, Default, Clone)]
pub(super) struct Row {
    /// The line on which the row begins.
    pub(super) line: u64,
    cells: csv::StringRecord,
    quoted: Vec<bool>,
}

impl Row {
    pub(super) fn width(&self) -> usize {
        self.cells.len()
    }

    /// Returns a cell as written, or an empty one beyond the end of the row.
    pub(super) fn exact(&self, column: usize) -> &str {
        self.cells.get(column).unwrap_or_default()
    }

    /// Returns a cell without surrounding spaces, unless these are within quotes.
    pub(super) fn cell(&self, column: usize) -> &str {
        if self.quoted.get(column) == Some(&true) { self.exact(column) } else { self.exact(column).trim() }
    }

    /// Returns the cells that are not blank with their columns, without surrounding spaces.
    pub(super) fn filled(&self) -> impl Iterator<Item = (usize, &str)> {
        self.cells.iter().map(str::trim).enumerate().filter(|(_, cell)| !cell.is_empty())
    }

    /// Notes which cells are quoted, and checks that `raw` follows RFC 4180.
    fn check_quotes(&mut self, mut raw: &[u8]) -> Result<(), String> {
        self.quoted.clear();
        for (column, cell) in self.cells.iter().enumerate() {
            let (is_quoted, column) = (raw.starts_with(b"\""), column + 1);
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
        let recorder = Recorder { input, raw: Vec::new(), consumed: 0 };
        let mut builder = csv::ReaderBuilder::new();
        builder.delimiter(delimiter).has_headers(false).flexible(true).buffer_capacity(64 << 10);
        Rows { reader: builder.from_reader(recorder), lines: Lines::default(), row: Row::default() }
    }

    pub(super) fn next_row(&mut self) -> Result<Option<&Row>, Problem> {
        loop {
            let start = self.reader.position().byte();
            let read = self.reader.read_record(&mut self.row.cells);
            let length = (self.reader.position().byte() - start) as usize;
            let mut raw = self.reader.get_mut().consume(length);
            if start == 0 {
                // The parser skips a second byte-order mark.
                raw = raw.strip_prefix(BYTE_ORDER_MARK.as_bytes()).unwrap_or(raw);
            }
            let (line_ends, raw) = raw.split_at(raw.iter().take_while(|byte| b"\r\n".contains(byte)).count());
            self.lines.advance(line_ends);
            let line = self.lines.current();
            self.lines.advance(raw);
            if !read.map_err(|error| Problem::Line(line, error.to_string()))? {
                return Ok(None);
            }
            self.row.line = line;
            self.row.check_quotes(raw).map_err(|cause| Problem::Line(line, cause))?;
            if self.row.filled().next().is_some() {
                return Ok(Some(&self.row));
            }
        }
    }
}

/// Keeps the bytes that the parser has read until their row is complete.
struct Recorder<R> {
    input: R,
    raw: Vec<u8>,
    consumed: usize,
}

impl<R> Recorder<R> {
    fn consume(&mut self, length: usize) -> &[u8] {
        self.consumed += length;
        &self.raw[self.consumed - length..self.consumed]
    }
}

impl<R: Read> Read for Recorder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.raw.drain(..std::mem::take(&mut self.consumed));
        if self.raw.len() > MAX_RECORD_BYTES {
            let limit = MAX_RECORD_BYTES >> 20;
            return Err(io::Error::other(format!("the row exceeds {limit} MiB, or a quote is not closed")));
        }
        let length = self.input.read(buffer)?;
        self.raw.extend_from_slice(&buffer[..length]);
        Ok(length)
    }
}
