//! `odgm collection|cluster|node|shard|snapshot`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_server::cluster::collection::{IndexRecord, MAX_PARTITIONS};

use super::keys::{ShardArgument, collection};
use super::ros::RosTopics;

/// `odgm collection`.
#[derive(Debug, Subcommand)]
pub enum Collection {
    /// Create a collection.
    #[command(group = clap::ArgGroup::new("captures").args(["capture", "ros_topic"]).multiple(true))]
    Create {
        /// The name of the collection.
        #[arg(value_parser = collection)]
        name: CollectionName,
        /// File with the full description, in JSON or YAML; - reads stdin.
        #[arg(long, conflicts_with_all = ["partitions", "partition_by", "replicas", "replication", "storage", "capture", "index"])]
        file: Option<PathBuf>,
        /// Number of partitions. `odgm collection repartition` changes it later.
        #[arg(long)]
        partitions: Option<u32>,
        /// Keep the ids that are equal up to this character, such as :, in one partition.
        #[arg(long, value_name = "CHARACTER")]
        partition_by: Option<String>,
        /// Number of replicas per partition.
        #[arg(long)]
        replicas: Option<u32>,
        /// Replication kind: raft, mst, eventual or none.
        #[arg(long)]
        replication: Option<String>,
        /// Where the objects are kept: disk or memory.
        #[arg(long)]
        storage: Option<String>,
        /// Store the puts and deletes on these existing zenoh keys, such as 'fleet/**'. May be repeated.
        #[arg(long, value_name = "KEYS")]
        capture: Vec<String>,
        /// The ROS topics.
        #[command(flatten)]
        ros: Box<RosTopics>,
        /// Keep every captured sample for this long, such as 30d.
        #[arg(long, value_name = "DURATION", requires = "captures", conflicts_with_all = ["file", "index"])]
        series: Option<odgm_shard_protocol::quantity::Period>,
        /// Limit the series to this size, such as 2GiB, and drop its oldest samples beyond it.
        #[arg(long, value_name = "SIZE", requires = "series", conflicts_with_all = ["file", "index"])]
        drop_oldest_at: Option<odgm_shard_protocol::quantity::Size>,
        /// Index a JSON field of the values, such as battery=/battery. May be repeated.
        #[arg(long, value_name = "NAME=/POINTER", value_parser = index)]
        index: Vec<IndexRecord>,
        /// Request id. A retry with the same id returns the original reply.
        #[arg(long)]
        rid: Option<String>,
    },
    /// Change a collection.
    #[command(group = clap::ArgGroup::new("changes").args(["file", "replicas", "ros_topic"]).required(true))]
    Update {
        /// The name of the collection.
        #[arg(value_parser = collection)]
        name: CollectionName,
        /// File with the changes, in JSON or YAML; - reads stdin.
        #[arg(long)]
        file: Option<PathBuf>,
        /// The new number of replicas.
        #[arg(long)]
        replicas: Option<u32>,
        /// The ROS topics to add, or whose types to replace.
        #[command(flatten)]
        ros: Box<RosTopics>,
        /// Request id. A retry with the same id returns the original reply.
        #[arg(long)]
        rid: Option<String>,
    },
    /// Create a collection from a file, or apply what has changed in that file. Never deletes data.
    Apply {
        /// The name of the collection.
        #[arg(value_parser = collection)]
        name: CollectionName,
        /// File with the description, in JSON or YAML; - reads stdin.
        #[arg(long)]
        file: PathBuf,
        /// Only print what would change.
        #[arg(long)]
        dry_run: bool,
    },
    /// Change the number of partitions while the collection is in use.
    #[command(
        after_help = "The repartition continues if this command is interrupted. Run it again to follow the \
                      progress, or with the present number of partitions to cancel."
    )]
    Repartition {
        /// The name of the collection.
        #[arg(value_parser = collection)]
        name: CollectionName,
        /// The new number of partitions.
        #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_PARTITIONS)))]
        partitions: u32,
    },
    /// Make the target of a mirror writable, and lock all mirrors out.
    Promote {
        /// The name of the collection.
        #[arg(value_parser = collection)]
        name: CollectionName,
    },
    /// Make a collection a standby, to which only a mirror can write.
    Demote {
        /// The name of the collection.
        #[arg(value_parser = collection)]
        name: CollectionName,
    },
    /// List the collections with their sizes.
    List,
    /// Show the settings and shards of a collection. `create --file` and `update --file` accept the output.
    Describe {
        /// The name of the collection.
        #[arg(value_parser = collection)]
        name: CollectionName,
    },
    /// Delete a collection and all of its data. Prompts for confirmation on a terminal.
    Delete {
        /// The name of the collection.
        #[arg(value_parser = collection)]
        name: CollectionName,
        /// Do not prompt for confirmation.
        #[arg(long)]
        yes: bool,
        /// Request id. A retry with the same id returns the original reply.
        #[arg(long)]
        rid: Option<String>,
    },
}

fn index(text: &str) -> Result<IndexRecord, String> {
    let (name, path) = text.split_once('=').ok_or("expected NAME=/POINTER, such as battery=/battery")?;
    Ok(IndexRecord { name: name.to_owned(), path: Some(path.to_owned()), entry: None })
}

/// `odgm cluster`.
#[derive(Debug, Subcommand)]
pub enum Cluster {
    /// Print whether the cluster is healthy, its nodes, and the serving node of each shard.
    Status(Status),
    /// Compare the replicas of every shard without interrupting clients. A replica that differs is rebuilt.
    #[command(after_help = "Exits with 1 when replicas differ, and with 3 when some could not be compared.")]
    Check {
        /// Check only this collection.
        #[arg(value_parser = collection)]
        collection: Option<CollectionName>,
    },
    /// Switch to the formats of the new version after an upgrade. The nodes can then no longer be rolled back.
    #[command(
        after_help = "Needed only with `cluster.upgrade: manual`. All nodes must be running the new version."
    )]
    Finalize,
    /// List the keys that were lost when damaged replicas were salvaged.
    Losses {
        /// Also dismiss them, so that they are no longer a problem in the status.
        #[arg(long)]
        dismiss: bool,
    },
}

/// `odgm cluster status`.
#[derive(Debug, Clone, Copy, Args)]
pub struct Status {
    /// Refresh every two seconds, with request rates and latencies.
    #[arg(short, long)]
    pub watch: bool,
    /// Exit with 1 if the cluster has any problem.
    #[arg(long, conflicts_with = "watch")]
    pub check: bool,
}

/// `odgm node`.
#[derive(Debug, Subcommand)]
pub enum Node {
    /// List the nodes.
    List,
    /// Print the recent slow requests, newest first, with the time spent in each phase.
    Slow {
        /// Only those of this node.
        #[arg(allow_hyphen_values = true)]
        name: Option<String>,
        /// The maximum number of requests.
        #[arg(long, default_value_t = 20)]
        limit: usize,
    },
    /// Move all replicas off a node.
    Drain {
        /// The node.
        #[arg(allow_hyphen_values = true)]
        name: String,
        /// Request id. A retry with the same id returns the original reply.
        #[arg(long)]
        rid: Option<String>,
    },
    /// Allow a node to hold shards again.
    Undrain {
        /// The node.
        #[arg(allow_hyphen_values = true)]
        name: String,
        /// Request id. A retry with the same id returns the original reply.
        #[arg(long)]
        rid: Option<String>,
    },
    /// Remove a node from the cluster.
    Remove {
        /// The node.
        #[arg(allow_hyphen_values = true)]
        name: String,
        /// Request id. A retry with the same id returns the original reply.
        #[arg(long)]
        rid: Option<String>,
        /// Exit with 0 if the node does not exist, for example because it was already removed.
        #[arg(long)]
        ignore_not_found: bool,
    },
    /// Replace a lost node with an empty node of the same or a different name.
    Replace {
        /// The lost node.
        #[arg(allow_hyphen_values = true)]
        name: String,
        /// The replacement node. Defaults to an empty node of the same name.
        #[arg(long)]
        with: Option<String>,
        /// Request id. A retry with the same id returns the original reply.
        #[arg(long)]
        rid: Option<String>,
    },
}

/// `odgm shard`.
#[derive(Debug, Subcommand)]
pub enum Shard {
    /// Print the state of a shard's serving replica.
    Status {
        /// collection/partition
        shard: ShardArgument,
    },
    /// Transfer leadership to another replica.
    Transfer {
        /// collection/partition
        shard: ShardArgument,
        /// The node to transfer to. Defaults to the best candidate.
        #[arg(long)]
        to: Option<String>,
        /// Request id. A retry with the same id returns the original reply.
        #[arg(long)]
        rid: Option<String>,
    },
    /// Take a snapshot now. Its file is retained according to storage.snapshot.retain.
    Snapshot {
        /// collection/partition
        shard: ShardArgument,
        /// Request id. A retry with the same id returns the original reply.
        #[arg(long)]
        rid: Option<String>,
    },
    /// Compact the data now.
    Compact {
        /// collection/partition
        shard: ShardArgument,
        /// Request id. A retry with the same id returns the original reply.
        #[arg(long)]
        rid: Option<String>,
    },
}

/// `odgm snapshot`.
#[derive(Debug, Subcommand)]
pub enum Snapshot {
    /// List the snapshot files of a shard's serving replica.
    List {
        /// collection/partition
        shard: ShardArgument,
    },
    /// Write the current data of a shard to a file.
    Export {
        /// collection/partition
        shard: ShardArgument,
        /// The output file, which must not exist.
        #[arg(allow_hyphen_values = true)]
        file: PathBuf,
    },
    /// Write the objects of a file into a collection. Existing objects are kept.
    Import {
        /// An exported file, or a snapshot file from a node's directory.
        #[arg(allow_hyphen_values = true)]
        file: PathBuf,
        /// The collection, which must exist.
        #[arg(value_parser = collection)]
        collection: CollectionName,
        /// Overwrite existing objects.
        #[arg(long)]
        overwrite: bool,
    },
    /// Read a whole file and verify every checksum, without contacting a node.
    Verify {
        /// The file.
        #[arg(allow_hyphen_values = true)]
        file: PathBuf,
    },
}
