//! The arguments of `odgm bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use odgm_shard_protocol::quantity::Period;
use odgm_transport::endpoint;

/// `odgm bench`.
#[derive(Debug, Subcommand)]
pub enum Bench {
    /// Measure puts and linearizable gets, compared with the disk's fdatasync and a bare zenoh query.
    Kv(BenchKv),
    /// Compare this executable with another in alternating runs: rates, latencies and node cost per request.
    Compare(BenchCompare),
    /// Measure events: delivery across a leader change, catch-up, and the overhead of the history.
    Events(BenchEvents),
    /// Measure merges, the hand-over of a lock and a work queue, compared with puts.
    Coordination(BenchCoordination),
    /// Measure the storage layers, compared with the disk's fdatasync and sequential writes and reads.
    Storage(BenchStorage),
    /// Measure only the snapshot layer: writes and reads with every codec.
    Snapshot(BenchStorage),
    /// Run the server side of the bare echo.
    #[command(hide = true)]
    EchoServer {
        /// The endpoint to listen on.
        #[arg(long)]
        listen: String,
        /// The endpoints of the other servers.
        #[arg(long, value_delimiter = ',')]
        peers: Vec<String>,
        /// The key prefix to serve.
        #[arg(long)]
        serves: String,
    },
}

impl Bench {
    /// Whether `--json` was given.
    pub fn json(&self) -> bool {
        match self {
            Bench::Kv(BenchKv { json, .. })
            | Bench::Compare(BenchCompare { json, .. })
            | Bench::Events(BenchEvents { json, .. })
            | Bench::Coordination(BenchCoordination { json, .. })
            | Bench::Storage(BenchStorage { json, .. })
            | Bench::Snapshot(BenchStorage { json, .. }) => *json,
            Bench::EchoServer { .. } => false,
        }
    }
}

fn period(text: &str) -> Result<Duration, String> {
    text.parse().map(Period::duration).map_err(|forms: &str| format!("expected {forms}"))
}

/// `odgm bench kv`.
#[derive(Debug, Clone, Args)]
pub struct BenchKv {
    /// Client counts to measure, one row each.
    #[arg(long, value_delimiter = ',', default_value = "1,64,256")]
    pub clients: Vec<usize>,
    /// Size of a value in bytes.
    #[arg(long, default_value_t = 256)]
    pub size: usize,
    /// Duration of each measurement.
    #[arg(long, default_value = "3s", value_parser = period)]
    pub duration: Duration,
    /// Number of times that the sequence of measurements is repeated.
    #[arg(long, default_value_t = 3)]
    pub rounds: usize,
    /// Number of objects that are written and read.
    #[arg(long, default_value_t = 10_000)]
    pub objects: usize,
    /// Number of zenoh sessions that the clients share.
    #[arg(long, default_value_t = 8)]
    pub sessions: usize,
    /// Number of partitions of the created collection, each a separate Raft group. One matches etcd. Use more
    /// only with more cores, since fewer commands then share a log entry.
    #[arg(long, default_value_t = 1)]
    pub partitions: u32,
    /// Open-loop rates, as percentages of the closed-loop rate. 0 skips the open loop.
    #[arg(long, value_delimiter = ',', default_value = "50")]
    pub open: Vec<u32>,
    /// Measure these nodes instead of starting three.
    #[arg(long, value_delimiter = ',', value_parser = endpoint::complete)]
    pub nodes: Vec<String>,
    /// The collection to use with --nodes.
    #[arg(long, default_value = "default")]
    pub collection: String,
    /// Directory for the temporary data of the started nodes.
    #[arg(long, default_value = ".")]
    pub dir: PathBuf,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

/// `odgm bench compare`.
#[derive(Debug, Clone, Args)]
pub struct BenchCompare {
    /// The executable to compare with: another version of `odgm`.
    pub program: PathBuf,
    /// Client counts to measure, one group of rows each.
    #[arg(long, value_delimiter = ',', default_value = "1,64")]
    pub clients: Vec<usize>,
    /// Size of a value in bytes.
    #[arg(long, default_value_t = 256)]
    pub size: usize,
    /// Duration of each turn.
    #[arg(long, default_value = "3s", value_parser = period)]
    pub duration: Duration,
    /// Number of turns per executable.
    #[arg(long, default_value_t = 5)]
    pub rounds: usize,
    /// Number of objects that are written and read.
    #[arg(long, default_value_t = 10_000)]
    pub objects: usize,
    /// Number of zenoh sessions that the clients share, spread over the nodes.
    #[arg(long, default_value_t = 3)]
    pub sessions: usize,
    /// Number of partitions of the collection.
    #[arg(long, default_value_t = 1)]
    pub partitions: u32,
    /// Directory for the temporary data of the nodes.
    #[arg(long, default_value = ".")]
    pub dir: PathBuf,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

/// `odgm bench coordination`.
#[derive(Debug, Clone, Args)]
pub struct BenchCoordination {
    /// Number of clients that merge or put.
    #[arg(long, default_value_t = 64)]
    pub clients: usize,
    /// Number of clients that contend for the lock, at least 2.
    #[arg(long, default_value_t = 4)]
    pub contenders: usize,
    /// Number of clients that fill the queue and then drain it.
    #[arg(long, default_value_t = 8)]
    pub workers: usize,
    /// Approximate size of a value in bytes.
    #[arg(long, default_value_t = 256)]
    pub size: usize,
    /// Number of objects that are merged and put.
    #[arg(long, default_value_t = 10_000)]
    pub objects: usize,
    /// Duration of each measurement.
    #[arg(long, default_value = "3s", value_parser = period)]
    pub duration: Duration,
    /// Number of times that each measurement alternates with its puts.
    #[arg(long, default_value_t = 4)]
    pub rounds: usize,
    /// Directory for the temporary data of the nodes.
    #[arg(long, default_value = ".")]
    pub dir: PathBuf,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

/// A part of `odgm bench events`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum EventsPart {
    /// Puts into a collection with history, compared with puts into one without.
    History,
    /// A lagging watcher catches up.
    Behind,
    /// Every subscriber receives every change exactly once and in order across a leader change.
    Fanout,
}

/// `odgm bench events`.
#[derive(Debug, Clone, Args)]
pub struct BenchEvents {
    /// The parts to run: overhead of the history, catch-up of a watcher, delivery across a leader change.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "history,behind,fanout")]
    pub parts: Vec<EventsPart>,
    /// Number of subscribing client sessions.
    #[arg(long, default_value_t = 4)]
    pub sessions: usize,
    /// Number of subscribers per session.
    #[arg(long, default_value_t = 5)]
    pub subscribers: usize,
    /// Number of changes that every subscriber must receive.
    #[arg(long, default_value_t = 20_000)]
    pub changes: u64,
    /// Kill the leader halfway through instead of transferring its leadership.
    #[arg(long)]
    pub kill: bool,
    /// Number of changes that the lagging watcher must catch up on.
    #[arg(long, default_value_t = 100_000)]
    pub behind: u64,
    /// Number of concurrent writers.
    #[arg(long, default_value_t = 64)]
    pub clients: usize,
    /// Size of a value in bytes.
    #[arg(long, default_value_t = 256)]
    pub size: usize,
    /// Duration of the measurements of puts alone.
    #[arg(long, default_value = "3s", value_parser = period)]
    pub duration: Duration,
    /// Number of times that catch-up and history overhead are measured, alternating with their baselines.
    #[arg(long, default_value_t = 3)]
    pub rounds: usize,
    /// Directory for the temporary data of the nodes.
    #[arg(long, default_value = ".")]
    pub dir: PathBuf,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

/// `odgm bench storage` and `odgm bench snapshot`.
#[derive(Debug, Clone, Args)]
pub struct BenchStorage {
    /// Directory for temporary files, on the disk to measure.
    #[arg(long, default_value = ".")]
    pub dir: PathBuf,
    /// Use seconds and megabytes instead of minutes and gigabytes, as a smoke test with rough results.
    #[arg(long)]
    pub quick: bool,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}
