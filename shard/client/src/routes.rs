//! Direct connections to the nodes, so that a request need not pass through another node.
//!
//! A busy client that was given several endpoints connects to each of them in the background, and learns from `@meta`
//! which node it has reached and which partitions that node serves. It never connects to any other address. An
//! outdated route only costs a hop, because every node forwards requests.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use odgm_shard_protocol::object::CollectionName;
use odgm_storage_base::unpoisoned::Unpoisoned;
use odgm_transport::Session;
use odgm_transport::options::SessionOptions;
use odgm_transport::session::Call;
use odgm_transport::zenoh::ZenohSession;
use serde::Deserialize;

use super::endpoints::MovingSession;
use super::wire;

/// Number of queries after which a client connects, so that a short program does not.
const BUSY_QUERIES: u32 = 64;
/// Interval at which the routes of a collection in use are updated.
const UPDATE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a route is avoided after a query got no reply. A dead link is closed within this time.
const SUSPENSION: Duration = Duration::from_secs(15);

/// The direct connections of a client and its clones.
pub(super) struct Routes {
    /// The client's own session, which closes the others.
    main: Weak<MovingSession>,
    /// The options for each endpoint.
    endpoints: Vec<SessionOptions>,
    /// The session for each endpoint. Locked during an update.
    sessions: tokio::sync::Mutex<Vec<Option<Arc<ZenohSession>>>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    queries: u32,
    updated: HashMap<CollectionName, Instant>,
    /// By node name.
    nodes: HashMap<String, Arc<Route>>,
}

/// The connection to one node.
pub(super) struct Route {
    pub(super) session: Arc<dyn Session>,
    suspended_until: Mutex<Instant>,
}

/// The field of `@meta` that names the replying node. Older nodes omit it.
#[derive(Deserialize)]
struct Replier {
    node: String,
}

impl Routes {
    pub(super) fn new(main: &Arc<MovingSession>, endpoints: Vec<SessionOptions>) -> Arc<Self> {
        let sessions = tokio::sync::Mutex::new(vec![None; endpoints.len()]);
        Arc::new(Routes { main: Arc::downgrade(main), endpoints, sessions, state: Mutex::default() })
    }

    /// Counts a query. Returns `true` if the caller should update the routes and the collection's metadata.
    pub(super) fn is_update_due(&self, collection: &CollectionName) -> bool {
        let mut state = self.lock();
        state.queries = state.queries.saturating_add(1);
        let is_due = state.queries >= BUSY_QUERIES
            && state.updated.get(collection).is_none_or(|at| at.elapsed() >= UPDATE_INTERVAL);
        if is_due {
            state.updated.insert(collection.clone(), Instant::now());
        }
        is_due
    }

    pub(super) fn to(&self, node: &str) -> Option<Arc<Route>> {
        let route = self.lock().nodes.get(node).cloned()?;
        let is_usable = Instant::now() >= *route.suspended_until.lock().unpoisoned();
        (is_usable && route.session.connections() > 0).then_some(route)
    }

    /// Connects to the endpoints that have no session yet, and sends `meta` to each to learn its node.
    pub(super) async fn update(&self, meta: &Call) {
        let Ok(mut sessions) = self.sessions.try_lock() else { return };
        let updates = sessions.iter_mut().zip(&self.endpoints).map(|(slot, options)| async move {
            if slot.is_none() {
                let session = ZenohSession::open(options, "client").await.ok()?;
                self.main.upgrade()?.close_together(session.clone())?;
                *slot = Some(session);
            }
            let session: Arc<dyn Session> = slot.clone()?;
            let reply = session.call(meta.clone()).ok()?.next().await?.ok()?;
            let Replier { node } = wire::json(&reply).ok()?;
            let nodes = &mut self.lock().nodes;
            // The endpoint may lead to another node than before.
            nodes.retain(|name, route| *name == node || !Arc::ptr_eq(&route.session, &session));
            nodes
                .entry(node)
                .or_insert_with(|| Arc::new(Route { session, suspended_until: Instant::now().into() }));
            Some(())
        });
        join_all(updates).await;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }
}

impl Route {
    pub(super) fn suspend(&self) {
        *self.suspended_until.lock().unpoisoned() = Instant::now() + SUSPENSION;
    }
}

/// Omits the options, which may have a password.
impl fmt::Debug for Routes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Routes").field("endpoints", &self.endpoints.len()).finish_non_exhaustive()
    }
}
