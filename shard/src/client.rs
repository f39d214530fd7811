//! A client for the grid. It does nothing that a plain zenoh client could not, but implements the retry rules
//! in one place.
//!
//! Every change is an acknowledged command with a request id. A request that gets no reply, or a reply that
//! means "not now" or "unknown", is retried with the same id until the deadline. Its outcome is then
//! [`ClientError::Unknown`], never "absent" or "failed". Nodes forget a request id after `limits.rid_window`
//! and would then run the command again, so retries stop well before that. The client learns about the
//! cluster only through `@meta`. It requires a tokio runtime with the time driver enabled.

mod ask;
mod collection;
mod error;
mod list;
mod permissions;
mod read;
mod resume;
#[cfg(test)]
mod tests;
mod watch;
mod wire;
mod write;

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::Call;
use odgm_transport::{KeyExpr, Session};
use serde::{Deserialize, Serialize};

use crate::object::{CollectionName, ObjectId, Partition, partition_of};
use crate::protocol::{Keys, Refusal, parameters};
use ask::Repeats;
use permissions::Permissions;

pub use collection::{Change, Collection, Delete, Increment, Touch};
pub use error::ClientError;
pub use list::{Find, Listed, Lister, Page, Selected};
pub use permissions::{Role, Roles};
pub use read::{Consistency, Found};
pub use resume::{Place, Resumed, Seen};
pub use watch::{Event, Watch};
pub use write::{Acknowledged, Put, PutCondition};

/// How long nodes remember a request id, until a node reports its own value: the default of
/// `limits.rid_window`.
const RID_WINDOW_MS: u64 = 60_000;
/// Timeout of one attempt of an administrative request. Some requests reply only after the nodes have applied
/// the change, which takes seconds.
const ADMIN_ATTEMPT: Duration = Duration::from_secs(10);

/// The result of a client call.
pub type Result<T, E = ClientError> = std::result::Result<T, E>;

/// Options of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientOptions {
    /// The keys of the grid. Default: those under `odgm`.
    pub keys: Keys,
    /// Timeout of an operation, including all retries. Default 10 s. A command gives up after at most three
    /// quarters of the nodes' `limits.rid_window` (60 s by default), because a retry after the window would
    /// run it again.
    pub deadline: Duration,
    /// Timeout of a single attempt. Default 3 s.
    pub attempt: Duration,
}

impl Default for ClientOptions {
    fn default() -> Self {
        ClientOptions {
            keys: Keys::new("odgm").expect("a single concrete chunk is a valid root"),
            deadline: Duration::from_secs(10),
            attempt: Duration::from_secs(3),
        }
    }
}

impl ClientOptions {
    /// Returns the default options with a different root.
    ///
    /// # Errors
    /// Fails if the root is not a valid key.
    pub fn under(root: &str) -> Result<Self> {
        Ok(ClientOptions { keys: Keys::new(root).map_err(invalid)?, ..ClientOptions::default() })
    }
}

/// The metadata of a collection, as reported by `@meta`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectionMeta {
    /// The name of the collection.
    pub collection: String,
    /// The number of partitions.
    pub partitions: u32,
    /// The hash function that maps objects to partitions.
    pub hash: String,
    /// The replication kind.
    pub replication: String,
    /// The incarnation, which changes when the collection is deleted and created again.
    pub incarnation: String,
    /// The replicas and the serving node of each partition.
    pub shards: Vec<ShardMeta>,
}

/// The metadata of a partition, as reported by `@meta`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardMeta {
    /// The partition number.
    pub partition: u32,
    /// The node that serves the partition, as known to the replying node.
    pub serving: Option<String>,
    /// The nodes that hold a replica.
    pub replicas: Vec<String>,
}

/// A client over one session. Calls run concurrently. A clone is cheap, and shares the session and the cached metadata.
#[derive(Debug, Clone)]
pub struct GridClient {
    session: Arc<dyn Session>,
    options: Arc<ClientOptions>,
    known: Arc<Mutex<HashMap<CollectionName, Arc<CollectionMeta>>>>,
    /// How long the nodes remember a request id, as last reported.
    rid_window_ms: Arc<AtomicU64>,
    permissions: Arc<Permissions>,
}

impl GridClient {
    /// Creates a client that uses `session`.
    pub fn new(session: Arc<dyn Session>, options: ClientOptions) -> Self {
        let permissions = Permissions::new(session.clone(), options.keys.clone());
        let rid_window_ms = Arc::new(AtomicU64::new(RID_WINDOW_MS));
        GridClient { session, options: Arc::new(options), known: Arc::default(), rid_window_ms, permissions }
    }

    /// Returns the roles of this client's login, according to the connected node. Returns `None` if the node
    /// does not reply, because it has no access control or runs an earlier version.
    pub async fn roles(&self) -> Option<Roles> {
        self.permissions.fetch(self.options.attempt).await.map(|roles| (*roles).clone())
    }

    /// Returns the session.
    pub fn session(&self) -> &Arc<dyn Session> {
        &self.session
    }

    /// Returns the options.
    pub fn options(&self) -> &ClientOptions {
        &self.options
    }

    /// Fetches the metadata of a collection from the nodes, bypassing the cache.
    ///
    /// # Errors
    /// `NO_COLLECTION` if the collection does not exist.
    pub async fn meta(&self, collection: &CollectionName) -> Result<Arc<CollectionMeta>> {
        let meta = Arc::new(self.ask_meta(collection).await?);
        self.lock().insert(collection.clone(), meta.clone());
        Ok(meta)
    }

    /// Returns the partition of an object. Queries `@meta` once per collection.
    ///
    /// # Errors
    /// As [`GridClient::meta`].
    pub async fn partition(&self, collection: &CollectionName, object: &ObjectId) -> Result<Partition> {
        let known = self.lock().get(collection).cloned();
        let meta = match known {
            Some(meta) => meta,
            None => self.meta(collection).await?,
        };
        Ok(partition_of(object, meta.partitions))
    }

    /// Sends an administrative request to a `path` such as `nodes/a`, with `op`, further parameters and a
    /// payload. If a change has no `rid` parameter, one is generated and used for all retries.
    ///
    /// # Errors
    /// Fails if the grid refuses the request or does not reply before the deadline.
    pub async fn admin(
        &self,
        path: &str,
        op: Option<&str>,
        parameters: &[(&str, &str)],
        payload: Option<bytes::Bytes>,
    ) -> Result<serde_json::Value> {
        let given = parameters.iter().find(|(name, _)| *name == "rid").map(|(_, rid)| (*rid).to_owned());
        let generated = || op.filter(|op| *op != "status").map(|_| wire::generated_rid());
        let rid = given.or_else(generated);
        let mut asked = Vec::new();
        asked.extend(op.map(|op| ("op", op)));
        asked.extend(parameters.iter().filter(|(name, _)| *name != "rid"));
        asked.extend(rid.as_deref().map(|rid| ("rid", rid)));
        let key = self.options.keys.admin(&path.split('/').collect::<Vec<_>>()).map_err(invalid)?;
        let mut call = self.call(key, &asked);
        call.payload = payload;
        call.timeout = ADMIN_ATTEMPT.max(self.options.attempt);
        // Shard requests are safe to repeat: they compact, take a snapshot, or transfer leadership.
        let repeats = if path.starts_with("shards/") { Repeats::Harmless } else { Repeats::Once };
        let question = ask::Question { call, collection: None, rid, changes: op.is_some(), repeats };
        wire::json(&self.ask(&question).await?)
    }

    pub(crate) fn forget(&self, collection: &CollectionName) {
        self.lock().remove(collection);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, HashMap<CollectionName, Arc<CollectionMeta>>> {
        // The map is consistent between calls, so poisoning can be ignored.
        self.known.lock().unpoisoned()
    }

    fn call(&self, key: KeyExpr<'static>, given: &[(&str, &str)]) -> Call {
        let mut call = Call::new(key, self.options.attempt);
        call.parameters = parameters::join(given.iter().map(|(name, value)| (*name, (*value).to_owned())));
        call
    }
}

fn invalid(refusal: Refusal) -> ClientError {
    ClientError::Invalid(refusal.message)
}
