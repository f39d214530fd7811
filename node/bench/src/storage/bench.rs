//! State shared by all parts of the storage benchmark.

use std::path::PathBuf;

use super::limits::Limits;
use super::scale::Scale;
use crate::report::{Report, Row};
use crate::run::Progress;

/// The context of a benchmark run.
pub(super) struct Bench {
    pub(super) dir: PathBuf,
    pub(super) scale: &'static Scale,
    pub(super) limits: Limits,
    pub(super) report: Report,
    pub(super) progress: Progress,
}

impl Bench {
    pub(super) fn add(&mut self, row: Row) {
        self.report.push(row);
    }

    /// Returns the path of a part's directory, without creating it.
    pub(super) fn place(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }
}
