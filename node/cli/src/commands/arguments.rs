//! The command-line arguments, parsed by clap.

mod administration;
mod backup;
mod contexts;
mod dashes;
mod endpoints;
mod file;
mod fleet;
mod groups;
mod help;
mod keys;
mod kubernetes;
mod lists;
mod lock;
mod mirror;
mod objects;
mod prefixes;
mod put_back;
mod records;
mod recover;
mod ros;
#[cfg(test)]
mod tests;
mod undo;

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use odgm_bench::Bench;
use odgm_node_daemon::config::{Period, Permission, Setting};
use odgm_node_daemon::process::telemetry::LogFormat;
use odgm_shard_protocol::object::CollectionName;
use odgm_storage::composite::{DataBackend, LogBackend, SnapshotBackend};

use crate::output::Format;

pub(super) use administration::{Cluster, Collection, Node, Shard, Snapshot, Status};
pub(super) use backup::{Backup, Restore};
pub(super) use contexts::{Context, file as contexts_file};
pub(super) use file::{FileCommand, FileEnds};
pub(super) use fleet::Fleet;
use keys::collection;
pub(super) use keys::{KeyArgument, PatternArgument, ShardArgument};
pub(super) use kubernetes::{Kubernetes, Prepare};
pub(super) use lists::{History, List, WatchArguments};
pub(super) use lock::{Lock, LockedCommand};
pub(super) use mirror::{Mirror, SyncArguments};
pub(super) use objects::{Consistency, Delete, Get, Increment, Merge, Put, Touch, Txn};
pub(super) use put_back::PutBack;
pub(super) use records::*;
pub(super) use recover::Recover;
pub(super) use ros::RosTopics;
pub(super) use undo::Undo;

/// A replicated object store for zenoh networks: run a node, or connect to one.
#[derive(Debug, Parser)]
#[command(name = "odgm", version, propagate_version = true, after_help = EXIT_CODES)]
pub struct Cli {
    /// Connection and output options.
    #[command(flatten, next_help_heading = "Global options")]
    pub common: Common,
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

impl Cli {
    /// Returns the commands and options, with their help pages.
    pub fn definition() -> clap::Command {
        help::apply(Cli::command())
    }

    /// Parses a command line that starts with the program name. Values may begin with a dash.
    ///
    /// # Errors
    /// Returns clap's usage errors, and the help and version texts.
    pub fn read(line: impl IntoIterator<Item = OsString>) -> Result<Self, clap::Error> {
        let line: Vec<_> = line.into_iter().collect();
        // The whole definition takes longer to build than most commands take to run. Only help and errors need it.
        let (cli, line) = Cli::parse_with(Cli::named_in(&line), &line)
            .or_else(|_| Cli::parse_with(Cli::definition(), &line))?;
        if matches!(
            cli.command,
            Command::Start(_)
                | Command::Demo
                | Command::Config(_)
                | Command::Access(Access::Test(_))
                | Command::Doctor(_)
                | Command::Recover(_)
                | Command::Completions { .. }
                | Command::Man { .. }
                | Command::Version
                | Command::LockedCommand(_)
        ) {
            return Ok(cli);
        }
        let chosen = cli.common.context.as_deref().filter(|name| !name.is_empty());
        match contexts::apply(Cli::command, chosen, contexts::file()) {
            Ok(None) => Ok(cli),
            Ok(Some(mut command)) => {
                let matches = command.try_get_matches_from_mut(line)?;
                chosen.inspect(|name| contexts::warn_of_variables(name, &command, &matches));
                Cli::from_arg_matches(&matches)
            }
            Err(wrong) => Err(Cli::definition().error(ErrorKind::ValueValidation, wrong)),
        }
    }

    /// Returns a definition in which only the commands that occur in the line have their arguments.
    fn named_in(line: &[OsString]) -> clap::Command {
        let occurs = |name: &str| line.iter().any(|word| word == name);
        Cli::command().mut_subcommands(|command| {
            let is_named = occurs(command.get_name()) || command.get_all_aliases().any(occurs);
            if is_named { command } else { clap::Command::new(command.get_name().to_owned()) }
        })
    }

    /// Also returns the line as clap has received it.
    fn parse_with(
        definition: clap::Command,
        line: &[OsString],
    ) -> Result<(Self, Vec<OsString>), clap::Error> {
        let mut built = definition.clone();
        built.build();
        let line = dashes::protect(&built, line.to_vec())?;
        Ok((Cli::from_arg_matches(&groups::apply(definition).try_get_matches_from(&line)?)?, line))
    }
}

const EXIT_CODES: &str = "Exit codes: 0 success, 1 refused or not found, 2 usage error, 3 unreachable or timed out, 70 a running \
 node panicked, 74 the storage of a running node failed.";

/// Options common to all commands.
#[derive(Debug, Clone, Args)]
pub struct Common {
    /// Named context in ~/.config/odgm/contexts.yaml that supplies the endpoints and credentials.
    #[arg(long, global = true, env = "ODGM_CONTEXT", value_name = "NAME")]
    pub context: Option<String>,
    /// Comma-separated node endpoints, tried in order. The protocol defaults to tcp, and the port to 7447.
    #[arg(
        long,
        global = true,
        env = "ODGM_CONNECT",
        value_delimiter = ',',
        default_value = "tcp/127.0.0.1:7447",
        value_parser = endpoints::complete,
        value_name = "ENDPOINT"
    )]
    pub connect: Vec<String>,
    /// User name, for nodes with access control.
    #[arg(long, global = true, env = "ODGM_USER", value_name = "NAME")]
    pub user: Option<String>,
    /// File that contains the password.
    #[arg(long, global = true, env = "ODGM_PASSWORD_FILE", value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// CA certificate (PEM) that verifies the nodes, for tls/… endpoints.
    #[arg(long, global = true, env = "ODGM_CACERT", value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// Client certificate (PEM), for nodes that require one.
    #[arg(long, global = true, env = "ODGM_CERT", value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// Private key (PEM) of the client certificate.
    #[arg(id = "private_key", long = "key", global = true, env = "ODGM_KEY", value_name = "FILE")]
    pub private_key: Option<PathBuf>,
    /// Key prefix of the cluster.
    #[arg(long, global = true, default_value = "odgm")]
    pub root: String,
    /// Output format.
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Text)]
    pub output: Format,
    /// Timeout for connecting and for requests.
    #[arg(long, global = true, default_value = "10s", value_parser = period, value_name = "DURATION")]
    pub timeout: Duration,
}

impl Common {
    /// Returns the options for a second cluster.
    pub(super) fn of_context(context: Context, timeout: Duration) -> Self {
        let Context { connect, root, user, password_file, cacert, cert, key: private_key } = context;
        let root = root.unwrap_or_else(|| "odgm".to_owned());
        Common {
            context: None,
            connect,
            user,
            password_file,
            cacert,
            cert,
            private_key,
            root,
            output: Format::Json,
            timeout,
        }
    }
}

fn period(text: &str) -> Result<Duration, String> {
    text.parse().map(Period::duration).map_err(|forms: &str| format!("expected {forms}"))
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a node. Without a configuration: one node, data in ./odgm-data, collection "default".
    Start(Start),
    /// Run three temporary nodes with a simulated fleet, one of whose robots goes offline, until Ctrl-C.
    Demo,
    /// Print the value of a key.
    Get(Get),
    /// Set a value.
    #[command(visible_alias = "set")]
    Put(Put),
    /// Delete an object with its entries, or one entry.
    #[command(visible_aliases = ["del", "rm"])]
    Delete(Delete),
    /// Add to a decimal integer and print the new value. A missing key counts as 0.
    Increment(Increment),
    /// Set a new TTL.
    Touch(Touch),
    /// Change fields of a JSON value atomically, by a merge patch (RFC 7396).
    Merge(Merge),
    /// Run a command while holding a lock.
    Lock(Lock),
    /// Run a command that is killed when its parent exits.
    #[command(hide = true)]
    LockedCommand(LockedCommand),
    /// Return failed items to their work queue.
    PutBack(PutBack),
    /// List objects: a collection, an object (its value and entries), or a pattern such as 'users/a*'.
    #[command(visible_alias = "ls")]
    List(List),
    /// Print changes as they are committed.
    Watch(WatchArguments),
    /// Print the retained changes of a key or a pattern, or the samples of a series, oldest first.
    History(History),
    /// Return keys to an earlier state. Prints the changes, and makes them with --yes.
    Undo(Undo),
    /// Run a transaction over objects of one partition.
    Txn(Txn),
    /// Print the partitions of a collection and the nodes that serve them.
    Meta {
        /// The collection.
        #[arg(value_parser = collection)]
        collection: CollectionName,
    },
    /// Upload and download large files, such as maps and models.
    #[command(subcommand)]
    File(FileCommand),
    /// Load objects from CSV or JSON lines.
    Import(Import),
    /// Write the objects of a collection as JSON lines, CSV or MCAP.
    Export(Export),
    /// Write collections into one backup file, while clients continue.
    Backup(Backup),
    /// Create and fill collections from a backup.
    Restore(Restore),
    /// Keep a collection of another cluster equal to one of this cluster.
    Mirror(Mirror),
    /// Keep objects equal with another cluster in both directions, also across outages.
    Sync(SyncArguments),
    /// List the robots that sync with this cluster, wait until they have a value, or remove one.
    Fleet {
        /// Without a command, the robots are listed.
        #[command(subcommand)]
        command: Option<Fleet>,
    },
    /// Turn the data of one stopped node into a working cluster, after the other nodes were lost.
    Recover(Recover),
    /// Show the health of the cluster, its nodes and its shards, as `cluster status` does.
    Status(Status),
    /// Create, change, list and delete collections.
    #[command(subcommand)]
    Collection(Collection),
    /// Check the replicas, review losses, and finalize an upgrade.
    #[command(subcommand)]
    Cluster(Cluster),
    /// List, drain, remove and replace nodes, and find slow requests.
    #[command(subcommand)]
    Node(Node),
    /// Inspect, move or compact one partition.
    #[command(subcommand)]
    Shard(Shard),
    /// Export, import and verify the snapshot of one partition.
    #[command(subcommand)]
    Snapshot(Snapshot),
    /// Run benchmarks.
    #[command(subcommand)]
    Bench(Bench),
    /// Show or check the configuration of a node.
    #[command(subcommand)]
    Config(Config),
    /// Inspect access control rules and roles.
    #[command(subcommand)]
    Access(Access),
    /// Check the data of a stopped node for damage and suggest remedies. Read-only by default.
    Doctor(Doctor),
    /// Print the completion script for a shell.
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Print the manual page.
    Man {
        /// Write the pages of all commands to this directory instead.
        #[arg(long)]
        dir: Option<PathBuf>,
    },
    /// Print the version of this program.
    Version,
    /// The steps that the Helm chart runs in its pods.
    #[command(subcommand)]
    Kubernetes(Kubernetes),
}

/// `odgm doctor`.
#[derive(Debug, Args)]
pub struct Doctor {
    /// The node's data directory.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
    /// Repair what is possible: truncate a torn tail, remove crash leftovers, and move damaged data to
    /// DIR/damaged.
    #[arg(long, conflicts_with = "migrate")]
    pub repair: bool,
    /// Migrate a layer to another backend: log=append_log|fjall, snapshot=compressed_file|memory_snapshot or
    /// data=fjall|memory. A migration that would lose data is refused.
    #[arg(long, value_name = "LAYER=BACKEND")]
    pub migrate: Option<LayerMove>,
    /// Directory for temporary copies of journals. Defaults to the system's temporary directory.
    #[arg(long, value_name = "DIR")]
    pub scratch: Option<PathBuf>,
}

/// A storage layer and the backend to migrate it to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LayerMove {
    /// The log.
    Log(LogBackend),
    /// The snapshots of all replicas.
    Snapshot(SnapshotBackend),
    /// The data of all replicas.
    Data(DataBackend),
}

impl std::str::FromStr for LayerMove {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "log=append_log" => Ok(LayerMove::Log(LogBackend::AppendLog)),
            "log=fjall" => Ok(LayerMove::Log(LogBackend::Fjall)),
            "log=memory_log" => Ok(LayerMove::Log(LogBackend::MemoryLog)),
            "snapshot=compressed_file" => Ok(LayerMove::Snapshot(SnapshotBackend::CompressedFile)),
            "snapshot=memory_snapshot" => Ok(LayerMove::Snapshot(SnapshotBackend::MemorySnapshot)),
            "data=fjall" => Ok(LayerMove::Data(DataBackend::Fjall)),
            "data=memory" => Ok(LayerMove::Data(DataBackend::Memory)),
            _ => Err("expected one of: log=append_log, log=fjall, snapshot=compressed_file, \
                 snapshot=memory_snapshot, data=fjall, data=memory"
                .into()),
        }
    }
}

/// The sources of a configuration.
#[derive(Debug, Clone, Args)]
pub struct Layers {
    /// YAML configuration file.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Set one key, overriding all other sources.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = SettingParser)]
    pub settings: Vec<Setting>,
}

/// Parses a `--set`. clap's own error would repeat the argument, which may hold a password.
#[derive(Debug, Clone, Copy)]
struct SettingParser;

impl clap::builder::TypedValueParser for SettingParser {
    type Value = Setting;

    fn parse_ref(
        &self,
        command: &clap::Command,
        _: Option<&clap::Arg>,
        given: &OsStr,
    ) -> Result<Setting, clap::Error> {
        let refused =
            |problem: String| command.clone().error(ErrorKind::ValueValidation, format!("--set: {problem}"));
        let text = given.to_str().ok_or_else(|| refused("invalid UTF-8".to_owned()))?;
        text.parse().map_err(|error: odgm_node_daemon::config::SetError| refused(error.to_string()))
    }
}

/// `odgm access`.
#[derive(Debug, Subcommand)]
pub enum Access {
    /// Check whether a user may perform an operation, and by which rule. Reads the configuration without
    /// contacting a node.
    Test(Box<AccessTest>),
    /// Log in, and show your roles and their grants.
    Whoami,
}

/// `odgm access test`.
#[derive(Debug, Args)]
pub struct AccessTest {
    /// The configuration.
    #[command(flatten)]
    pub layers: Layers,
    /// A user, the common name of a certificate, or an endpoint with fixed roles.
    #[arg(value_name = "USER")]
    pub who: String,
    /// collection[/object[/entry]], wildcards allowed. A write to a whole collection means a transaction.
    #[arg(value_name = "KEY")]
    #[arg(value_parser = PatternArgument::stored)]
    pub what: PatternArgument,
    /// The operation: read is get and list, events is watch, admin manages collections and nodes.
    #[arg(value_enum, value_name = "OP")]
    pub op: Permission,
}

/// `odgm start`.
#[derive(Debug, Args)]
pub struct Start {
    /// The configuration.
    #[command(flatten)]
    pub layers: Layers,
    /// Log format.
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    pub log_format: LogFormat,
    /// Run a standalone node for tests, on free ports and with data that is deleted when it stops. Prints its
    /// endpoint once it is ready.
    #[arg(long)]
    pub temporary: bool,
    /// Stop when standard input is closed, so that the node ends with the program that started it.
    #[arg(long)]
    pub until_eof: bool,
}

/// `odgm config`.
#[derive(Debug, Subcommand)]
pub enum Config {
    /// Print the effective configuration as YAML.
    Show(Layers),
    /// Validate a configuration, including the password, certificate and secret files that it references.
    Check(Layers),
}
