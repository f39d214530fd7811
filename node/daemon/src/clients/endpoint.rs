//! The session through which a node serves clients. It holds the node's declarations, and the zenoh sessions on which
//! they currently exist:
//!
//! - The *listener* accepts clients and other nodes. It is replaced when users or roles change, and every
//!   declaration is then repeated on its successor.
//! - With access control in peer mode, the *dialer* logs in at the nodes that the listener cannot join, to serve
//!   their clients too.
//!
//! When the node has to leave the client network, both are closed for good. Later listeners only refuse and route.

mod declared;
mod local;
mod queryables;
mod refusing;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, RwLock, Weak};

use odgm_shard_server::containment::{contain, guarded};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::options::SessionOptions;
use odgm_transport::relay::Gateway;
use odgm_transport::session::{
    Call, Congestion, ConnectedClient, Declaration, LivenessHandler, Priority, Probe, Publisher,
    QueryHandler, Replies, Sample, SampleHandler, SourcedHandler,
};
use odgm_transport::{Error, KeyExpr, Result, Session};
use tokio::sync::Notify;

use self::declared::{Declared, Kind, Redeclare, Slot};
use self::local::{EndpointPublisher, LocalSubscribers};
use self::queryables::{Queryable, Queryables};
use self::refusing::RefusingSession;
pub(crate) use self::refusing::{deny_forwarding, refuse};

/// The client side of a node.
#[derive(Debug)]
pub(crate) struct ClientEndpoint {
    listener: RwLock<Listener>,
    dialer: Option<Arc<dyn Session>>,
    /// The relay in front of the listener, if it has one.
    gateway: OnceLock<Weak<Gateway>>,
    /// Locked before `listener`.
    declared: Mutex<Vec<Weak<dyn Redeclare>>>,
    /// The endpoints on which the listener is bound.
    locators: Mutex<Vec<String>>,
    /// The collections on which a role of the listener has `admin` by name.
    delegated: Mutex<BTreeSet<String>>,
    /// The reason why the node left the client network.
    left: OnceLock<String>,
    refusing: Mutex<Option<RefusingSession>>,
    /// The root whose keys the next listeners refuse, if the node has left but goes on routing.
    refused_root: OnceLock<String>,
    /// Notified when that is set.
    pub(crate) began_routing: Notify,
    queryables: Queryables,
    local: Arc<LocalSubscribers>,
}

#[derive(Debug, Clone)]
enum Listener {
    Open(Arc<dyn Session>),
    /// Declarations wait for the next listener. Samples are lost, as they are for any disconnected client.
    Replacing,
    /// Declarations and samples have no effect.
    Left,
    Closed,
}

impl Listener {
    fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Listener::Open(one), Listener::Open(other)) => Arc::ptr_eq(one, other),
            (one, other) => std::mem::discriminant(one) == std::mem::discriminant(other),
        }
    }

    fn is_final(&self) -> bool {
        matches!(self, Listener::Left | Listener::Closed)
    }
}

impl ClientEndpoint {
    pub(crate) fn new(listener: Arc<dyn Session>, dialer: Option<Arc<dyn Session>>) -> Arc<Self> {
        Arc::new(ClientEndpoint {
            listener: RwLock::new(Listener::Open(listener)),
            dialer,
            gateway: OnceLock::new(),
            declared: Mutex::default(),
            locators: Mutex::default(),
            delegated: Mutex::default(),
            left: OnceLock::new(),
            refusing: Mutex::default(),
            refused_root: OnceLock::new(),
            began_routing: Notify::new(),
            queryables: Queryables::default(),
            local: Arc::default(),
        })
    }

    /// Returns the dialer. Calls and liveliness watches on this endpoint use it only for advanced publishers.
    pub(crate) fn dialer(&self) -> Option<Arc<dyn Session>> {
        self.dialer.clone()
    }

    pub(crate) fn gateway(&self) -> Option<Arc<Gateway>> {
        self.gateway.get()?.upgrade()
    }

    pub(crate) fn set_gateway(&self, gateway: Option<&Arc<Gateway>>) {
        self.gateway.get_or_init(|| gateway.map(Arc::downgrade).unwrap_or_default());
    }

    pub(crate) fn locators(&self) -> Vec<String> {
        self.locators.lock().unpoisoned().clone()
    }

    pub(crate) fn set_locators(&self, locators: Vec<String>) {
        *self.locators.lock().unpoisoned() = locators;
    }

    /// Returns whether a client may administer this collection without administering the cluster.
    pub(crate) fn has_own_administrator(&self, collection: &str) -> bool {
        self.delegated.lock().unpoisoned().contains(collection)
    }

    pub(crate) fn set_delegated(&self, collections: BTreeSet<String>) {
        *self.delegated.lock().unpoisoned() = collections;
    }

    /// Like [`Session::subscribe`], but also for the samples that this endpoint publishes.
    pub(crate) fn subscribe_everywhere(
        &self,
        key: &KeyExpr<'static>,
        handler: SampleHandler,
    ) -> Result<Box<dyn Declaration>> {
        self.local.add(key, handler, |shared| self.subscribe(key, shared))
    }

    /// Returns the reason why the node left the client network, if it did.
    pub(crate) fn closed(&self) -> Option<&str> {
        self.left.get().map(String::as_str)
    }

    /// Returns whether the node has left, but [routes](ClientEndpoint::leave_but_route) the keys of other applications.
    pub(crate) fn is_only_routing(&self) -> bool {
        self.refused_root.get().is_some()
    }

    /// Sends all queryables to the connected routers again. May block on the network.
    pub(crate) fn repeat_queryables(&self) {
        if let Listener::Open(listener) = self.listener()
            && let Err(error) = self.queryables.repeat(&*listener)
        {
            tracing::debug!(%error, "failed to repeat the queryables");
        }
    }

    /// Closes the listener so that it can be replaced. Returns `false` if none was open.
    pub(crate) fn pause(&self) -> bool {
        if self.is_only_routing() {
            let refusing = self.refusing.lock().unpoisoned().take();
            // The session is replaced in any case.
            let _ = refusing.map(RefusingSession::close);
            return true;
        }
        let Some(Listener::Open(listener)) = self.enter(Listener::Replacing) else { return false };
        if let Err(error) = self.close_sessions(Some(listener)) {
            tracing::debug!(%error, "failed to close the client session before replacing it");
        }
        true
    }

    /// Continues with another listener, or closes it if this endpoint was closed in the meantime.
    ///
    /// # Errors
    /// Fails, and closes `next`, if a declaration fails on it.
    pub(crate) fn resume(&self, next: Arc<dyn Session>) -> Result<()> {
        if let Some((root, reason)) = self.refused_root.get().zip(self.left.get()) {
            *self.refusing.lock().unpoisoned() = Some(RefusingSession::on(next, root, reason)?);
            return Ok(());
        }
        let mut declared = self.declared();
        declared.retain(|slot| slot.strong_count() > 0);
        let repeated = declared.iter().filter_map(Weak::upgrade).try_for_each(|slot| slot.declare_on(&*next));
        let mut listener = self.listener.write().unpoisoned();
        if listener.is_final() {
            return next.close();
        }
        if repeated.is_ok() {
            *listener = Listener::Open(next);
            return repeated;
        }
        next.close().and(repeated)
    }

    /// Leaves the client network until the node restarts. No request passes between this node and others.
    /// Clients that connect to an endpoint in `options` are refused with `reason`.
    pub(crate) async fn leave(self: &Arc<Self>, options: SessionOptions, root: &str, reason: String) {
        if self.left.set(reason.clone()).is_err() {
            return;
        }
        let this = self.clone();
        let close = move || {
            let closed = this.finish(Listener::Left);
            // The refusing session needs its ports.
            this.gateway().inspect(|gateway| gateway.close());
            closed
        };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(close).await {
            tracing::warn!(%error, "failed to close the client session");
        }
        if options.listen.is_empty() {
            return;
        }
        match RefusingSession::open(options, root, &reason).await {
            Ok(refusing) => *self.refusing.lock().unpoisoned() = Some(refusing),
            Err(error) => {
                tracing::error!(%error, "failed to open the session that tells clients why they are refused")
            }
        }
    }

    /// Like [`ClientEndpoint::leave`], for a router with access control. Its port opens the next listener, with the
    /// logins and rules, so that other applications keep their router.
    pub(crate) async fn leave_but_route(self: &Arc<Self>, root: &str, reason: String) {
        if self.left.set(reason).is_err() {
            return;
        }
        self.gateway().inspect(|gateway| gateway.detach());
        let this = self.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || this.finish(Listener::Left)).await {
            tracing::warn!(%error, "failed to close the client session");
        }
        self.refused_root.get_or_init(|| root.to_owned());
        self.began_routing.notify_one();
    }

    /// Changes the state unless it is final, and returns the previous one.
    fn enter(&self, next: Listener) -> Option<Listener> {
        let mut listener = self.listener.write().unpoisoned();
        (!listener.is_final()).then(|| std::mem::replace(&mut *listener, next))
    }

    /// Enters a final state, and closes the sessions.
    fn finish(&self, state: Listener) -> Result<()> {
        let listener = match self.enter(state) {
            None => return Ok(()),
            Some(Listener::Open(listener)) => Some(listener),
            Some(_) => None,
        };
        self.close_sessions(listener)
    }

    /// Closes the former listener, and in a final state also the dialer.
    fn close_sessions(&self, listener: Option<Arc<dyn Session>>) -> Result<()> {
        let dialer = self.dialer.clone().filter(|_| self.listener().is_final());
        let undeclare = |select: fn(Kind) -> bool| {
            let declared: Vec<_> = self.declared().iter().filter_map(Weak::upgrade).collect();
            declared
                .iter()
                .filter(|slot| select(slot.kind()))
                .for_each(|slot| slot.undeclare(dialer.is_some()));
        };
        // zenoh logs an error for each sample that is published on a closed session.
        undeclare(|kind| kind == Kind::Publisher);
        let closed: Vec<_> = dialer.iter().chain(&listener).map(|session| session.close()).collect();
        undeclare(|_| true);
        closed.into_iter().collect()
    }

    fn listener(&self) -> Listener {
        self.listener.read().unpoisoned().clone()
    }

    fn declared(&self) -> MutexGuard<'_, Vec<Weak<dyn Redeclare>>> {
        self.declared.lock().unpoisoned()
    }

    fn declare<T: ?Sized + Send + Sync + 'static>(
        &self,
        kind: Kind,
        declare: impl Fn(&dyn Session) -> Result<Box<T>> + Send + Sync + 'static,
    ) -> Result<Declared<T>> {
        let (on_listener, on_dialer, mut declared) = loop {
            let listener = self.listener();
            let dialer = self.dialer.as_ref().filter(|_| kind != Kind::Watch && !listener.is_final());
            // Outside the lock, so that shards that start together do not wait for each other.
            let on_dialer = dialer.map(|dialer| declare(&**dialer));
            let on_listener = match &listener {
                Listener::Open(session) => Some(declare(&**session)),
                Listener::Replacing | Listener::Left => None,
                Listener::Closed => return Err(closed()),
            };
            let declared = self.declared();
            if self.listener().is(&listener) {
                break (on_listener.transpose()?, on_dialer.transpose()?, declared);
            }
        };
        let slot = Slot::new(kind, Box::new(declare), on_listener, on_dialer);
        if declared.len() == declared.capacity() {
            declared.retain(|slot| slot.strong_count() > 0);
        }
        declared.push(Arc::downgrade(&(slot.clone() as Arc<dyn Redeclare>)));
        Ok(Declared(slot))
    }
}

fn closed() -> Error {
    Error::Session("the session is closed".into())
}

impl Session for ClientEndpoint {
    fn call(&self, call: Call) -> Result<Replies> {
        match self.listener() {
            Listener::Open(session) => session.call(call),
            Listener::Replacing => Err(Error::Session("the session is being replaced".into())),
            Listener::Left | Listener::Closed => {
                Err(self.left.get().cloned().map_or_else(closed, Error::Session))
            }
        }
    }

    fn serve(
        &self,
        key: &KeyExpr<'static>,
        complete: bool,
        handler: QueryHandler,
    ) -> Result<Box<dyn Declaration>> {
        let served = key.clone();
        // A handler only decodes and queues a query, or answers it from memory.
        let handler: QueryHandler = Arc::new(move |query| drop(contain(|| handler(guarded(query)))));
        let declared =
            self.declare(Kind::Other, move |session| session.serve(&served, complete, handler.clone()))?;
        let slot = Arc::downgrade(&(declared.0.clone() as Arc<dyn Redeclare>));
        self.queryables.add(Queryable { key: key.clone(), complete, slot });
        Ok(Box::new(declared))
    }

    fn publish(&self, sample: Sample, priority: Priority, congestion: Congestion) -> Result<()> {
        self.local.deliver(&sample);
        let listener = self.listener();
        if let Some(dialer) = self.dialer.as_ref().filter(|_| !listener.is_final()) {
            dialer.publish(sample.clone(), priority, congestion)?;
        }
        match listener {
            Listener::Open(session) => session.publish(sample, priority, congestion),
            Listener::Replacing | Listener::Left => Ok(()),
            Listener::Closed => Err(closed()),
        }
    }

    fn publisher(
        &self,
        key: &KeyExpr<'static>,
        priority: Priority,
        congestion: Congestion,
    ) -> Result<Box<dyn Publisher>> {
        let declared = key.clone();
        let remote =
            self.declare(Kind::Publisher, move |session| session.publisher(&declared, priority, congestion))?;
        Ok(Box::new(EndpointPublisher {
            key: key.clone(),
            remote: Box::new(remote),
            local: self.local.clone(),
        }))
    }

    fn subscribe(&self, key: &KeyExpr<'static>, handler: SampleHandler) -> Result<Box<dyn Declaration>> {
        let key = key.clone();
        Ok(Box::new(self.declare(Kind::Other, move |session| session.subscribe(&key, handler.clone()))?))
    }

    fn subscribe_with_sources(
        &self,
        key: &KeyExpr<'static>,
        handler: SourcedHandler,
    ) -> Result<Box<dyn Declaration>> {
        let key = key.clone();
        Ok(Box::new(
            self.declare(Kind::Other, move |session| session.subscribe_with_sources(&key, handler.clone()))?,
        ))
    }

    fn query_cache(&self, call: Call, handler: SourcedHandler) -> Result<()> {
        let Listener::Open(listener) = self.listener() else { return Ok(()) };
        self.dialer.iter().chain([&listener]).try_for_each(|it| it.query_cache(call.clone(), handler.clone()))
    }

    fn probe_routers(&self) -> Vec<Probe> {
        match self.listener() {
            Listener::Open(session) => session.probe_routers(),
            _ => Vec::new(),
        }
    }

    fn has_router(&self) -> bool {
        matches!(self.listener(), Listener::Open(session) if session.has_router())
    }

    fn announce(&self, key: &KeyExpr<'static>) -> Result<Box<dyn Declaration>> {
        let key = key.clone();
        Ok(Box::new(self.declare(Kind::Other, move |session| session.announce(&key))?))
    }

    fn watch(&self, key: &KeyExpr<'static>, handler: LivenessHandler) -> Result<Box<dyn Declaration>> {
        Ok(Box::new(self.declare(Kind::Watch, declared::watch(key.clone(), handler))?))
    }

    /// The publishers at other nodes are reached only through the dialer.
    fn watch_publishers(
        &self,
        key: &KeyExpr<'static>,
        handler: LivenessHandler,
    ) -> Result<Box<dyn Declaration>> {
        let dialer = self.dialer.as_ref().filter(|_| !self.listener().is_final());
        let on_dialer = dialer.map(|dialer| dialer.watch(key, handler.clone())).transpose()?;
        Ok(Box::new(self.declare(Kind::Watch, declared::watch(key.clone(), handler))?.with(on_dialer)))
    }

    fn connections(&self) -> usize {
        match self.listener() {
            Listener::Open(session) => session.connections(),
            Listener::Replacing | Listener::Left | Listener::Closed => 0,
        }
    }

    fn clients(&self) -> Vec<ConnectedClient> {
        match self.listener() {
            Listener::Open(session) => session.clients(),
            Listener::Replacing | Listener::Left | Listener::Closed => Vec::new(),
        }
    }

    fn unrouted_clients(&self) -> Vec<ConnectedClient> {
        match self.listener() {
            Listener::Open(session) => session.unrouted_clients(),
            Listener::Replacing | Listener::Left | Listener::Closed => Vec::new(),
        }
    }

    fn close(&self) -> Result<()> {
        let refusing = self.refusing.lock().unpoisoned().take();
        refusing.map_or_else(|| self.finish(Listener::Closed), RefusingSession::close)
    }
}
