//! The `sync` section of the configuration.

use std::path::PathBuf;

pub use odgm_node_mirror::id_prefix;
pub use odgm_node_mirror::stored::SYNC_STATE;
pub use odgm_node_mirror::sync::{SyncDirection, SyncSide};
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::quantity::Period;
use odgm_shard_server::cluster::{CollectionSpec, Replication};
use serde::{Deserialize, Serialize};

use super::remote::{Remote, overlap, when};

/// Objects that the node keeps equal with another cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct SyncOptions {
    /// The collection, which has the same name in both clusters.
    pub collection: String,
    /// The prefix of the ids.
    pub objects: String,
    /// The side that wins a conflict if both directions are synced.
    pub prefer: SyncSide,
    /// Which changes are passed on.
    pub direction: SyncDirection,
    /// The endpoints of the site.
    #[serde(serialize_with = "super::secret::endpoints_without_secrets")]
    pub connect: Vec<String>,
    /// The `cluster.root` of the site.
    pub root: String,
    /// The user at the site.
    pub user: Option<String>,
    /// The file that contains the password.
    pub password_file: Option<PathBuf>,
    /// The CA certificate that verifies the site's nodes.
    pub cacert: Option<PathBuf>,
    /// The client certificate.
    pub cert: Option<PathBuf>,
    /// The private key of the client certificate.
    pub key: Option<PathBuf>,
    /// The timeout for connecting and for each request.
    pub timeout: Period,
}

impl Default for SyncOptions {
    fn default() -> Self {
        SyncOptions {
            collection: String::new(),
            objects: String::new(),
            prefer: SyncSide::Site,
            direction: SyncDirection::Both,
            connect: Vec::new(),
            root: "odgm".into(),
            user: None,
            password_file: None,
            cacert: None,
            cert: None,
            key: None,
            timeout: Period::from_secs(10),
        }
    }
}

impl SyncOptions {
    pub(crate) fn remote(&self) -> Remote {
        let SyncOptions { connect, root, user, password_file, cacert, cert, key, timeout, .. } = self.clone();
        Remote { connect, root, user, password_file, cacert, cert, key, timeout }
    }

    /// Returns the invalid keys with their problems, given the syncs that precede this one.
    pub(super) fn problems(
        &self,
        earlier: &[SyncOptions],
        collections: &[CollectionSpec],
    ) -> Vec<(&'static str, Option<String>)> {
        let overlaps = |other: &SyncOptions| {
            other.collection == self.collection && overlap(&other.objects, &self.objects)
        };
        let lacks_raft =
            |spec: &CollectionSpec| spec.name == self.collection && spec.replication != Replication::Raft;
        let problems = [
            ("collection", when(collections.iter().any(lacks_raft), "must have replication raft")),
            (
                "collection",
                CollectionName::parse(&self.collection).err().map(|error| error.reason.to_owned()),
            ),
            ("collection", when(self.collection == SYNC_STATE, "stores the state of the syncs")),
            ("objects", id_prefix(&self.objects).err()),
            ("objects", when(earlier.iter().any(overlaps), "overlaps an earlier sync of the collection")),
        ];
        problems.into_iter().chain(self.remote().problems()).collect()
    }
}
