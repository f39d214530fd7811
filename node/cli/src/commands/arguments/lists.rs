//! `odgm list|watch|history`.

use std::time::{Duration, SystemTime};

use clap::Args;
use odgm_shard_client::Moment;
use odgm_shard_protocol::model::Filter;
use odgm_shard_protocol::protocol::parameters;

use super::keys::PatternArgument;
use super::objects::Consistency;

/// `odgm list`.
#[derive(Debug, Args)]
#[command(group(clap::ArgGroup::new("bounds").multiple(true)))]
pub struct List {
    /// collection[/object[/entry]], wildcards allowed
    pub pattern: PatternArgument,
    /// List the keys that begin with this text.
    #[arg(long)]
    pub prefix: bool,
    /// List only the ids, or the entries of one object, from this name on.
    #[arg(long, value_name = "NAME", allow_hyphen_values = true)]
    pub start: Option<String>,
    /// List only the ids, or the entries of one object, before this name.
    #[arg(long, value_name = "NAME", allow_hyphen_values = true)]
    pub stop: Option<String>,
    /// List in descending order.
    #[arg(long, conflicts_with = "index")]
    pub reverse: bool,
    /// Maximum number of results.
    #[arg(long)]
    pub limit: Option<usize>,
    /// Also print the values.
    #[arg(long)]
    pub values: bool,
    /// Print ROS messages as they are stored, instead of their fields.
    #[arg(long)]
    pub raw: bool,
    /// Print only the number of matches.
    #[arg(long, conflicts_with_all = ["values", "limit"])]
    pub count: bool,
    /// List only keys whose JSON value or ROS message meets conditions such as '/battery < 20 and /status = idle' (= != < <= > >=). Repeatable.
    #[arg(long = "where", value_name = "CONDITION", value_parser = Filter::from_text)]
    pub conditions: Vec<Filter>,
    /// Print only the sum of the numbers at this JSON pointer, such as /load.
    #[arg(long, value_name = "POINTER", conflicts_with_all = ["values", "limit"])]
    pub sum: Option<String>,
    /// Print only the smallest number at this JSON pointer.
    #[arg(long, value_name = "POINTER", conflicts_with_all = ["values", "limit"])]
    pub min: Option<String>,
    /// Print only the largest number at this JSON pointer.
    #[arg(long, value_name = "POINTER", conflicts_with_all = ["values", "limit"])]
    pub max: Option<String>,
    /// List only the objects found by this index, in index order.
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
    /// Read the state of this long ago (10m), or of a time (2026-12-01T08:00:00Z).
    #[arg(long, value_name = "TIME", conflicts_with = "index")]
    pub at: Option<Moment>,
    /// Consistency level; a local read may miss the latest writes. Defaults to the strongest available.
    #[arg(long, value_enum)]
    pub cons: Option<Consistency>,
}

impl List {
    /// Returns whether only totals are printed.
    pub fn is_total(&self) -> bool {
        self.count || self.sum.is_some() || self.min.is_some() || self.max.is_some()
    }
}

/// `odgm watch`.
#[derive(Debug, Args)]
pub struct WatchArguments {
    /// collection[/object[/entry]], wildcards allowed
    pub pattern: PatternArgument,
    /// Watch the keys that begin with this text.
    #[arg(long)]
    pub prefix: bool,
    /// Replay from this revision first.
    #[arg(long, value_name = "REV")]
    pub from: Option<u64>,
    /// Print the current values first, and then every change.
    #[arg(long, conflicts_with = "from")]
    pub initial: bool,
    /// Also print the commit time of each change, in UTC.
    #[arg(long)]
    pub time: bool,
    /// Also print the value that each change replaced.
    #[arg(long)]
    pub previous: bool,
    /// Exit after this many changes.
    #[arg(long)]
    pub count: Option<u64>,
    /// Print ROS messages as they are stored, instead of their fields.
    #[arg(long)]
    pub raw: bool,
}

/// `odgm history`.
#[derive(Debug, Args)]
pub struct History {
    /// collection/object[/entry], wildcards allowed
    pub key: PatternArgument,
    /// Also print the value that each change replaced.
    #[arg(long, conflicts_with = "step")]
    pub previous: bool,
    /// Print only this many of the newest versions.
    #[arg(long)]
    pub limit: Option<usize>,
    /// Start this long ago (1d), or at a time in UTC (2026-12-01T08:00:00Z).
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub since: Option<SystemTime>,
    /// End before this time, which is given like --since.
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub until: Option<SystemTime>,
    /// Print only the last sample of a series in each interval of this length.
    #[arg(long, value_name = "DURATION", value_parser = step)]
    pub step: Option<Duration>,
    /// Print the count, minimum, maximum and mean of the number at this JSON pointer instead; '' is the whole value.
    #[arg(long, value_name = "POINTER", requires = "step")]
    pub of: Option<String>,
    /// Print ROS messages as they are stored, instead of their fields.
    #[arg(long)]
    pub raw: bool,
}

fn step(text: &str) -> Result<Duration, &'static str> {
    parameters::duration(text).ok_or("expected a duration above 0 such as 30s or 5m")
}

pub(super) fn time(text: &str) -> Result<SystemTime, &'static str> {
    match text.parse() {
        Ok(Moment::Time(time)) => Ok(time),
        Ok(Moment::Age(age)) => {
            Ok(SystemTime::UNIX_EPOCH
                + SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(age))
        }
        Err(_) => Err("expected a duration such as 1d, or a time such as 2026-12-01T08:00:00Z"),
    }
}
