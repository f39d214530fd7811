//! The software version that a node runs, and the formats that it can read.

use serde::{Deserialize, Serialize};

/// The format version that this program reads. It is incremented for each format that the previous release
/// cannot read.
///
/// | | introduced |
/// |---|---|
/// | 1 | version 0.1.0 |
/// | 2 | [quotas](super::limits::LimitsSpec) in the records of collections |
/// | 3 | combined rows in the data of partitions |
/// | 4 | quotas enforced by the state machine, and incremental deletes of large objects |
/// | 5 | locks, claims, merges and further conditions in the log; captures in the records of collections |
/// | 6 | marked locks, failed attempts, exact numbers in indexes, standbys, collections in memory, `partition_by`, series, data without a journal, and captured samples and mirrored writes in the log |
/// | 7 | the journals of `mst`, `eventual` and `none` replicas in the log of the node, several runs in a level of tables, the reports of robots, eras, clock steps in the log, samples without deadlines, replaced values in the history, and the types of ROS topics |
/// | 8 | marks of outdated captured values, applied descriptions, tokens of claims, samples that the node names, and a history that does not count the live chunks of files |
pub const FORMATS: u32 = OUTDATED_VALUES;

/// The first [`FORMATS`] with [`Upkeep::MarkOutdated`](crate::state::Upkeep::MarkOutdated).
pub const OUTDATED_VALUES: u32 = 8;

/// The first [`FORMATS`] with [`Upkeep::ShareChunks`](crate::state::Upkeep::ShareChunks).
pub const SHARED_CHUNKS: u32 = 8;

/// The first [`FORMATS`] with [`Upkeep::TrackClaims`](crate::state::Upkeep::TrackClaims).
pub const CLAIM_TOKENS: u32 = 8;

/// The first [`FORMATS`] with [`Upkeep::MarkDeletes`](crate::state::Upkeep::MarkDeletes).
pub const TOPIC_MARKS: u32 = 8;

/// The first [`FORMATS`] in which a capture keeps its earlier ROS types.
pub(crate) const EARLIER_ROS_TYPES: u32 = 8;

/// The first [`FORMATS`] in which a put on a series stores a sample.
pub const NAMED_SAMPLES: u32 = 8;

/// The first [`FORMATS`] whose records remember the [applied](super::apply) files.
pub const APPLIED_FILES: u32 = 8;

/// The first format in which a robot can ask all partitions at once for changes, and can report under its login.
pub const QUIET_ROBOTS: u32 = 8;

/// The first [`FORMATS`] in which `mst` and `eventual` replicas hand their partitions over.
pub const DIVERGENT_HAND_OVER: u32 = 8;

/// The first [`FORMATS`] with combined rows.
pub const COMBINED_ROWS: u32 = 3;

/// The first [`FORMATS`] with [`Upkeep::Limit`](crate::state::Upkeep::Limit).
pub const BOUNDED_COMMANDS: u32 = 4;

/// The first [`FORMATS`] with locks, claims, merges, `if_created`, conditions on any command, and captures.
pub const APPLICATION_COMMANDS: u32 = 5;

/// The first [`FORMATS`] with [`Upkeep::Upgrade`](crate::state::Upkeep::Upgrade).
pub const MARKED_LOCKS: u32 = 6;
/// The first [`FORMATS`] in which the log of a node is the journal of all its replicas.
pub const ONE_JOURNAL: u32 = 7;
/// The first [`FORMATS`] with [`Upkeep::ClockStep`](crate::state::Upkeep::ClockStep).
pub const RECORDED_STEPS: u32 = 7;
/// The first [`FORMATS`] with [`Upkeep::BeginEra`](crate::state::Upkeep::BeginEra).
pub const ERAS: u32 = 7;
/// The first [`FORMATS`] with [`Upkeep::KeepPast`](crate::state::Upkeep::KeepPast).
pub const REPLACED_VALUES: u32 = 7;
/// The first [`FORMATS`] in which a series applies its retention to every sample, and ignores their times to live.
pub const RETAINED_SERIES: u32 = 7;
/// The first [`FORMATS`] with the types of ROS topics in captures.
pub(crate) const ROS_TYPES: u32 = 7;

/// The program that a node runs, as reported by the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Program {
    /// The release version; empty if the node does not report it.
    pub version: String,
    /// The newest format that the node allows the cluster to use: its [`FORMATS`], unless it holds back an
    /// upgrade. 1 if the node does not report it.
    pub formats: u32,
    /// The [`FORMATS`] of a node whose upgrades are finalized manually. Earlier versions ignore this field, and so
    /// treat the node as one of their own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub manual: Option<u32>,
}

impl Default for Program {
    fn default() -> Self {
        Program { version: String::new(), formats: 1, manual: None }
    }
}

impl Program {
    /// Returns the description of the running program.
    pub fn this() -> Self {
        Program { version: env!("CARGO_PKG_VERSION").to_owned(), formats: FORMATS, manual: None }
    }

    /// Replaces [`Program::manual`].
    #[must_use]
    pub fn with_manual(self, manual: Option<u32>) -> Self {
        Program { manual, ..self }
    }

    /// Returns the newest format that the node can read.
    pub fn reads(&self) -> u32 {
        self.manual.unwrap_or(self.formats)
    }

    /// Returns whether the node becomes ready as a learner of the system shard, as it does from version 0.3.
    pub(super) fn runs_without_a_vote(&self) -> bool {
        self.version.split('.').map_while(|part| part.parse::<u32>().ok()).ge([0, 3])
    }

    /// Returns whether the node did not report its program.
    pub fn is_unknown(&self) -> bool {
        *self == Program::default()
    }
}
