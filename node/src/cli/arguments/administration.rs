//! `odgm collection|cluster|node|shard|snapshot`.

use std::path::PathBuf;

use clap::Subcommand;
use odgm_shard::object::CollectionName;

use super::keys::{ShardArgument, collection};

/// `odgm collection`.
#[derive(Debug, Subcommand)]
pub enum Collection {
    /// Create a collection.
    Create {
        /// Its name.
        #[arg(value_parser = collection)]
        name: CollectionName,
        /// Its whole description, JSON or YAML; - reads stdin.
        #[arg(long, conflicts_with_all = ["partitions", "replicas", "replication"])]
        file: Option<PathBuf>,
        /// How many partitions; they never change.
        #[arg(long)]
        partitions: Option<u32>,
        /// How many replicas each.
        #[arg(long)]
        replicas: Option<u32>,
        /// raft, mst, eventual or none.
        #[arg(long)]
        replication: Option<String>,
        /// The request id; a repeat with the same one gets the first answer.
        #[arg(long)]
        rid: Option<String>,
    },
    /// Change a collection.
    Update {
        /// Its name.
        #[arg(value_parser = collection)]
        name: CollectionName,
        /// What to change, JSON or YAML; - reads stdin.
        #[arg(long)]
        file: PathBuf,
        /// The request id; a repeat with the same one gets the first answer.
        #[arg(long)]
        rid: Option<String>,
    },
    /// List the collections.
    List,
    /// Print one.
    Describe {
        /// Its name.
        #[arg(value_parser = collection)]
        name: CollectionName,
    },
    /// Delete one with everything in it. On a terminal it asks first.
    Delete {
        /// Its name.
        #[arg(value_parser = collection)]
        name: CollectionName,
        /// Ask nothing.
        #[arg(long)]
        yes: bool,
        /// The request id; a repeat with the same one gets the first answer.
        #[arg(long)]
        rid: Option<String>,
    },
}

/// `odgm cluster`.
#[derive(Debug, Subcommand)]
pub enum Cluster {
    /// Print nodes, collections and who serves which shard.
    Status,
    /// Compare the replicas of every shard while clients continue; a replica that differs is rebuilt.
    ///
    /// Exits with 1 when replicas differ, and with 3 when some could not be compared.
    Check {
        /// Check only this collection.
        #[arg(value_parser = collection)]
        collection: Option<CollectionName>,
    },
}

/// `odgm node`.
#[derive(Debug, Subcommand)]
pub enum Node {
    /// List the nodes.
    List,
    /// Move everything off a node.
    Drain {
        /// The node.
        #[arg(allow_hyphen_values = true)]
        name: String,
        /// The request id; a repeat with the same one gets the first answer.
        #[arg(long)]
        rid: Option<String>,
    },
    /// Let a node hold shards again.
    Undrain {
        /// The node.
        #[arg(allow_hyphen_values = true)]
        name: String,
        /// The request id; a repeat with the same one gets the first answer.
        #[arg(long)]
        rid: Option<String>,
    },
    /// Forget a node.
    Remove {
        /// The node.
        #[arg(allow_hyphen_values = true)]
        name: String,
        /// The request id; a repeat with the same one gets the first answer.
        #[arg(long)]
        rid: Option<String>,
        /// End with 0 when there is no such node: it is removed already.
        #[arg(long)]
        ignore_not_found: bool,
    },
    /// Give the place of a lost node to an empty one of the same or another name.
    Replace {
        /// The lost node.
        #[arg(allow_hyphen_values = true)]
        name: String,
        /// The node that takes its place; by default an empty one of the same name.
        #[arg(long)]
        with: Option<String>,
        /// The request id; a repeat with the same one gets the first answer.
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
    /// Have another replica serve.
    Transfer {
        /// collection/partition
        shard: ShardArgument,
        /// The node that shall serve; by default the best.
        #[arg(long)]
        to: Option<String>,
        /// The request id; a repeat with the same one gets the first answer.
        #[arg(long)]
        rid: Option<String>,
    },
    /// Take a snapshot now, and keep it as a file as long as storage.snapshot.retain says.
    Snapshot {
        /// collection/partition
        shard: ShardArgument,
        /// The request id; a repeat with the same one gets the first answer.
        #[arg(long)]
        rid: Option<String>,
    },
    /// Compact the data now.
    Compact {
        /// collection/partition
        shard: ShardArgument,
        /// The request id; a repeat with the same one gets the first answer.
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
    /// Write a shard's data, as of now, to a file.
    Export {
        /// collection/partition
        shard: ShardArgument,
        /// The file; it must not exist.
        #[arg(allow_hyphen_values = true)]
        file: PathBuf,
    },
    /// Write the objects of a file into a collection; those that exist stay as they are.
    Import {
        /// A file that was exported, or one of a node's directory.
        #[arg(allow_hyphen_values = true)]
        file: PathBuf,
        /// The collection, which must exist.
        #[arg(value_parser = collection)]
        collection: CollectionName,
        /// Overwrite objects that exist.
        #[arg(long)]
        overwrite: bool,
    },
    /// Read all of a file and compare every checksum; asks nobody.
    Verify {
        /// The file.
        #[arg(allow_hyphen_values = true)]
        file: PathBuf,
    },
}
