//! `odgm put-back`.

use clap::Args;
use odgm_shard_protocol::object::{CollectionName, ObjectId};

use super::keys::collection;

/// `odgm put-back`.
#[derive(Debug, Args)]
pub struct PutBack {
    /// collection/object
    #[arg(value_parser = item, required_unless_present = "all", conflicts_with = "all")]
    pub item: Option<(CollectionName, ObjectId)>,
    /// Put back all failed items of this collection.
    #[arg(long, value_parser = collection, value_name = "COLLECTION")]
    pub all: Option<CollectionName>,
}

fn item(text: &str) -> Result<(CollectionName, ObjectId), String> {
    let parts = text.split_once('/').filter(|(_, object)| !object.contains(['/', '*']));
    let (name, object) = parts.ok_or("expected collection/object, or --all COLLECTION")?;
    Ok((collection(name)?, ObjectId::parse(object).map_err(|error| error.to_string())?))
}
