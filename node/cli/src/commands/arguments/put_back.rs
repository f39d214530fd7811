//! `odgm put-back`.

use clap::Args;
use odgm_shard_protocol::object::CollectionName;

use super::keys::{KeyArgument, collection};

/// `odgm put-back`.
#[derive(Debug, Args)]
pub struct PutBack {
    /// collection/object
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    pub item: Option<KeyArgument>,
    /// Put back all failed items of this collection.
    #[arg(long, value_parser = collection, value_name = "COLLECTION")]
    pub all: Option<CollectionName>,
}
