//! `odgm import|export`.

use std::path::PathBuf;
use std::time::SystemTime;

use clap::{ArgGroup, Args, ValueEnum};
use odgm_shard_client::Moment;
use odgm_shard_protocol::object::CollectionName;

use super::keys::collection;
use super::lists::time;

/// The format of a file of records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RecordFormat {
    /// One JSON object per line. An import also reads an array of objects.
    #[value(alias = "json", alias = "ndjson")]
    Jsonl,
    /// A table with a header.
    Csv,
}

/// The format of an export.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ExportFormat {
    /// One JSON object per line.
    #[value(alias = "json", alias = "ndjson")]
    Jsonl,
    /// A table with a header.
    Csv,
    /// A recording of ROS messages or JSON, for Foxglove and rosbag2.
    Mcap,
}

/// The character set of a file that is not Unicode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Charset {
    /// ISO 8859-1, with the additional characters of Windows-1252.
    #[value(name = "latin-1", aliases = ["latin1", "iso-8859-1", "windows-1252", "cp1252"])]
    Latin1,
}

/// Whether an import adds its changes to the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ImportHistory {
    /// Unless the history could not retain all of them anyway.
    Auto,
    /// Always.
    Always,
    /// Never.
    Never,
}

/// `odgm import`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("ids").args(["id", "id_from_row"]))]
pub struct Import {
    /// The collection, which must exist.
    #[arg(value_parser = collection)]
    pub collection: CollectionName,
    /// The file, or - for stdin.
    #[arg(default_value = "-")]
    pub file: PathBuf,
    /// The column or field that holds the object id. The values of several, as in --id site,serial, are joined
    /// with ~. Omit it for the output of `odgm export`.
    #[arg(long, value_name = "COLUMN", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub id: Vec<String>,
    /// Use the number of each row as its id, starting at 1. Refused if such an object exists with another value.
    #[arg(long)]
    pub id_from_row: bool,
    /// Put this text before each id, to keep the rows of several files apart.
    #[arg(long, value_name = "TEXT", requires = "ids")]
    pub id_prefix: Option<String>,
    /// With --id-from-row: replace existing objects.
    #[arg(long, requires = "id_from_row", conflicts_with = "id")]
    pub overwrite: bool,
    /// Upload a recording: store each row as a sample of this key of a series. --id names its time, in UTC
    /// (2026-12-01T08:00:00.25Z) or in Unix seconds.
    #[arg(long, value_name = "KEY", requires = "id", conflicts_with_all = ["id_from_row", "id_prefix", "history"])]
    pub series: Option<String>,
    /// The format. By default it is detected.
    #[arg(long, value_enum)]
    pub format: Option<RecordFormat>,
    /// The character set, if the file is neither UTF-8 nor UTF-16.
    #[arg(long, value_enum, ignore_case = true)]
    pub charset: Option<Charset>,
    /// CSV: store this column as text, even if it holds numbers. Can be repeated.
    #[arg(long, value_name = "COLUMN", requires = "ids")]
    pub text: Vec<String>,
    /// CSV: leave out the cells with this text, such as NULL or n/a. Can be repeated.
    #[arg(long, value_name = "TEXT", requires = "ids")]
    pub missing: Vec<String>,
    /// CSV: the line of the header, starting at 1. By default it is detected.
    #[arg(long, value_name = "LINE", value_parser = clap::value_parser!(u64).range(1..))]
    pub header_line: Option<u64>,
    /// CSV: numbers are written like 1234.5.
    #[arg(long, conflicts_with = "decimal_comma")]
    pub decimal_point: bool,
    /// CSV: numbers are written like 1.234,5.
    #[arg(long)]
    pub decimal_comma: bool,
    /// Whether the changes are added to the collection's history. Without it the import is faster, but the earlier
    /// history is discarded, so watches and mirrors list the collection again.
    #[arg(long, value_enum, default_value_t = ImportHistory::Auto)]
    pub history: ImportHistory,
    /// Only check the file.
    #[arg(long)]
    pub dry_run: bool,
}

/// `odgm export`.
#[derive(Debug, Args)]
pub struct Export {
    /// The collection. Its objects are written to stdout, and the summary to stderr.
    #[arg(value_parser = collection)]
    pub collection: CollectionName,
    /// The format.
    #[arg(long, value_enum, default_value_t = ExportFormat::Jsonl)]
    pub format: ExportFormat,
    /// Read the state of this long ago (10m), or of a time (2026-12-01T08:00:00Z).
    #[arg(long, value_name = "TIME")]
    pub at: Option<Moment>,
    /// MCAP: start this long ago (1d), or at a time in UTC (2026-12-01T08:00:00Z).
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub since: Option<SystemTime>,
    /// MCAP: end before this time, which is given like --since.
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub until: Option<SystemTime>,
    /// MCAP: write JSON and other text as std_msgs/msg/String, because rosbag2 reads only ROS messages.
    #[arg(long)]
    pub json_as_string: bool,
    /// MCAP: take this ROS topic for transient_local, although this cluster has not seen its publisher. Repeatable.
    #[arg(long, value_name = "TOPIC")]
    pub latched: Vec<String>,
}
