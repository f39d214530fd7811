//! The `sync` section of the configuration.

use std::path::PathBuf;

pub use odgm_node_mirror::id_prefix;
pub use odgm_node_mirror::stored::SYNC_STATE;
pub use odgm_node_mirror::sync::SyncSide;
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::protocol::Keys;
use odgm_shard_protocol::quantity::Period;
use odgm_shard_server::cluster::{CollectionSpec, Replication};
use odgm_transport::endpoint;
use serde::{Deserialize, Serialize};

/// Objects that the node keeps equal with another cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct SyncOptions {
    /// The collection, which has the same name in both clusters.
    pub collection: String,
    /// The prefix of the ids.
    pub objects: String,
    /// The side that wins a conflict.
    pub prefer: SyncSide,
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
    /// The timeout for connecting and for each request, within which a value must cross the link.
    pub timeout: Period,
}

impl Default for SyncOptions {
    fn default() -> Self {
        SyncOptions {
            collection: String::new(),
            objects: String::new(),
            prefer: SyncSide::Site,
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
    /// Describes a missing file. The node starts without it, because its own clients do not need the site.
    pub(super) fn warning(&self) -> Option<String> {
        let mut files = [&self.password_file, &self.cacert, &self.cert, &self.key].into_iter().flatten();
        let missing = files.find(|file| !file.exists())?;
        Some(format!("the sync of {} cannot connect: {} does not exist", self.collection, missing.display()))
    }

    /// Returns the invalid keys with their problems, given the syncs that precede this one.
    pub(crate) fn problems(
        &self,
        earlier: &[SyncOptions],
        collections: &[CollectionSpec],
    ) -> impl Iterator<Item = (&'static str, String)> {
        let overlaps = |other: &SyncOptions| {
            other.collection == self.collection
                && (other.objects.starts_with(&self.objects) || self.objects.starts_with(&other.objects))
        };
        let when = |is_wrong: bool, problem: &str| is_wrong.then(|| problem.to_owned());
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
            ("connect", when(self.connect.is_empty(), "must name an endpoint of the site")),
            (
                "connect",
                self.connect.iter().find_map(|text| endpoint::complete(text).err().map(str::to_owned)),
            ),
            ("root", Keys::new(&self.root).err().map(|refused| refused.message)),
            (
                "user",
                when(
                    self.user.is_some() != self.password_file.is_some(),
                    "and password_file must be given together",
                ),
            ),
            ("cert", when(self.cert.is_some() != self.key.is_some(), "and key must be given together")),
            (
                "timeout",
                when(!(1..=3600).contains(&self.timeout.duration().as_secs()), "must be between 1s and 1h"),
            ),
        ];
        problems.into_iter().filter_map(|(key, problem)| Some((key, problem?)))
    }
}
