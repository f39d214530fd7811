//! A session whose connection can be replaced. Its declarations are then repeated, and its queries in flight end
//! without a reply, as when zenoh reconnects.

use std::collections::HashSet;
use std::fmt;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, RwLock, Weak};

use bytes::Bytes;
use odgm_storage_base::unpoisoned::Unpoisoned;
use odgm_transport::session::{
    Call, Congestion, Declaration, LivenessHandler, Priority, Publisher, QueryHandler, Replies, Sample,
    SampleHandler,
};
use odgm_transport::zenoh::ZenohSession;
use odgm_transport::{Error, KeyExpr, Result, Session};
use tokio::sync::watch;

use super::dial::{Connection, RUNTIME};
use super::pending::{Pending, Registry};

/// The session of a client with several endpoints.
#[derive(Debug)]
pub(crate) struct MovingSession {
    /// `None` once the session is closed.
    open: RwLock<Option<Open>>,
    moved: watch::Sender<()>,
    pub(super) registry: Registry,
    /// The size of the queries that have no outcome yet.
    pub(super) bytes_in_flight: Arc<AtomicUsize>,
}

#[derive(Debug)]
struct Open {
    current: Arc<Connection>,
    declared: Vec<Weak<dyn Movable>>,
    companions: Vec<Arc<ZenohSession>>,
}

impl MovingSession {
    pub(super) fn new(current: Arc<Connection>) -> Self {
        let open = RwLock::new(Some(Open { current, declared: Vec::new(), companions: Vec::new() }));
        MovingSession {
            open,
            moved: watch::Sender::new(()),
            registry: Registry::default(),
            bytes_in_flight: Arc::default(),
        }
    }

    /// Registers a request or a watch, for which the session moves if its node cannot serve `key`.
    pub(crate) fn pending(&self, key: &KeyExpr<'static>) -> Pending {
        self.registry.add(key.clone())
    }

    /// Returns a channel that changes after each move, when the declarations have been repeated.
    pub(crate) fn moves(&self) -> watch::Receiver<()> {
        self.moved.subscribe()
    }

    /// Closes `other` when this session closes. Returns `None` if it is closed already.
    pub(crate) fn close_together(&self, other: Arc<ZenohSession>) -> Option<()> {
        self.open.write().unpoisoned().as_mut().map(|open| open.companions.push(other))
    }

    pub(super) fn current(&self) -> Result<Arc<Connection>> {
        self.open.read().unpoisoned().as_ref().map(|open| open.current.clone()).ok_or_else(closed)
    }

    pub(super) fn move_to(&self, next: Arc<Connection>) {
        let (former, declared) = match &mut *self.open.write().unpoisoned() {
            Some(open) => (std::mem::replace(&mut open.current, next), open.declared.clone()),
            None => return,
        };
        // It closes when no sender is blocked on it. Closing it earlier would block zenoh's sending thread too.
        drop(former);
        for slot in declared.iter().filter_map(Weak::upgrade) {
            if let Err(error) = slot.declare_on(self) {
                tracing::warn!(%error, "failed to repeat a declaration after a move");
            }
        }
        self.moved.send_replace(());
    }

    fn declare<T: ?Sized + Send + Sync + 'static>(
        &self,
        declare: impl Fn(&dyn Session) -> Result<Box<T>> + Send + Sync + 'static,
    ) -> Result<Box<Handle<T>>> {
        let slot = Arc::new(Slot::<T>(Mutex::new(Some((Box::new(declare), None)))));
        if let Some(Open { declared, .. }) = &mut *self.open.write().unpoisoned() {
            declared.retain(|slot| slot.strong_count() > 0);
            declared.push(Arc::downgrade(&slot) as Weak<dyn Movable>);
        }
        slot.declare_on(self)?;
        Ok(Box::new(Handle(slot)))
    }
}

impl Session for MovingSession {
    fn call(&self, call: Call) -> Result<Replies> {
        self.current()?.call(call)
    }

    fn serve(
        &self,
        key: &KeyExpr<'static>,
        complete: bool,
        handler: QueryHandler,
    ) -> Result<Box<dyn Declaration>> {
        let key = key.clone();
        Ok(self.declare(move |session| session.serve(&key, complete, handler.clone()))?)
    }

    fn publish(&self, sample: Sample, priority: Priority, congestion: Congestion) -> Result<()> {
        self.current()?.publish(sample, priority, congestion)
    }

    fn publisher(
        &self,
        key: &KeyExpr<'static>,
        priority: Priority,
        congestion: Congestion,
    ) -> Result<Box<dyn Publisher>> {
        let key = key.clone();
        Ok(self.declare(move |session| session.publisher(&key, priority, congestion))?)
    }

    fn subscribe(&self, key: &KeyExpr<'static>, handler: SampleHandler) -> Result<Box<dyn Declaration>> {
        let key = key.clone();
        Ok(self.declare(move |session| session.subscribe(&key, handler.clone()))?)
    }

    fn announce(&self, key: &KeyExpr<'static>) -> Result<Box<dyn Declaration>> {
        let key = key.clone();
        Ok(self.declare(move |session| session.announce(&key))?)
    }

    fn watch(&self, key: &KeyExpr<'static>, handler: LivenessHandler) -> Result<Box<dyn Declaration>> {
        let (key, tokens) = (key.clone(), Arc::new(Mutex::new(HashSet::new())));
        Ok(self.declare(move |session| {
            // The next node reports the tokens that still exist.
            let former: Vec<_> = tokens.lock().unpoisoned().drain().collect();
            former.into_iter().for_each(|token| handler(token, false));
            let (tokens, handler) = (tokens.clone(), handler.clone());
            let remember = move |token: KeyExpr<'static>, is_alive| {
                match is_alive {
                    true => tokens.lock().unpoisoned().insert(token.clone()),
                    false => tokens.lock().unpoisoned().remove(&token),
                };
                handler(token, is_alive);
            };
            session.watch(&key, Arc::new(remember))
        })?)
    }

    fn has_login(&self) -> bool {
        self.current().is_ok_and(|current| current.has_login())
    }

    fn user(&self) -> Option<String> {
        self.current().ok()?.user()
    }

    fn is_client(&self) -> bool {
        self.current().is_ok_and(|current| current.is_client())
    }

    fn connections(&self) -> usize {
        self.current().map_or(0, |current| current.connections())
    }

    fn close(&self) -> Result<()> {
        let Some(open) = self.open.write().unpoisoned().take() else { return Ok(()) };
        self.registry.close();
        open.companions.into_iter().for_each(|other| open.current.close_together(other));
        let closed = open.current.close();
        open.declared.iter().filter_map(Weak::upgrade).for_each(|slot| slot.close());
        closed
    }
}

impl Drop for MovingSession {
    fn drop(&mut self) {
        drop(self.close());
    }
}

fn closed() -> Error {
    Error::Session("the session is closed".into())
}

/// A [`Slot`] of any type.
trait Movable: Send + Sync {
    fn declare_on(&self, session: &MovingSession) -> Result<()>;
    /// Drops the handler, which tells its owner that the session is closed.
    fn close(&self);
}

/// How a declaration is made, and its instance on the current connection.
type Declared<T> = (Box<dyn Fn(&dyn Session) -> Result<Box<T>> + Send + Sync>, Option<Arc<T>>);

struct Slot<T: ?Sized>(Mutex<Option<Declared<T>>>);

impl<T: ?Sized + Send + Sync + 'static> Movable for Slot<T> {
    fn declare_on(&self, session: &MovingSession) -> Result<()> {
        if let Some((declare, instance)) = &mut *self.0.lock().unpoisoned() {
            let former = instance.replace(declare(&**session.current()?)?.into());
            // Undeclaring can block on a frozen node.
            former.into_iter().for_each(|former| drop(RUNTIME.spawn_blocking(|| drop(former))));
        }
        Ok(())
    }

    fn close(&self) {
        *self.0.lock().unpoisoned() = None;
    }
}

struct Handle<T: ?Sized>(Arc<Slot<T>>);

impl<T: ?Sized> Handle<T> {
    fn instance(&self) -> Option<Arc<T>> {
        self.0.0.lock().unpoisoned().as_ref()?.1.clone()
    }
}

impl<T: ?Sized> fmt::Debug for Handle<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Handle")
    }
}

impl Declaration for Handle<dyn Declaration> {}

impl Publisher for Handle<dyn Publisher> {
    fn put(&self, payload: Bytes) -> Result<()> {
        self.instance().ok_or_else(closed)?.put(payload)
    }

    fn has_subscribers(&self) -> bool {
        self.instance().is_some_and(|publisher| publisher.has_subscribers())
    }
}
