//! The JSON records of a backup.

pub(crate) use odgm_shard_client::copy::Tally;
use odgm_shard_server::cluster::description::CollectionDescription;
use odgm_shard_server::runtime::{CoreRuntime, Runtime, unix_ms};
use serde::{Deserialize, Serialize};

/// The first record of a backup.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Header {
    /// A random id, by which an interrupted restore recognizes its backup.
    pub(crate) id: String,
    pub(crate) created_unix_ms: u64,
    /// The version of the program that wrote the backup.
    pub(crate) version: String,
    pub(crate) collections: Vec<CollectionDescription>,
}

impl Header {
    pub(crate) fn new(collections: Vec<CollectionDescription>) -> Self {
        Header {
            id: uuid::Uuid::new_v4().simple().to_string(),
            created_unix_ms: unix_ms(CoreRuntime::wall_clock()),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            collections,
        }
    }
}

/// The record that completes the copy of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Section {
    /// The number in the frames of its keys.
    pub(crate) number: u32,
    pub(crate) collection: String,
    pub(crate) partition: u32,
    /// The revision of the view that was copied.
    pub(crate) revision: u64,
    #[serde(flatten)]
    pub(crate) tally: Tally,
}
