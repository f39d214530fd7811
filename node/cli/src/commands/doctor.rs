//! `odgm doctor`: checks and repairs the data of a stopped node.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use odgm_node_daemon::membership::identity::Identity;
use odgm_node_daemon::stopped;
use odgm_shard_server::replication::raft;
use odgm_shard_server::runtime::{CoreRuntime, Runtime, unix_ms};
use odgm_storage::Error;
use odgm_storage::composite::{DataBackend, LogLayer};
use odgm_storage::data::ApplicationDataStorage;
use odgm_storage::doctor::{Doctor, Finding, Part, Remedy, ReplicaMigration, Report, Severity};
use odgm_storage::snapshot::SnapshotMeta;
use serde_json::json;
use uuid::Uuid;

use super::arguments::{self, LayerMove};
use crate::output::{self, Failure, Format};

/// Finds a file or directory that this user may not read. It is not damaged, so nothing may repair it.
fn forbidden(path: &Path) -> Option<PathBuf> {
    // Only root may read the directory that ext4 keeps at the top of a volume.
    let is_data = |entry: &std::fs::DirEntry| entry.file_name() != "lost+found";
    let kind = path.metadata().ok()?.file_type();
    let found = if kind.is_dir() {
        path.read_dir()
            .map(|entries| entries.flatten().filter(is_data).find_map(|entry| forbidden(&entry.path())))
    } else if kind.is_file() {
        std::fs::File::open(path).map(|_| None)
    } else {
        Ok(None)
    };
    found.unwrap_or_else(|error| (error.kind() == ErrorKind::PermissionDenied).then(|| path.to_owned()))
}

/// Checks, repairs or migrates a layer. Returns the exit code: 0 if nothing is damaged, otherwise 1.
pub(super) fn run(arguments: &arguments::Doctor, format: Format) -> Result<u8, Failure> {
    let format = if arguments.json { Format::Json } else { format };
    if let Some(path) = forbidden(&arguments.data) {
        return Err(Failure::Refused(format!(
            "no permission to read {}: run this command as the owner of the data, or correct the owner with chown",
            path.display()
        )));
    }
    let scratch = match &arguments.scratch {
        Some(dir) => tempfile::tempdir_in(dir),
        None => tempfile::tempdir(),
    };
    let scratch = scratch
        .map_err(|error| Failure::Refused(format!("failed to create the scratch directory: {error}")))?;
    let doctor = Doctor::open(&arguments.data, scratch.path()).map_err(|error| match error {
        Error::Locked { .. } => Failure::Refused(format!(
            "a node is running on {}: stop it first ({error})",
            arguments.data.display()
        )),
        other => refused(&other),
    })?;
    if let Some(wanted) = &arguments.migrate {
        return migrate(&doctor, *wanted, format);
    }
    let (done, lost, mut report) = if arguments.repair {
        drop(doctor);
        let repaired = stopped::repair(&arguments.data, scratch.path());
        let repaired = repaired.map_err(|error| Failure::Refused(format!("{error:#}")))?;
        (repaired.done, repaired.lost, repaired.report)
    } else {
        (Vec::new(), Vec::new(), stopped::check(doctor, &arguments.data).map_err(|error| refused(&error))?)
    };
    report.findings.splice(0..0, check_identity(&arguments.data));
    match format {
        Format::Json => {
            let shown = json!({
                "healthy": report.is_healthy(),
                "done": done,
            "lost": lost,
                "layers": report.layers,
                "checked": report.checked,
                "findings": report.findings,
            });
            output::read_or_not(output::line(shown.to_string()).map_err(Failure::from))?;
        }
        Format::Text => output::read_or_not(print_report(&done, &lost, &report))?,
    }
    Ok(if report.is_healthy() { output::DONE } else { output::REFUSED })
}

fn refused(error: &Error) -> Failure {
    Failure::Refused(error.to_string())
}

/// Migrates a layer and prints what must be configured before the next start.
fn migrate(doctor: &Doctor, wanted: LayerMove, format: Format) -> Result<u8, Failure> {
    let (shown, summary) = match wanted {
        LayerMove::Log(to) => {
            let moved = doctor.migrate_log(to, &LogLayer::default()).map_err(|error| refused(&error))?;
            let summary = (moved.from != moved.to).then(|| {
                let (groups, entries) = (moved.groups, moved.entries);
                format!("moved {groups} groups with {entries} entries; set storage.log.backend before the node starts")
            });
            (json!(moved), summary)
        }
        LayerMove::Snapshot(to) => {
            let moved = doctor.migrate_snapshots(to, &describe).map_err(|error| refused(&error))?;
            let summary = (moved.from != moved.to).then(|| {
                format!(
                    "{} replicas take new snapshots when they need them; set storage.snapshot.backend before the \
                     node starts",
                    moved.replicas
                )
            });
            (json!(moved), summary)
        }
        LayerMove::Data(to) => {
            let now = unix_ms(CoreRuntime::wall_clock());
            let moved = doctor.migrate_data(to, &describe, now).map_err(|error| refused(&error))?;
            let summary = (moved.from != moved.to).then(|| describe_data_migration(&moved));
            (json!(moved), summary)
        }
    };
    let summary = summary.unwrap_or_else(|| "the layer already uses this backend".to_owned());
    output::line(format.select(summary, &shown))?;
    Ok(output::DONE)
}

fn describe_data_migration(moved: &ReplicaMigration) -> String {
    let replicas = moved.replicas;
    match moved.to.data {
        DataBackend::Fjall => format!(
            "{replicas} replicas write their data to disk at the next start; set storage.data.backend before the node \
             starts"
        ),
        DataBackend::Memory => format!(
            "{replicas} replicas read their data into memory at the next start (the largest needs {} bytes); set \
             storage.data.backend, and storage.data.max_bytes well above that, before the node starts",
            moved.largest_bytes
        ),
    }
}

fn describe(data: Arc<dyn ApplicationDataStorage>) -> odgm_storage::Result<Option<SnapshotMeta>> {
    raft::describe(data, Uuid::new_v4()).map_err(|error| match error {
        odgm_shard_server::Error::Storage(error) => error,
        other => Error::Engine(other.to_string()),
    })
}

/// Checks the identity of the node, which is not part of the storage.
fn check_identity(dir: &Path) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Err(error) = Identity::read(dir) {
        let (path, what) = (dir.join(odgm_node_daemon::membership::identity::FILE), format!("{error:#}"));
        findings.push(Finding::new(Severity::Damage, Part::Node, path, what, Remedy::ReplaceNode));
    }
    findings
}

fn print_report(done: &[String], lost: &[String], report: &Report) -> Result<(), Failure> {
    for done in done {
        output::line(format!("done: {done}"))?;
    }
    for lost in lost {
        output::line(format!("lost: {lost}"))?;
    }
    for finding in &report.findings {
        output::line(finding.to_string())?;
    }
    let checked = &report.checked;
    output::line(format!(
        "{}: read {} groups in the log, {} replicas with {} rows, {} checkpoints, {} snapshots",
        if report.is_healthy() { "healthy" } else { "not healthy" },
        checked.groups,
        checked.replicas,
        checked.rows,
        checked.checkpoints,
        checked.snapshots
    ))?;
    Ok(())
}
