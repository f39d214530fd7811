//! `odgm get|put|delete|increment|touch|merge|txn`.

use std::path::PathBuf;

use clap::Args;
use odgm_shard_client::{Condition, Moment};
use odgm_shard_protocol::object::CollectionName;

use super::keys::{KeyArgument, PatternArgument, collection};

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Consistency {
    /// Sees every write that was acknowledged before it.
    Linearizable,
    /// Reads the state that the serving replica has applied.
    Local,
}

/// `odgm get`.
#[derive(Debug, Args)]
pub struct Get {
    /// collection/object[/entry]
    #[arg(required = true)]
    pub keys: Vec<KeyArgument>,
    /// List the keys that begin with this text, with their values.
    #[arg(long)]
    pub prefix: bool,
    /// Read the state of this long ago (10m), or of a time (2026-12-01T08:00:00Z).
    #[arg(long, value_name = "TIME")]
    pub at: Option<Moment>,
    /// Consistency level; a local read may miss the latest writes. Defaults to the strongest available.
    #[arg(long, value_enum)]
    pub cons: Option<Consistency>,
    /// Print only the stored bytes, without a trailing newline. A ROS message is not decoded.
    #[arg(long)]
    pub raw: bool,
}

/// The conditions that every change accepts; at most one may be given.
#[derive(Debug, Clone, Copy, Args)]
pub struct Conditions {
    /// Only if the object has this revision.
    #[arg(long, group = "condition")]
    pub if_revision: Option<u64>,
    /// Only if the object was created at this revision, such as the token of a lock.
    #[arg(long, group = "condition", value_name = "REVISION")]
    pub if_created: Option<u64>,
    /// Only if the key has a value.
    #[arg(long, group = "condition")]
    pub if_present: bool,
}

impl Conditions {
    /// Returns the condition that was given.
    pub fn condition(self) -> Condition {
        let given =
            self.if_revision.map(Condition::Revision).or_else(|| self.if_created.map(Condition::Created));
        given.unwrap_or(if self.if_present { Condition::Present } else { Condition::None })
    }
}

/// `odgm put`.
#[derive(Debug, Args)]
pub struct Put {
    /// collection/object[/entry]
    pub key: KeyArgument,
    /// The value, by default from stdin. Put -- before a value that resembles an option, such as --ttl.
    #[arg(conflicts_with = "file", allow_hyphen_values = true)]
    pub value: Option<String>,
    /// Read the value from this file.
    #[arg(long)]
    pub file: Option<PathBuf>,
    /// The value's zenoh encoding, such as application/json.
    #[arg(long, default_value = "")]
    pub encoding: String,
    /// Time to live, such as 30s.
    #[arg(long)]
    pub ttl: Option<String>,
    /// Only if the key has no value.
    #[arg(long, group = "condition")]
    pub if_absent: bool,
    /// The other conditions.
    #[command(flatten)]
    pub only: Conditions,
    /// Request id. A retry with the same id returns the original reply.
    #[arg(long)]
    pub rid: Option<String>,
}

/// `odgm delete`.
#[derive(Debug, Args)]
pub struct Delete {
    /// collection/object[/entry], or a pattern of objects with --yes
    #[arg(required = true)]
    pub keys: Vec<PatternArgument>,
    /// Delete the keys that begin with this text. Requires --yes.
    #[arg(long)]
    pub prefix: bool,
    /// Delete everything that a pattern matches.
    #[arg(long)]
    pub yes: bool,
    /// The conditions.
    #[command(flatten)]
    pub only: Conditions,
    /// Request id. A retry with the same id returns the original reply.
    #[arg(long)]
    pub rid: Option<String>,
}

/// `odgm increment`.
#[derive(Debug, Args)]
pub struct Increment {
    /// collection/object[/entry]
    pub key: KeyArgument,
    /// The amount to add.
    #[arg(long, default_value_t = 1, allow_negative_numbers = true)]
    pub by: i64,
    /// The conditions.
    #[command(flatten)]
    pub only: Conditions,
    /// Request id. A retry with the same id returns the original reply.
    #[arg(long)]
    pub rid: Option<String>,
}

/// `odgm touch`.
#[derive(Debug, Args)]
pub struct Touch {
    /// collection/object[/entry]
    pub key: KeyArgument,
    /// The new TTL, or none.
    #[arg(long)]
    pub ttl: String,
    /// The conditions.
    #[command(flatten)]
    pub only: Conditions,
    /// Request id. A retry with the same id returns the original reply.
    #[arg(long)]
    pub rid: Option<String>,
}

/// `odgm merge`.
#[derive(Debug, Args)]
pub struct Merge {
    /// collection/object[/entry]
    pub key: KeyArgument,
    /// The JSON merge patch; - reads stdin. A member that is null is removed.
    #[arg(required_unless_present = "file", conflicts_with = "file", allow_hyphen_values = true)]
    pub patch: Option<String>,
    /// Read the patch from this file.
    #[arg(long)]
    pub file: Option<PathBuf>,
    /// A new TTL, such as 30s. By default it is unchanged.
    #[arg(long)]
    pub ttl: Option<String>,
    /// The conditions.
    #[command(flatten)]
    pub only: Conditions,
    /// Request id. A retry with the same id returns the original reply.
    #[arg(long)]
    pub rid: Option<String>,
}

/// `odgm txn`.
#[derive(Debug, Args)]
pub struct Txn {
    /// The collection.
    #[arg(value_parser = collection)]
    pub collection: CollectionName,
    /// JSON: {"if": […], "then": […], "else": […]}; - reads stdin.
    #[arg(long)]
    pub file: PathBuf,
    /// Request id. A retry with the same id returns the original reply.
    #[arg(long)]
    pub rid: Option<String>,
}
