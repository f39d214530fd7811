//! The client and the state that its clones share. Each kind of request is in its own module.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use odgm_shard_protocol::model::Moment;
use odgm_shard_protocol::object::{CollectionName, Partition, Partitioner};
use odgm_shard_protocol::protocol::{Code, Refusal, parameters};
use odgm_storage_base::unpoisoned::Unpoisoned;
use odgm_transport::options::SessionOptions;
use odgm_transport::session::{Call, Priority};
use odgm_transport::zenoh::ZenohSession;
use odgm_transport::{KeyExpr, Session};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::batcher::Batcher;
use super::buffer::SharedBuffer;
use super::endpoints::{self, MovingSession, Pending};
use super::known_captures::KnownCaptures;
use super::permissions::{Action, Permissions, Roles, allows};
use super::routes::{Route, Routes};
use super::turns::Turns;
use super::{ClientError, ClientOptions, CollectionMeta, Result, wire};

/// How long nodes remember a request id, until a node reports its own value: the default of
/// `limits.rid_window`.
const RID_WINDOW_MS: u64 = 60_000;

/// The cached metadata, with the time at which it was fetched.
type Known = HashMap<CollectionName, (Instant, Arc<CollectionMeta>)>;

/// A client over one session. Calls run concurrently. A clone is cheap, and shares the session and the cached metadata.
///
/// Create one with [`GridClient::connect`], and use its [collections](GridClient::collection).
///
/// # Batches
///
/// The client gathers concurrent requests for one node into batches, so there is no separate method for many
/// keys. Start the requests together instead of awaiting each in turn. They remain independent: if one fails,
/// any of the others may have been applied.
///
/// ```no_run
/// use tokio::task::JoinSet;
///
/// # async fn example(grid: odgm::GridClient) -> odgm::Result<()> {
/// let tags = grid.collection("default")?;
/// let mut writes = JoinSet::new();
/// for number in 0..100 {
///     writes.spawn(tags.put(&format!("tag{number}"), "seen").into_future());
/// }
/// for written in writes.join_all().await {
///     written?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct GridClient {
    pub(super) session: Arc<dyn Session>,
    pub(super) options: Arc<ClientOptions>,
    known: Arc<Mutex<Known>>,
    pub(super) captures: Arc<KnownCaptures>,
    /// Whether a watch probes its partitions, so that it leaves a node that is cut off.
    pub(super) probes_watches: bool,
    /// How long the nodes remember a request id, as last reported.
    pub(super) rid_window_ms: Arc<AtomicU64>,
    /// The cluster format that `@meta` last reported, or 0.
    pub(super) formats: Arc<AtomicU32>,
    pub(super) permissions: Arc<Permissions>,
    /// Held while the metadata is fetched because a request got no reply.
    pub(super) refreshing: Arc<tokio::sync::Mutex<()>>,
    /// See [`GridClient::with_buffer`].
    pub(super) buffer_bytes: usize,
    /// See [`GridClient::with_shared_buffer`].
    pub(super) shared: Option<Arc<(SharedBuffer, Turns)>>,
    /// The priority of requests. Commands are batched only at the default, `Data`.
    pub(super) priority: Priority,
    /// The moment that reads refer to, and when it was named.
    pub(super) moment: Option<Arc<(Moment, Instant)>>,
    pub(super) batcher: Arc<Batcher>,
    /// `None` unless the client was given several endpoints.
    pub(super) routes: Option<Arc<Routes>>,
    /// The session, if it has several endpoints.
    pub(super) moving: Option<Arc<MovingSession>>,
    /// Cancelled by [`GridClient::close`].
    pub(super) closing: CancellationToken,
    /// The locks, claims and waits that [`GridClient::close`] waits for.
    pub(super) cleanups: TaskTracker,
}

impl GridClient {
    /// Like [`GridClient::connect`], with all options. `session` must be in client mode.
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// use odgm::{ClientOptions, GridClient, SessionOptions};
    ///
    /// # async fn example() -> odgm::Result<()> {
    /// let session = SessionOptions::client(vec!["tcp/a:7447".to_owned(), "tcp/b:7447".to_owned()]);
    /// // For nodes with `cluster.root: site1`.
    /// let options = ClientOptions { deadline: Duration::from_secs(30), ..ClientOptions::under("site1")? };
    /// let grid = GridClient::open(&session, options).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`ZenohSession::open`].
    pub async fn open(session: &SessionOptions, options: ClientOptions) -> odgm_transport::Result<Self> {
        if endpoints::may_be_service(session) {
            let moving = endpoints::open(session, options.keys.root()).await?;
            return Ok(GridClient { moving: Some(moving.clone()), ..GridClient::new(moving, options) });
        }
        if session.connect.len() <= 1 {
            return Ok(GridClient::new(ZenohSession::open(session, "client").await?, options));
        }
        let moving = endpoints::open(session, options.keys.root()).await?;
        let single = |connect: &[String]| SessionOptions {
            config: session.config.clone(),
            ..SessionOptions::client(connect.to_vec())
        };
        let routes = Some(Routes::new(&moving, session.connect.chunks(1).map(single).collect()));
        Ok(GridClient { routes, moving: Some(moving.clone()), ..GridClient::new(moving, options) })
    }

    /// Creates a client that uses `session`, and never moves it to another node.
    pub fn new(session: Arc<dyn Session>, options: ClientOptions) -> Self {
        let permissions = Permissions::new(session.clone(), options.keys.clone());
        let rid_window_ms = Arc::new(AtomicU64::new(RID_WINDOW_MS));
        let (options, known, refreshing) = (Arc::new(options), Arc::default(), Arc::default());
        GridClient {
            session,
            options,
            known,
            rid_window_ms,
            formats: Arc::default(),
            captures: Arc::default(),
            probes_watches: true,
            permissions,
            refreshing,
            buffer_bytes: usize::MAX,
            shared: None,
            priority: Priority::Data,
            moment: None,
            batcher: Arc::default(),
            routes: None,
            moving: None,
            closing: CancellationToken::new(),
            cleanups: TaskTracker::new(),
        }
    }

    /// Limits the values that one page or one watch holds in memory to about `bytes`. A larger page is requested
    /// again with fewer keys, and a watch drops further events as if its queue were full.
    #[must_use]
    pub fn with_buffer(self, bytes: usize) -> Self {
        GridClient { buffer_bytes: bytes, ..self }
    }

    /// Returns a clone for a link on which traffic is expensive. It opens no direct connections to further nodes, and
    /// its watches send no probes, so only its requests make it leave a node that is cut off.
    #[doc(hidden)]
    #[must_use]
    pub fn metered(&self) -> Self {
        GridClient { probes_watches: false, routes: None, ..self.clone() }
    }

    /// Makes all watches of this client and its clones take [`Turns`] when they catch up, and count the changes that
    /// they have not returned yet against `buffer`.
    #[must_use]
    pub fn with_shared_buffer(self, buffer: SharedBuffer) -> Self {
        GridClient { shared: Some(Arc::new((buffer, Turns::default()))), ..self }
    }

    /// Lowers the `limit` of a call whose replies exceeded the buffer after `fitting` keys.
    pub(super) fn shorten(&self, call: &mut Call, fitting: usize) -> Result<()> {
        let mut pairs = parameters::pairs(&call.parameters).map_err(ClientError::Refused)?;
        let Some(limit) = pairs.get_mut("limit") else {
            let message = format!("the reply has more than {} bytes: add a limit", self.buffer_bytes);
            return Err(ClientError::Refused(Refusal::new(Code::TooLarge, message)));
        };
        *limit = fitting.to_string();
        call.parameters = parameters::join(pairs.iter().map(|(name, value)| (name.as_str(), value.clone())));
        Ok(())
    }

    /// Returns the roles of this client's login, according to the connected node. Returns `None` if the node
    /// does not reply, because it has no access control or runs an earlier version.
    pub async fn roles(&self) -> Option<Roles> {
        self.permissions.fetch(self.options.attempt).await.map(|roles| (*roles).clone())
    }

    /// Returns `false` if the [roles](GridClient::roles) are known, and do not cover a key.
    #[doc(hidden)]
    pub async fn may_query(&self, key: &KeyExpr<'_>) -> bool {
        self.roles().await.is_none_or(|roles| allows(&roles, Action::Query, key))
    }

    /// Returns the session.
    pub fn session(&self) -> &Arc<dyn Session> {
        &self.session
    }

    /// Returns the options.
    pub fn options(&self) -> &ClientOptions {
        &self.options
    }

    /// Registers a request or a watch, for which the client moves if its node cannot serve `key`.
    pub(super) fn pending(&self, key: &KeyExpr<'static>) -> Pending {
        self.moving.as_ref().map(|moving| moving.pending(key)).unwrap_or_default()
    }

    pub(crate) fn forget(&self, collection: &CollectionName) {
        self.captures.forget(collection);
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

    /// Returns the cached `partition_by`.
    pub(super) fn known_partitioner(&self, collection: &CollectionName) -> Partitioner {
        self.lock().get(collection).map(|(_, meta)| meta.partitioner()).unwrap_or_default()
    }

    /// Returns the connection to the node that serves a partition, and keeps the routes up to date.
    pub(super) fn route(&self, collection: &CollectionName, partition: Partition) -> Option<Arc<Route>> {
        let routes = self.routes.as_ref()?;
        if routes.is_update_due(collection) {
            let (client, routes, collection) = (self.clone(), routes.clone(), collection.clone());
            tokio::spawn(async move {
                let call = client.meta_call(&collection, client.options.attempt);
                routes.update(&call).await;
                let reply = client.session.call(call).ok()?.next().await?.ok()?;
                Some(client.remember(&collection, wire::json(&reply).ok()?))
            });
        }
        let meta = self.lock().get(collection)?.1.clone();
        routes.to(meta.shards.get(partition.0 as usize)?.serving.as_ref()?)
    }

    pub(super) fn meta_call(&self, collection: &CollectionName, timeout: Duration) -> Call {
        Call::new(self.options.keys.meta(collection), timeout)
    }

    pub(super) fn lock(&self) -> std::sync::MutexGuard<'_, Known> {
        // The map is consistent between calls, so poisoning can be ignored.
        self.known.lock().unpoisoned()
    }

    pub(super) fn call(&self, key: KeyExpr<'static>, given: &[(&str, &str)]) -> Call {
        let mut call = Call { priority: self.priority, ..Call::new(key, self.options.attempt) };
        call.parameters = parameters::join(given.iter().map(|(name, value)| (*name, (*value).to_owned())));
        call
    }
}
