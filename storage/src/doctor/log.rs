//! Checks of the node log, for all backends.

use std::path::Path;
use std::sync::Arc;

use super::backends::{Backends, files};
use super::{Finding, Part, Remedy, Report, Severity};
use crate::composite::{LogBackend, LogLayer};
use crate::data::fjall::corrupt_pointers;
use crate::data::fjall::workarounds::{journal, mirror, version_files};
use crate::disk::RealDisk;
use crate::disk::dirs::remove_dir;
use crate::fjall_log;
use crate::log::append_log::{self, Examined};
use crate::log::{AppendLog, AppendOnlyLogStorage, FjallLog, GroupId};
use crate::{Error, Result};

/// Group of the system shard: a node can't run without it.
const SYSTEM: GroupId = GroupId(0);

/// Reads and verifies the entire log in `dir`.
pub(super) fn check(dir: &Path, scratch: &Path, backends: &Backends, report: &mut Report) -> Result<()> {
    let Some(layers) = backends.layers else { return Ok(()) };
    match layers.log {
        LogBackend::AppendLog => check_segments(dir, report),
        LogBackend::Fjall => check_fjall(dir, &scratch.join("log"), report)?,
        LogBackend::MemoryLog => {}
    }
    let others = [LogBackend::AppendLog, LogBackend::Fjall];
    for other in others.into_iter().filter(|other| backends.listed && *other != layers.log) {
        for path in files(other, dir)? {
            let what = "leftover of a log that was migrated to another backend";
            report.findings.push(Finding::new(Severity::Leftover, Part::Log, path, what, Remedy::Remove));
        }
    }
    Ok(())
}

fn check_segments(dir: &Path, report: &mut Report) {
    let Examined { segments, groups, damaged, blemishes, tail, .. } =
        match append_log::examine(&RealDisk, dir) {
            Ok(examined) => examined,
            // The log was never opened.
            Err(Error::NotFound { .. }) => return,
            Err(error) => {
                report.findings.push(Finding::damage(Part::Log, dir, &error, Remedy::ReplaceNode));
                return;
            }
        };
    report.checked.segments = segments;
    report.checked.groups = groups;
    note_damaged(dir, damaged, report);
    for error in blemishes {
        report.findings.push(Finding::blemish(Part::Log, dir, &error));
    }
    if let Some((path, offset)) = tail {
        let what = "torn log tail left by a crash";
        let tail = Finding::new(Severity::Leftover, Part::Log, path, what, Remedy::CutTail);
        report.findings.push(Finding { offset: Some(offset), ..tail });
    }
}

fn note_damaged(dir: &Path, damaged: Vec<(GroupId, Error)>, report: &mut Report) {
    for (group, error) in damaged {
        let remedy = if group == SYSTEM { Remedy::ReplaceNode } else { Remedy::Refill };
        report.findings.push(Finding::damage(Part::Log, dir, &error, remedy).of(group, None));
    }
}

/// Checks what fjall does not verify, then opens a copy, because fjall truncates its journal at the first
/// invalid record.
fn check_fjall(dir: &Path, copy: &Path, report: &mut Report) -> Result<()> {
    if files(LogBackend::Fjall, dir)?.is_empty() {
        return Ok(());
    }
    let damage = |error: &Error| Finding::damage(Part::Log, dir, error, Remedy::ReplaceNode);
    let database = dir.join(fjall_log::DATABASE);
    let spoiled = corrupt_pointers(&database)?;
    report.findings.extend(spoiled.iter().map(|error| Finding::blemish(Part::Log, dir, error)));
    let inspected = journal::inspect(&database).and_then(|_| match spoiled.is_empty() {
        true => version_files::check_versions(&database),
        // The copy is opened with repaired pointers.
        false => Ok(()),
    });
    if let Err(error) = inspected {
        report.findings.push(damage(&error));
        return Ok(());
    }
    match fjall_log::spoiled_marks(&RealDisk, dir) {
        Err(error) => report.findings.push(damage(&error)),
        Ok(spoiled) => {
            report.findings.extend(spoiled.iter().map(|error| Finding::blemish(Part::Log, dir, error)));
        }
    }
    remove_dir(copy)?;
    mirror::copy(dir, copy)?;
    match FjallLog::open(Arc::new(RealDisk), copy, LogLayer::default().fjall) {
        Err(error) => report.findings.push(damage(&mirror::with_source_paths(error, copy, dir))),
        Ok(log) => {
            let damaged = log.damaged();
            report.checked.groups = (log.groups().len() - damaged.len()) as u64;
            let translated = damaged
                .into_iter()
                .map(|(group, error)| (group, mirror::with_source_paths(error, copy, dir)));
            note_damaged(dir, translated.collect(), report);
        }
    }
    remove_dir(copy)
}

/// Opens a log for writing, keeping its existing segment size.
pub(super) fn open(
    backend: LogBackend,
    dir: &Path,
    options: &LogLayer,
) -> Result<Arc<dyn AppendOnlyLogStorage>> {
    match backend {
        LogBackend::AppendLog => {
            let mut options = options.options.clone();
            if let Ok(Examined { segment_bytes: Some(bytes), .. }) = append_log::examine(&RealDisk, dir) {
                options.segment_bytes = bytes;
            }
            Ok(AppendLog::open(Arc::new(RealDisk), dir, options)?)
        }
        LogBackend::Fjall => Ok(FjallLog::open(Arc::new(RealDisk), dir, options.fjall.clone())?),
        LogBackend::MemoryLog => {
            Err(Error::Refused { what: "log", reason: "memory_log stores nothing on disk".to_owned() })
        }
    }
}
