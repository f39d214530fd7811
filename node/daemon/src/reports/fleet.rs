//! The robots that report to this cluster, as `@admin/fleet` lists them.

use serde::{Deserialize, Serialize};

/// The number of digits of an id that are shown, and that suffice to select a robot.
pub(crate) const SHORT_ID: usize = 8;
/// The state of a sync that has reported recently.
pub(crate) const CONNECTED: &str = "connected";
/// The state of a sync that has stopped reporting.
pub(crate) const SILENT: &str = "silent";
/// The state of a sync that was connected to the previous leader, and has had no time to report to this one.
pub(crate) const UNKNOWN: &str = "unknown";

/// A node that syncs with this cluster, or is mirrored into it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Robot {
    /// A hash of the robot's secret, in 32 hex digits.
    pub id: String,
    /// The name of its node, which need not be unique.
    pub name: String,
    /// Its syncs and mirrors.
    pub syncs: Vec<SyncStatus>,
}

/// A sync or a mirror, as of its last report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SyncStatus {
    /// `sync` or `mirror`.
    pub kind: String,
    /// The collection in this cluster.
    pub collection: String,
    /// The prefix of the ids: empty for the whole collection, and `None` if it is hidden from the visitor.
    pub objects: Option<String>,
    /// `both`, `up` or `down`.
    pub direction: String,
    /// The version of the program that runs it.
    pub version: String,
    /// `connected`, `silent` or `unknown`.
    pub state: String,
    /// The time since the report.
    pub last_contact_ms: u64,
    /// An upper bound of the lag; `None` until the first copy is complete.
    pub lag_ms: Option<u64>,
    /// How far the robot's clock was ahead of this cluster's.
    pub clock_error_ms: i64,
    /// The number of changes that remained.
    pub changes_behind: u64,
    /// The number of conflicts that are listed on the robot.
    pub conflicts: u64,
    /// The number of keys that either side refuses.
    pub refused: u64,
    /// The first of them.
    pub refused_keys: Vec<String>,
    /// What it is waiting for.
    pub problem: Option<String>,
    /// The history to which `revisions` belong.
    pub history: String,
    /// For each partition, the revision up to which the robot has all changes, except those of `pending`.
    pub revisions: Vec<u64>,
    /// The keys whose values the robot may still lack.
    pub pending: Vec<String>,
    /// The number of keys that it keeps although it only follows this cluster, which lacks them.
    pub extra: u64,
}

impl Robot {
    /// Returns the start of the id.
    pub fn short_id(&self) -> &str {
        self.id.get(..SHORT_ID).unwrap_or(&self.id)
    }

    /// Removes the ids of objects in the collections that a visitor may not read. The figures stay.
    pub(crate) fn redact(&mut self, may_read: impl Fn(&str) -> bool) {
        for sync in self.syncs.iter_mut().filter(|sync| !may_read(&sync.collection)) {
            sync.objects = None;
            sync.problem = sync.problem.is_some().then(|| "the problem is hidden".to_owned());
            sync.refused_keys.clear();
            sync.pending.clear();
        }
    }
}

impl SyncStatus {
    /// Returns `collection[/prefix]`.
    pub fn subset(&self) -> String {
        match self.objects.as_deref() {
            None | Some("") => self.collection.clone(),
            Some(prefix) => format!("{}/{prefix}", self.collection),
        }
    }
}
