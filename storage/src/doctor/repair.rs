//! Repairs that need no guessing: truncating a torn tail, removing crash leftovers, and setting damaged files
//! aside.

use std::path::{Path, PathBuf};

use serde::Serialize;

use super::backends::Backends;
use super::replica::{self, Replica};
use super::{Doctor, Finding, Part, Remedy, Report, Severity, log};
use crate::Result;
use crate::aside::{self, remove};
use crate::composite::damage::DAMAGED;
use crate::composite::{Layers, LogLayer};
use crate::disk::{Disk, OpenMode, RealDisk};

use crate::log::{SYSTEM, wait_durable};
use crate::snapshot::checkpoints;

/// Result of a repair.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Repair {
    /// One sentence per action taken.
    pub done: Vec<String>,
    /// Result of the check after the repair.
    pub report: Report,
}

impl Doctor {
    /// Runs a check, repairs what can be repaired, and checks again. Files that hold data are never deleted
    /// but moved to `damaged/`. A replica with damaged data is marked, so that its node rebuilds it. The
    /// node finds a damaged log by itself. Can be run again if interrupted.
    ///
    /// Findings that require [`Remedy::ReplaceNode`] are left unchanged.
    ///
    /// # Errors
    /// Any check or disk error. Actions already completed are not undone.
    pub fn repair(&self, options: &LogLayer) -> Result<Repair> {
        let mut done = self.repair_layers()?;
        let report = self.check()?;
        let findings = &report.findings;
        for finding in findings.iter().filter(|finding| finding.remedy == Remedy::Remove) {
            remove(&finding.path)?;
            done.push(format!("removed {}", finding.path.display()));
        }
        for finding in findings.iter().filter(|finding| finding.remedy == Remedy::SetAside) {
            for path in whole(finding) {
                done.push(match finding.part {
                    Part::Checkpoint => aside::move_checkpoint_aside(&self.dir, &path)?,
                    _ => aside::move_aside(&self.dir, &path)?,
                });
            }
        }
        for replica in replica::list(&self.shards_dir())?.0 {
            let (Replica { group, replica, .. }, mark) = (&replica, replica.dir.join(DAMAGED));
            let is_damaged = findings.iter().any(|finding| {
                (finding.remedy, finding.group, finding.replica)
                    == (Remedy::Refill, Some(*group), Some(*replica))
                    && !has_lost_log(finding)
            });
            if is_damaged && !mark.exists() {
                RealDisk.open(&mark, OpenMode::Create)?.sync_all()?;
                done.push(format!(
                    "marked replica {replica} of group {} for a rebuild at the next start",
                    group.0
                ));
            }
        }
        self.cut_tail(&report, options, &mut done)?;
        let report = if done.is_empty() { report } else { self.check()? };
        Ok(Repair { done, report })
    }

    /// The first step of [`Doctor::repair`]: rewrites a damaged list of backends. Returns what it has done.
    ///
    /// # Errors
    /// Any disk error.
    pub fn repair_layers(&self) -> Result<Vec<String>> {
        let mut report = Report::default();
        let layers = Backends::find(&self.dir, &mut report)?.layers;
        let is_damaged = report.findings.iter().any(|finding| finding.remedy == Remedy::WriteLayers);
        let Some(layers) = layers.filter(|_| is_damaged) else { return Ok(Vec::new()) };
        layers.write(&RealDisk, &self.dir)?;
        Ok(vec![format!("rewrote {}", self.dir.join(Layers::FILE).display())])
    }

    /// Truncates the torn tail, if the log can be opened.
    fn cut_tail(&self, report: &Report, options: &LogLayer, done: &mut Vec<String>) -> Result<()> {
        let tail = report.findings.iter().find(|finding| finding.remedy == Remedy::CutTail);
        let Some((tail, layers)) = tail.zip(report.layers) else { return Ok(()) };
        // A clean close would hide from the node that the machine may have lost writes.
        let log = log::open(layers.log, &self.log_dir(), options)?;
        wait_durable(|durable| log.group(SYSTEM)?.sync(durable))?;
        done.push(format!(
            "truncated the log tail at offset {:?} of {}",
            tail.offset.unwrap_or(0),
            tail.path.display()
        ));
        Ok(())
    }
}

/// Returns the paths to set aside together: one damaged file invalidates its entire checkpoint.
fn whole(finding: &Finding) -> Vec<PathBuf> {
    if finding.part != Part::Checkpoint {
        return vec![finding.path.clone()];
    }
    let checkpoint = finding
        .path
        .ancestors()
        .find(|path| path.parent().and_then(Path::file_name).is_some_and(|name| name == "checkpoints"));
    let Some(found) = checkpoint else { return Vec::new() };
    // The path is either the checkpoint or its note.
    let checkpoint = if found.is_dir() { found.to_owned() } else { found.with_extension("") };
    let paths = [checkpoints::note_of(&checkpoint), checkpoint];
    paths.into_iter().filter(|path| path.exists()).collect()
}

fn has_lost_log(finding: &Finding) -> bool {
    finding.part == Part::Log || finding.severity == Severity::Lost
}
