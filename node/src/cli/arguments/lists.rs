//! `odgm list|watch`.

use clap::Args;

use super::keys::PatternArgument;
use super::objects::Consistency;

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
