//! Finds the header and the delimiter of a CSV file, by the name of the id column.

use std::borrow::Cow;
use std::io::Read;

use super::record::{Problem, listed, shown};
use super::rows::{Row, Rows};
use super::text::{BYTE_ORDER_MARK, Text};

const DELIMITERS: [u8; 4] = *b",;\t|";
/// Number of rows in which the header is searched.
pub(super) const SEARCHED_ROWS: usize = 30;

/// The header of a table.
#[derive(Debug)]
pub(super) struct Header {
    pub(super) row: Row,
    pub(super) delimiter: u8,
    /// The rows above the header.
    pub(super) titles: Vec<Title>,
}

/// What is kept of a row that is not the header, because rows can be large.
#[derive(Debug, Clone)]
pub(super) struct Title {
    pub(super) line: u64,
    pub(super) is_comment: bool,
    pub(super) width: usize,
    pub(super) indent: usize,
    /// The number of cells that are not blank.
    pub(super) filled: usize,
    /// The beginnings of the first such cells; more than a message shows.
    pub(super) cells: Vec<String>,
}

impl Title {
    pub(super) fn of(row: &Row) -> Self {
        Title {
            line: row.line,
            is_comment: row.cell(0).starts_with('#'),
            width: row.width(),
            indent: row.indent(),
            filled: row.filled().count(),
            cells: row.filled().take(16).map(|(_, cell)| cell.chars().take(64).collect()).collect(),
        }
    }
}

/// Returns whether two names differ only in letter case and surrounding spaces.
pub(super) fn is_same_name(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|name| name.trim_start_matches(BYTE_ORDER_MARK).trim());
    // A cell can be very long, and a change of case cannot make up for such a difference.
    one.len().max(other.len()) <= 8 * one.len().min(other.len()) && one.to_lowercase() == other.to_lowercase()
}

/// Returns the columns of a header with their names. Those before the first name are `_row`, `_row2` and so on.
pub(super) fn names(row: &Row) -> impl Iterator<Item = (usize, Cow<'_, str>)> {
    let unnamed = (0..row.indent()).map(|column| match column {
        0 => (column, Cow::Borrowed("_row")),
        _ => (column, Cow::Owned(format!("_row{}", column + 1))),
    });
    unnamed.chain(row.filled().map(|(column, name)| (column, Cow::Borrowed(name))))
}

/// Returns the column of a header with this name, or else with a similar one.
pub(super) fn column_named(row: &Row, wanted: &str) -> Option<usize> {
    let exact = row.filled().find(|(_, name)| *name == wanted).map(|(column, _)| column);
    exact.or_else(|| names(row).find(|(_, name)| is_same_name(name, wanted)).map(|(column, _)| column))
}

impl Header {
    /// Finds the first row that has a cell named `id`, or the first name of the list `id`. Only `line` is searched
    /// if it is given. `advice` ends the message if there is no such row.
    pub(super) fn find(text: &Text, id: &str, line: Option<u64>, advice: &str) -> Result<Self, Problem> {
        let wanted = [id, id.split_once(',').map_or(id, |(first, _)| first)];
        let (mut best, mut widest, mut malformed) = (None::<Header>, None::<Title>, None);
        for delimiter in DELIMITERS {
            let (mut rows, mut titles) = (Rows::new(text.reader()?, delimiter), Vec::new());
            while titles.len() < SEARCHED_ROWS {
                let row = match rows.next_row() {
                    Ok(Some(row)) if Some(row.line) < line => continue,
                    Ok(Some(row)) if line.is_none_or(|line| row.line == line) => row,
                    Ok(_) => break,
                    Err(problem) => {
                        malformed.get_or_insert(problem);
                        break;
                    }
                };
                // A row with a single cell may be a title that happens to equal the name, so it ranks last.
                let rank = |row: &Row| (row.filled().nth(1).is_none(), row.line);
                if best.as_ref().is_some_and(|best| rank(&best.row) <= (false, row.line)) {
                    break;
                }
                if wanted.iter().any(|name| column_named(row, name).is_some())
                    && best.as_ref().is_none_or(|best| rank(row) < rank(&best.row))
                {
                    best = Some(Header { row: row.clone(), delimiter, titles: titles.clone() });
                    if row.filled().count() > 1 {
                        break;
                    }
                }
                let title = Title::of(row);
                if widest.as_ref().is_none_or(|widest| title.filled > widest.filled) {
                    widest = Some(title.clone());
                }
                titles.push(title);
            }
        }
        match (best, malformed, widest) {
            (Some(header), ..) => header.check_titles(id),
            (None, Some(problem), None | Some(Title { filled: ..=1, .. })) => Err(problem),
            (None, _, None) => Err(Header::absent(line)),
            (None, _, Some(Title { line, cells, .. })) => {
                Err(Problem::Line(line, format!("the columns are {}; {advice}", listed(cells))))
            }
        }
    }

    /// Returns the problem of a file without any row, or without a row in the line of `--header-line`.
    pub(super) fn absent(line: Option<u64>) -> Problem {
        match line {
            Some(line) => {
                Problem::Line(line, "--header-line names this line, but no row begins here".to_owned())
            }
            None => Problem::File("the file has no header".to_owned()),
        }
    }

    fn named(&self) -> usize {
        self.row.filled().count()
    }

    /// Refuses rows above the header that may be data.
    fn check_titles(self, id: &str) -> Result<Self, Problem> {
        let is_title = |row: &&Title| row.is_comment || row.filled <= (self.named() / 2).max(1);
        let Some(line) = self.titles.iter().find(|row| !is_title(row)).map(|row| row.line) else {
            return Ok(self);
        };
        let (header, id) = (self.row.line, shown(id));
        let cause = format!(
            "this row has too many cells for a title, but the first row with the column {id} is in line \
             {header}; move the header to the top, or skip the rows above it with --header-line {header}"
        );
        Err(Problem::Line(line, cause))
    }

    /// Describes the rows above the header, if there are any.
    pub(super) fn note(&self) -> Option<String> {
        let titles = self.titles.iter().filter_map(|title| title.cells.first());
        let line = self.row.line;
        (!self.titles.is_empty())
            .then(|| format!("skipped above the header in line {line}: {}", listed(titles)))
    }

    /// Visits the rows below the header, after checking that they fit it.
    pub(super) fn read_rows(
        &self,
        input: impl Read,
        mut visit: impl FnMut(&Row) -> Result<(), Problem>,
    ) -> Result<(), Problem> {
        let mut named = vec![false; self.row.width()];
        names(&self.row).for_each(|(column, _)| named[column] = true);
        let width = named.iter().rposition(|is_named| *is_named).map_or(0, |last| last + 1);
        let mut rows = Rows::new(input, self.delimiter);
        while let Some(row) = rows.next_row()? {
            if row.line <= self.row.line {
                continue;
            }
            let refuse = |cause| Err(Problem::Line(row.line, cause));
            let (cells, header_cells) = (row.width(), self.row.width());
            let unnamed = row.filled().find(|(column, _)| named.get(*column) != Some(&true));
            if cells < width || unnamed.is_some_and(|(column, _)| column >= header_cells) {
                let delimiter = char::from(self.delimiter);
                return refuse(format!(
                    "the header has {header_cells} cells, but this row has {cells}; a cell that contains \
                     {delimiter:?} or a line break must be in quotes"
                ));
            }
            if let Some((column, cell)) = unnamed {
                return refuse(format!(
                    "column {} has {}, but no name in the header",
                    column + 1,
                    shown(cell)
                ));
            }
            if self.is_repeated_by(row) {
                return refuse("the header is repeated; remove this line".to_owned());
            }
            visit(row)?;
        }
        Ok(())
    }

    fn is_repeated_by(&self, row: &Row) -> bool {
        self.row.filled().all(|(column, name)| {
            row.exact(column).trim_start_matches(BYTE_ORDER_MARK).trim().eq_ignore_ascii_case(name)
        })
    }
}
