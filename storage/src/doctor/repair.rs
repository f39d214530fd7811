//! Repairs that need no guessing: truncating a torn tail, removing crash leftovers, and setting damaged files
//! aside.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde::Serialize;

use super::replica::{self, Replica};
use super::{Doctor, Finding, Part, Remedy, Report, Severity, log};
use crate::Result;
use crate::composite::aside::{self, remove};
use crate::composite::damage::DAMAGED;
use crate::composite::{Layers, LogBackend, LogLayer, lost};
use crate::disk::{Disk, OpenMode, RealDisk};
use crate::log::{AppendOnlyLogStorage, GroupId, wait_durable};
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
    /// but moved to `damaged/`. A replica with damaged data is marked, so that its node rebuilds it. One with a
    /// damaged log is abandoned: its group is removed from the log,
    /// and a marker prevents it from restarting under its old id. Can be run again if interrupted.
    ///
    /// Findings that require [`Remedy::ReplaceNode`] are left unchanged.
    ///
    /// # Errors
    /// Any check or disk error. Actions already completed are not undone.
    pub fn repair(&self, options: &LogLayer) -> Result<Repair> {
        let report = self.check()?;
        let mut done = Vec::new();
        let findings = &report.findings;
        if findings.iter().any(|finding| finding.remedy == Remedy::WriteLayers)
            && let Some(layers) = report.layers
        {
            layers.write(&RealDisk, &self.dir)?;
            done.push(format!("rewrote {}", self.dir.join(Layers::FILE).display()));
        }
        for finding in findings.iter().filter(|finding| finding.remedy == Remedy::Remove) {
            remove(&finding.path)?;
            done.push(format!("removed {}", finding.path.display()));
        }
        for finding in findings.iter().filter(|finding| finding.remedy == Remedy::SetAside) {
            for path in whole(finding) {
                done.push(self.set_aside(&path)?);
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
        self.repair_log(&report, options, &mut done)?;
        Ok(Repair { done, report: self.check()? })
    }

    /// Abandons damaged groups and truncates the torn tail, if the log can be opened.
    fn repair_log(&self, report: &Report, options: &LogLayer, done: &mut Vec<String>) -> Result<()> {
        let all = |remedy| report.findings.iter().filter(move |finding| finding.remedy == remedy);
        let given_up = self.given_up(report)?;
        let tail = all(Remedy::CutTail).next();
        // Damage without a known group affects all groups, so the log cannot be modified.
        let unreadable =
            all(Remedy::ReplaceNode).any(|finding| finding.part == Part::Log && finding.group.is_none());
        let Some(layers) = report.layers.filter(|_| !unreadable && (tail.is_some() || !given_up.is_empty()))
        else {
            return Ok(());
        };
        for (replica, why) in &given_up {
            // Write the marker first, so that the replica is rejected even if the repair is interrupted.
            lost::mark(&replica.dir, why)?;
        }
        if layers.log != LogBackend::MemoryLog {
            let (log, _) = log::open(layers.log, &self.log_dir(), options)?;
            let groups: BTreeSet<GroupId> = given_up.iter().map(|(replica, _)| replica.group).collect();
            for group in groups {
                remove_group(&*log, group)?;
            }
            log.close()?;
        }
        if let Some(tail) = tail {
            done.push(format!(
                "truncated the log tail at offset {:?} of {}",
                tail.offset.unwrap_or(0),
                tail.path.display()
            ));
        }
        for (replica, why) in &given_up {
            let (group, number) = (replica.group.0, replica.replica);
            done.push(format!(
                "abandoned replica {number} of group {group} and removed the group from the log: {why}"
            ));
            for name in replica::LAYERS {
                let path = replica.dir.join(name);
                if path.exists() {
                    done.push(self.set_aside(&path)?);
                }
            }
        }
        Ok(())
    }

    /// Returns the replicas to abandon, each with the reason: all replicas of a group
    /// that is damaged in the log. The log continues to reject a group that has no replica directory.
    fn given_up(&self, report: &Report) -> Result<Vec<(Replica, String)>> {
        let (mut replicas, _) = replica::list(&self.shards_dir())?;
        replicas.retain(|replica| {
            let has_files = replica::LAYERS.iter().any(|layer| replica.dir.join(layer).exists());
            // `odgm recover` needs what is left of the cluster's records.
            replica.group != GroupId(0) && (has_files || !lost::path(&replica.dir).exists())
        });
        let concerns = |replica: &Replica, finding: &Finding| {
            finding.remedy == Remedy::Refill
                && has_lost_log(finding)
                && finding.group == Some(replica.group)
                && finding.replica.is_none_or(|number| number == replica.replica)
        };
        let why = |replica: &Replica| {
            let finding = report.findings.iter().find(|finding| concerns(replica, finding))?;
            Some(format!("{} in {}", finding.what, finding.path.display()))
        };
        Ok(replicas.into_iter().filter_map(|replica| why(&replica).map(|why| (replica, why))).collect())
    }

    fn set_aside(&self, path: &Path) -> Result<String> {
        aside::move_aside(&self.dir, path)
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

fn remove_group(log: &dyn AppendOnlyLogStorage, group: GroupId) -> Result<()> {
    wait_durable(|durable| {
        log.remove_group(group, durable);
        Ok(())
    })
}

fn has_lost_log(finding: &Finding) -> bool {
    finding.part == Part::Log || finding.severity == Severity::Lost
}
