//! `odgm recover`.

use std::path::PathBuf;

use clap::Args;
use odgm_shard_protocol::object::CollectionName;

use super::keys::collection;

/// `odgm recover`.
#[derive(Debug, Args)]
pub struct Recover {
    /// The data directory of the surviving node, which must be stopped.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// Carry out the plan. Without this option, the plan is only printed.
    #[arg(long)]
    pub yes: bool,
    /// Accept that partitions of these collections are missing or incomplete. Missing partitions start empty.
    #[arg(long, value_parser = collection, value_delimiter = ',', value_name = "COLLECTION")]
    pub accept_loss: Vec<CollectionName>,
}
