//! `odgm backup|restore`.

use std::path::PathBuf;

use clap::Args;
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_server::cluster::collection::MAX_PARTITIONS;

use super::keys::collection;
use crate::backup::{Location, Recipient};

/// `odgm backup`.
#[derive(Debug, Args)]
pub struct Backup {
    /// A new file or s3://BUCKET/KEY; a directory or s3://BUCKET/PREFIX/, for a name with the time; or - for stdout.
    pub file: Location,
    /// The collections to back up. By default all.
    #[arg(value_parser = collection, value_name = "COLLECTION")]
    pub collections: Vec<CollectionName>,
    /// Read the data directory of a stopped node instead of the cluster.
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Afterwards, delete all but this many backups of the same data from the directory.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    pub keep: Option<u32>,
    /// Encrypt the backup to this age public key (age1...). May be repeated.
    #[arg(long, value_name = "RECIPIENT")]
    pub encrypt_to: Vec<Recipient>,
}

/// `odgm restore`.
#[derive(Debug, Args)]
pub struct Restore {
    /// A file or s3://BUCKET/KEY; a directory or s3://BUCKET/PREFIX/, for its newest backup; or - for stdin.
    pub file: Location,
    /// Restore only these collections.
    #[arg(long, value_parser = collection, value_delimiter = ',', value_name = "COLLECTION")]
    pub only: Vec<CollectionName>,
    /// Restore a single collection under this name, without its captures.
    #[arg(long = "as", value_parser = collection, value_name = "NAME")]
    pub name: Option<CollectionName>,
    /// The number of partitions of each restored collection. By default as in the backup.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_PARTITIONS)))]
    pub partitions: Option<u32>,
    /// Delete the collections that have objects, such as those that robots have begun to refill, once the backup is
    /// verified.
    #[arg(long)]
    pub replace: bool,
    /// Only verify the backup and show its contents. Needs no cluster.
    #[arg(long, conflicts_with_all = ["only", "name", "partitions", "replace"])]
    pub check: bool,
    /// Decrypt the backup with the age private keys in this file. May be repeated.
    #[arg(long, value_name = "FILE")]
    pub identity: Vec<PathBuf>,
}
