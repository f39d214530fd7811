//! The `mirror` section of the configuration.

use std::path::PathBuf;

use odgm_node_mirror::id_prefix;
use odgm_node_mirror::stored::MIRROR_STATE;
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::quantity::Period;
use serde::{Deserialize, Serialize};

use super::remote::{Remote, overlap, when};
use super::sync::SyncOptions;

/// A collection that the node copies to another cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct MirrorOptions {
    /// The collection of this cluster.
    pub collection: String,
    /// The name of the collection in the other cluster, if it differs.
    pub r#as: Option<String>,
    /// The prefix of the ids. Without it, all objects are mirrored.
    pub objects: Option<String>,
    /// Whether the target keeps what is deleted or expires here.
    pub keep_deleted: bool,
    /// Whether to make the target read-only for other clients, until it is promoted.
    pub standby: bool,
    /// The endpoints of the other cluster.
    #[serde(serialize_with = "super::secret::endpoints_without_secrets")]
    pub connect: Vec<String>,
    /// The `cluster.root` of the other cluster.
    pub root: String,
    /// The user in the other cluster.
    pub user: Option<String>,
    /// The file that contains the password.
    pub password_file: Option<PathBuf>,
    /// The CA certificate that verifies the other cluster's nodes.
    pub cacert: Option<PathBuf>,
    /// The client certificate.
    pub cert: Option<PathBuf>,
    /// The private key of the client certificate.
    pub key: Option<PathBuf>,
    /// The timeout for connecting and for each request, within which a value must cross the link.
    pub timeout: Period,
}

impl Default for MirrorOptions {
    fn default() -> Self {
        MirrorOptions {
            collection: String::new(),
            r#as: None,
            objects: None,
            keep_deleted: false,
            standby: false,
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

impl MirrorOptions {
    pub(crate) fn remote(&self) -> Remote {
        let MirrorOptions { connect, root, user, password_file, cacert, cert, key, timeout, .. } =
            self.clone();
        Remote { connect, root, user, password_file, cacert, cert, key, timeout }
    }

    pub(crate) fn target(&self) -> &str {
        self.r#as.as_deref().unwrap_or(&self.collection)
    }

    pub(crate) fn prefix(&self) -> &str {
        self.objects.as_deref().unwrap_or_default()
    }

    /// Returns the invalid keys with their problems, given the mirrors that precede this one.
    pub(super) fn problems(
        &self,
        earlier: &[MirrorOptions],
        syncs: &[SyncOptions],
    ) -> Vec<(&'static str, Option<String>)> {
        let invalid = |name: &str| CollectionName::parse(name).err().map(|error| error.reason.to_owned());
        let overlaps = |other: &MirrorOptions| {
            (&other.connect, &other.root, other.target()) == (&self.connect, &self.root, self.target())
                && overlap(other.prefix(), self.prefix())
        };
        let is_synced = |sync: &SyncOptions| {
            (&sync.connect, &sync.root, &*sync.collection) == (&self.connect, &self.root, self.target())
                && overlap(&sync.objects, self.prefix())
        };
        let own = [
            ("collection", invalid(&self.collection)),
            ("as", self.r#as.as_deref().and_then(invalid)),
            (
                "as",
                when(
                    self.target() == MIRROR_STATE,
                    "must not be the collection that stores the positions of mirrors",
                ),
            ),
            ("objects", self.objects.as_deref().and_then(|objects| id_prefix(objects).err())),
            (
                "objects",
                when(earlier.iter().any(overlaps), "overlaps an earlier mirror into the same collection"),
            ),
            ("objects", when(syncs.iter().any(is_synced), "overlaps a sync with the same collection")),
            ("standby", when(self.standby && self.objects.is_some(), "cannot be combined with objects")),
        ];
        own.into_iter().chain(self.remote().problems()).collect()
    }
}
