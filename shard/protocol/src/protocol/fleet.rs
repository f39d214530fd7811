//! What a sync or a mirror reports to the site, as the JSON payload of a query on `ROOT/@fleet/{collection}[/{prefix}]`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The longest time between two reports of a robot that is connected.
pub const INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of keys in [`Report::pending`] and in [`Report::refused_keys`].
pub const MAX_KEYS: usize = 16;
/// Maximum number of characters in [`Report::problem`].
pub const MAX_PROBLEM_CHARS: usize = 400;

/// The state of one sync or mirror. Fields with default values are omitted, because robots pay for their traffic.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Report {
    /// Known only to the robot. The site derives the robot's id from it, and neither stores nor shows it.
    #[serde(skip_serializing_if = "is_default")]
    pub secret: String,
    /// The state of the robot's data directory, by which the site tells the clones of a disk image apart.
    #[serde(skip_serializing_if = "is_default")]
    pub lineage: String,
    /// After a `CONFLICT`: which of its `lineages` that directory had earlier, or an empty text for none.
    #[serde(skip_serializing_if = "is_default")]
    pub follows: Option<String>,
    /// The name of the robot's node.
    pub name: String,
    /// The version of the program that runs the sync or the mirror.
    pub version: String,
    /// `sync` or `mirror`.
    pub kind: String,
    /// `up` or `down`, or empty for both directions.
    #[serde(skip_serializing_if = "is_default")]
    pub direction: String,
    /// The robot's wall clock.
    pub unix_ms: u64,
    /// All changes that are older have been passed on. `None` until the first copy is complete.
    #[serde(skip_serializing_if = "is_default")]
    pub lag_ms: Option<u64>,
    /// The number of changes that remain.
    #[serde(skip_serializing_if = "is_default")]
    pub changes_behind: u64,
    /// What the robot is waiting for.
    #[serde(skip_serializing_if = "is_default")]
    pub problem: Option<String>,
    /// The number of conflicts that are listed on the robot.
    #[serde(skip_serializing_if = "is_default")]
    pub conflicts: u64,
    /// The number of keys that either side refuses.
    #[serde(skip_serializing_if = "is_default")]
    pub refused: u64,
    /// The first of them.
    #[serde(skip_serializing_if = "is_default")]
    pub refused_keys: Vec<String>,
    /// The [`origin`] of the site's collection, as the robot last saw it.
    #[serde(skip_serializing_if = "is_default")]
    pub origin: String,
    /// The [`history`] to which `revisions` belong.
    #[serde(skip_serializing_if = "is_default")]
    pub history: String,
    /// For each partition of the site, the revision up to which the robot has all changes, except those of `pending`.
    /// Empty if that is unknown.
    #[serde(skip_serializing_if = "is_default")]
    pub revisions: Vec<u64>,
    /// The keys whose values at the site the robot may still lack.
    #[serde(skip_serializing_if = "is_default")]
    pub pending: Vec<String>,
    /// The number of keys that a sync with the direction `down` keeps although the site lacks them.
    #[serde(skip_serializing_if = "is_default")]
    pub extra: u64,
}

/// Returns a short name for the origin of a collection, which a restore changes.
pub fn origin(origin: &str) -> String {
    history("", origin)[..8].to_owned()
}

/// Returns a short name for the revisions of a collection with this incarnation and origin.
pub fn history(incarnation: &str, origin: &str) -> String {
    format!("{:016x}", xxhash_rust::xxh3::xxh3_64(format!("{incarnation}{origin}").as_bytes()))
}

/// Begins the last two chunks of the key on which a robot reports under its login.
pub const AS_LOGIN: &str = "/@as/";

/// The fact of a refusal by which the site tells that the robot belongs to a login.
pub const HAS_LOGIN: &str = "has_login";

/// Returns the chunks that begin with [`AS_LOGIN`]. A node with access control lets only this user query them.
pub fn as_login(user: &str) -> String {
    format!("{AS_LOGIN}{:010x}", xxhash_rust::xxh3::xxh3_64(user.as_bytes()) >> 24)
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
