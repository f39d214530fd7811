//! Recognizes totals and footnotes in a table. A clear case is refused, and a doubtful one gets a note. No row is
//! ever dropped.

use super::record::{Problem, shown};
use super::rows::Row;

/// The labels of a row of totals, in lower case.
const TOTALS: &str = "total,totals,grand total,subtotal,total result,sum,summe,gesamt,insgesamt,gesamtsumme,\
                      gesamtergebnis,zwischensumme,total général,total general,totale,totaal,totalt,summa,razem,\
                      celkem,yhteensä,toplam,итого,всего,合計,合计,总计,합계";
/// The labels of other summaries, which are also common in data.
const SUMMARIES: [&str; 6] = ["all", "overall", "average", "mean", "ergebnis", "durchschnitt"];
/// Longer cells are not compared with the labels.
const MAX_LABEL_BYTES: usize = 60;

/// What the rows so far suggest. Each finding is a line and its label.
#[derive(Debug, Default)]
pub(super) struct Footer {
    /// The first column with a name, if the table has several.
    label_column: Option<usize>,
    labels: Vec<&'static str>,
    rows: u64,
    /// A row of totals that only footnotes follow.
    totals: Option<(u64, String)>,
    /// The last row with a label that resembles one of totals.
    summary: Option<(u64, String)>,
    /// The sum of each column.
    sums: Vec<f64>,
    /// A row with the sums of those above, which only footnotes follow.
    summed: Option<(u64, String)>,
    /// The first sentence in the final rows that have a single cell.
    footnote: Option<(u64, String)>,
    /// The line after the first blank row within the table.
    first_gap: Option<u64>,
}

impl Footer {
    pub(super) fn new(header: &Row) -> Self {
        let first = header.filled().next().map(|(column, _)| column);
        let label_column = first.filter(|first| *first > 0 || header.filled().count() > 1);
        Footer {
            label_column,
            sums: vec![0.0; header.width()],
            labels: TOTALS.split(',').collect(),
            ..Footer::default()
        }
    }

    pub(super) fn add(&mut self, row: &Row) {
        let (Some(label_column), Some((column, first))) = (self.label_column, row.filled().next()) else {
            return;
        };
        if row.is_after_gap && self.rows > 0 {
            self.first_gap.get_or_insert(row.line);
        }
        if row.filled().nth(1).is_some() {
            (self.totals, self.footnote) = (None, None);
            // A small table like 1, 2, 3 adds up by chance, so its last row must also be labelled with a word.
            let is_word = first.len() > 1 && !first.contains(char::is_numeric);
            let is_summed =
                self.add_numbers(row, label_column) && (self.rows > 2 || (self.rows == 2 && is_word));
            self.summed = is_summed.then(|| (row.line, shown(first)));
        } else if first.contains([' ', ':', '*', '#']) && first.contains(char::is_alphabetic) {
            self.footnote.get_or_insert_with(|| (row.line, shown(first)));
        }
        // The label may follow a row number.
        let is_number = column < label_column && first.parse::<u64>().is_ok();
        let written = if is_number { row.cell(label_column) } else { first };
        if written.len() <= MAX_LABEL_BYTES {
            let label = written.trim_end_matches([':', '*', ' ']).to_lowercase();
            let is_total = self.labels.contains(&label.as_str());
            if is_total && self.rows >= 2 {
                self.totals = Some((row.line, shown(written)));
            }
            if SUMMARIES.contains(&label.as_str())
                || label.split([' ', ':']).any(|word| self.labels.contains(&word))
            {
                self.summary = Some((row.line, shown(written)));
            }
        }
        self.rows += 1;
    }

    /// Adds the numbers from column `start` on to the sums. Returns whether they equal the sums so far.
    fn add_numbers(&mut self, row: &Row, start: usize) -> bool {
        let (mut has_sum, mut are_equal) = (false, true);
        for (column, sum) in self.sums.iter_mut().enumerate().skip(start) {
            let Ok(number) = row.cell(column).parse::<f64>() else { continue };
            has_sum |= number != 0.0;
            are_equal &= (number - *sum).abs() <= sum.abs() * 1e-9;
            *sum += number;
        }
        has_sum && are_equal
    }

    /// Refuses a table that ends with totals, and describes other rows that may be totals.
    pub(super) fn check_totals(&self) -> Result<Option<String>, Problem> {
        if let Some((line, label)) = &self.totals {
            let cause = format!(
                "the last row looks like totals ({label}); remove it and any footnotes, or move it up if it is \
                 an object"
            );
            return Err(Problem::Line(*line, cause));
        }
        let note =
            |(line, label): &_| format!("line {line} is imported, but may be a row of totals: {label}");
        Ok(self.summed.as_ref().or(self.summary.as_ref()).map(note))
    }

    /// Refuses a footnote that a blank row sets apart, and describes one that directly follows the table.
    pub(super) fn check_footnote(&self) -> Result<Option<String>, Problem> {
        let Some((line, text)) = &self.footnote else { return Ok(None) };
        if self.first_gap == Some(*line) {
            let cause = format!("{text} looks like a footnote; remove it, or move it up if it is an object");
            return Err(Problem::Line(*line, cause));
        }
        Ok(Some(format!("line {line} is imported, but may be a footnote: {text}")))
    }
}
