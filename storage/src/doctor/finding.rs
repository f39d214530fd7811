//! A finding of a check, and its remedy.

use std::fmt;
use std::path::{Path, PathBuf};

use serde::Serialize;

use crate::Error;
use crate::log::GroupId;

/// The severity of a finding, worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Stored data is corrupt.
    Damage,
    /// A replica that an earlier repair abandoned and that has not been replaced yet.
    Lost,
    /// A sign that the disk corrupts data, or something unrecognized. No live data is affected.
    Warning,
    /// Remains of a crash, which the next start removes.
    Leftover,
}

/// The part of the directory that a finding concerns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Part {
    /// The node itself: its identity and backends.
    Node,
    /// The log of all groups.
    Log,
    /// The data of a replica.
    Data,
    /// A checkpoint of a replica.
    Checkpoint,
    /// A snapshot of a replica.
    Snapshot,
}

/// The remedy for a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Remedy {
    /// No action.
    None,
    /// The next start removes it, and so does a repair.
    Remove,
    /// The data was never acknowledged. The next start truncates it, as does a repair.
    CutTail,
    /// A repair rebuilds the list of backends from the directory's contents.
    WriteLayers,
    /// A repair quarantines the file, and the next snapshot replaces it.
    SetAside,
    /// The running node rebuilds this replica from the others of its shard. `odgm doctor --repair` salvages the only
    /// one.
    Refill,
    /// The entire node must be rebuilt from the other nodes.
    ReplaceNode,
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Remedy::None => "no repair needed; check the disk",
            Remedy::Remove => "harmless: the next start or --repair removes it",
            Remedy::CutTail => "never acknowledged: the next start or --repair truncates it",
            Remedy::WriteLayers => "--repair rebuilds it from the contents of the directory",
            Remedy::SetAside => "--repair moves it to damaged/, and the next snapshot replaces it",
            Remedy::Refill => {
                "run --repair and start the node. The only replica of a shard is salvaged, and any other is rebuilt \
                 from a healthy one"
}
            Remedy::ReplaceNode => {
                "--repair salvages the only node of a cluster. Otherwise keep this directory: `odgm backup --data` \
                 reads it. If `odgm cluster status` shows that the other nodes serve every shard, start this node \
                 with an empty directory and run `odgm node replace`"
}
        })
    }
}

/// A problem found by a check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The severity.
    pub severity: Severity,
    /// The affected part of the directory.
    pub part: Part,
    /// The affected group, if any.
    pub group: Option<GroupId>,
    /// The affected replica, if any.
    pub replica: Option<u64>,
    /// The file or directory.
    pub path: PathBuf,
    /// Byte offset of the corruption in the file, if known.
    pub offset: Option<u64>,
    /// Description of the problem.
    pub what: String,
    /// The suggested remedy.
    pub remedy: Remedy,
}

impl Finding {
    /// Creates a finding without a group or an offset.
    pub fn new(
        severity: Severity,
        part: Part,
        path: PathBuf,
        what: impl Into<String>,
        remedy: Remedy,
    ) -> Self {
        Finding { severity, part, group: None, replica: None, path, offset: None, what: what.into(), remedy }
    }

    /// Creates a finding for corruption reported by a layer. Uses `path` if the error has none.
    pub(super) fn damage(part: Part, path: &Path, error: &Error, remedy: Remedy) -> Self {
        let (path, offset, what) = match error {
            Error::Corrupt { path, offset, what } => (path.clone(), Some(*offset), what.clone()),
            Error::Format { path, .. } | Error::Io { path, .. } => (path.clone(), None, error.to_string()),
            other => (path.to_owned(), None, other.to_string()),
        };
        Finding { offset, ..Finding::new(Severity::Damage, part, path, what, remedy) }
    }

    /// Creates a warning for a corrupt byte that is harmless because its correct value is known.
    pub(super) fn blemish(part: Part, path: &Path, error: &Error) -> Self {
        Finding { severity: Severity::Warning, ..Finding::damage(part, path, error, Remedy::None) }
    }

    pub(super) fn of(self, group: GroupId, replica: Option<u64>) -> Self {
        Finding { group: Some(group), replica, ..self }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let severity = match self.severity {
            Severity::Damage => "damage",
            Severity::Lost => "lost",
            Severity::Warning => "warning",
            Severity::Leftover => "leftover",
        };
        write!(f, "{severity}: {}", self.path.display())?;
        if let Some(offset) = self.offset {
            write!(f, " at offset {offset}")?;
        }
        write!(f, ": {}", self.what)?;
        match (self.group, self.replica) {
            (Some(group), Some(replica)) => write!(f, " (group {}, replica {replica})", group.0)?,
            (Some(group), None) => write!(f, " (group {})", group.0)?,
            _ => {}
        }
        write!(f, "\n  {}", self.remedy)
    }
}
