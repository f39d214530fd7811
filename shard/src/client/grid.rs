//! The client and the state that its clones share. Each kind of request is in its own module.

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::Call;
use odgm_transport::{KeyExpr, Session};

use super::permissions::{Permissions, Roles};
use super::{ClientOptions, CollectionMeta};
use crate::object::CollectionName;
use crate::protocol::parameters;

/// How long nodes remember a request id, until a node reports its own value: the default of
/// `limits.rid_window`.
const RID_WINDOW_MS: u64 = 60_000;

/// The cached metadata, with the time at which it was fetched.
type Known = HashMap<CollectionName, (Instant, Arc<CollectionMeta>)>;

/// A client over one session. Calls run concurrently. A clone is cheap, and shares the session and the cached metadata.
#[derive(Debug, Clone)]
pub struct GridClient {
    pub(super) session: Arc<dyn Session>,
    pub(super) options: Arc<ClientOptions>,
    known: Arc<Mutex<Known>>,
    /// How long the nodes remember a request id, as last reported.
    pub(super) rid_window_ms: Arc<AtomicU64>,
    pub(super) permissions: Arc<Permissions>,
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

    pub(crate) fn forget(&self, collection: &CollectionName) {
        self.lock().remove(collection);
    }

    pub(super) fn remember(&self, collection: &CollectionName, meta: CollectionMeta) -> Arc<CollectionMeta> {
        let meta = Arc::new(meta);
        self.lock().insert(collection.clone(), (Instant::now(), meta.clone()));
        meta
    }

    /// Returns the cached number of partitions.
    pub(super) fn known_partitions(&self, collection: &CollectionName) -> Option<u32> {
        self.lock().get(collection).map(|(_, meta)| meta.partitions.max(1))
    }

    pub(super) fn lock(&self) -> std::sync::MutexGuard<'_, Known> {
        // The map is consistent between calls, so poisoning can be ignored.
        self.known.lock().unpoisoned()
    }

    pub(super) fn call(&self, key: KeyExpr<'static>, given: &[(&str, &str)]) -> Call {
        let mut call = Call::new(key, self.options.attempt);
        call.parameters = parameters::join(given.iter().map(|(name, value)| (*name, (*value).to_owned())));
        call
    }
}
