//! The results of a check.

use serde::Serialize;

use super::{Finding, Severity};
use crate::composite::Layers;

/// Counts of the items checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct Checked {
    /// Segments of the log that hold frames; 0 for the log on Fjall.
    pub segments: u64,
    /// Intact groups in the log.
    pub groups: u64,
    /// Replicas.
    pub replicas: u64,
    /// Data rows of all replicas.
    pub rows: u64,
    /// Checkpoints.
    pub checkpoints: u64,
    /// Snapshot files.
    pub snapshots: u64,
}

/// The result of a check. Its JSON form is the output of `odgm doctor --json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// The backends; `None` if they cannot be determined.
    pub layers: Option<Layers>,
    /// Counts of the items checked.
    pub checked: Checked,
    /// The findings, most severe first.
    pub findings: Vec<Finding>,
}

impl Report {
    /// Returns `true` if nothing is damaged and no replica is lost.
    pub fn is_healthy(&self) -> bool {
        self.findings.iter().all(|finding| finding.severity > Severity::Lost)
    }
}
