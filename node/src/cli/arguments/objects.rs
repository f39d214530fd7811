//! `odgm get|put|delete|increment|touch|list|watch|txn`.

use std::path::PathBuf;

use clap::Args;
use odgm_shard::object::CollectionName;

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
    /// Consistency level; a local read may miss the latest writes. Defaults to the strongest available.
    #[arg(long, value_enum)]
    pub cons: Option<Consistency>,
    /// Print only the bytes, without a trailing newline.
    #[arg(long)]
    pub raw: bool,
}

/// `odgm put`.
#[derive(Debug, Args)]
pub struct Put {
    /// collection/object[/entry]
    pub key: KeyArgument,
    /// The value; - reads stdin. Put -- before a value that is also an option, such as --ttl.
    #[arg(required_unless_present = "file", conflicts_with = "file", allow_hyphen_values = true)]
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
    /// Only if the object has this revision.
    #[arg(long, group = "condition")]
    pub if_revision: Option<u64>,
    /// Only if the key has no value.
    #[arg(long, group = "condition")]
    pub if_absent: bool,
    /// Only if the key has a value.
    #[arg(long, group = "condition")]
    pub if_present: bool,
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
    /// Delete everything that a pattern matches.
    #[arg(long)]
    pub yes: bool,
    /// Only if the object has this revision.
    #[arg(long)]
    pub if_revision: Option<u64>,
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
    /// Request id. A retry with the same id returns the original reply.
    #[arg(long)]
    pub rid: Option<String>,
}

/// `odgm touch`.
#[derive(Debug, Args)]
pub struct Touch {
    /// collection/object[/entry]
    pub key: KeyArgument,
    /// The new time to live, or none.
    #[arg(long)]
    pub ttl: String,
    /// Request id. A retry with the same id returns the original reply.
    #[arg(long)]
    pub rid: Option<String>,
}

/// `odgm list`.
#[derive(Debug, Args)]
#[command(group(clap::ArgGroup::new("bounds").multiple(true)))]
pub struct List {
    /// collection[/object[/entry]], wildcards allowed
    pub pattern: PatternArgument,
    /// Maximum number of results.
    #[arg(long)]
    pub limit: Option<usize>,
    /// Also print the values.
    #[arg(long)]
    pub values: bool,
    /// Print only the number of matches.
    #[arg(long, conflicts_with_all = ["values", "limit"])]
    pub count: bool,
    /// List only the objects found by this index, in index order within each partition.
    #[arg(long, requires = "bounds")]
    pub index: Option<String>,
    /// Match indexed values equal to this: a JSON scalar, or literal text.
    #[arg(long, groups = ["bounds"], requires = "index", conflicts_with_all = ["ge", "lt"], allow_hyphen_values = true)]
    pub eq: Option<String>,
    /// Match indexed values greater than or equal to this.
    #[arg(long, groups = ["bounds"], requires = "index", allow_hyphen_values = true)]
    pub ge: Option<String>,
    /// Match indexed values less than this.
    #[arg(long, groups = ["bounds"], requires = "index", allow_hyphen_values = true)]
    pub lt: Option<String>,
    /// Consistency level; a local read may miss the latest writes. Defaults to the strongest available.
    #[arg(long, value_enum)]
    pub cons: Option<Consistency>,
}

/// `odgm watch`.
#[derive(Debug, Args)]
pub struct WatchArguments {
    /// collection[/object[/entry]], wildcards allowed
    pub pattern: PatternArgument,
    /// Replay from this revision first.
    #[arg(long, value_name = "REV")]
    pub from: Option<u64>,
    /// Exit after this many changes.
    #[arg(long)]
    pub count: Option<u64>,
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
