//! A declaration that outlives the listener on which it was made.

use std::collections::HashSet;
use std::fmt;
use std::sync::{Arc, Mutex, RwLock};

use bytes::Bytes;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::{Declaration, LivenessHandler, Publisher};
use odgm_transport::{KeyExpr, OwnedKeyExpr, Result, Session};

/// The kinds of declaration that the endpoint treats differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Undeclared before its session closes.
    Publisher,
    /// Declared only on the listener: it reports what this node's clients see.
    Watch,
    Other,
}

/// A [`Slot`] of any type.
pub(super) trait Redeclare: Send + Sync + fmt::Debug {
    fn kind(&self) -> Kind;
    /// Repeats the declaration on a new listener.
    fn declare_on(&self, listener: &dyn Session) -> Result<()>;
    /// Removes the declaration from the listener, and optionally from the dialer.
    fn undeclare(&self, from_dialer: bool);
}

type Declare<T> = dyn Fn(&dyn Session) -> Result<Box<T>> + Send + Sync;

/// How to make a declaration, and its instances on the current sessions.
pub(super) struct Slot<T: ?Sized> {
    kind: Kind,
    declare: Box<Declare<T>>,
    on_listener: RwLock<Option<Box<T>>>,
    on_dialer: RwLock<Option<Box<T>>>,
}

impl<T: ?Sized> Slot<T> {
    pub(super) fn new(
        kind: Kind,
        declare: Box<Declare<T>>,
        on_listener: Option<Box<T>>,
        on_dialer: Option<Box<T>>,
    ) -> Arc<Self> {
        Arc::new(Slot { kind, declare, on_listener: on_listener.into(), on_dialer: on_dialer.into() })
    }
}

/// Drops the previous instance after releasing the lock, because undeclaring may block.
fn replace<T: ?Sized>(place: &RwLock<Option<Box<T>>>, instance: Option<Box<T>>) {
    let previous = std::mem::replace(&mut *place.write().unpoisoned(), instance);
    drop(previous);
}

impl<T: ?Sized> fmt::Debug for Slot<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.kind.fmt(f)
    }
}

impl<T: ?Sized + Send + Sync> Redeclare for Slot<T> {
    fn kind(&self) -> Kind {
        self.kind
    }

    fn declare_on(&self, listener: &dyn Session) -> Result<()> {
        replace(&self.on_listener, Some((self.declare)(listener)?));
        Ok(())
    }

    fn undeclare(&self, from_dialer: bool) {
        replace(&self.on_listener, None);
        if from_dialer {
            replace(&self.on_dialer, None);
        }
    }
}

/// The owner's handle. Dropping it undeclares every instance.
#[derive(Debug)]
pub(super) struct Declared<T: ?Sized>(pub(super) Arc<Slot<T>>);

impl<T: ?Sized> Declared<T> {
    /// Adds an instance that was declared on the dialer separately.
    pub(super) fn with(self, on_dialer: Option<Box<T>>) -> Self {
        replace(&self.0.on_dialer, on_dialer);
        self
    }
}

impl Declaration for Declared<dyn Declaration> {}

impl Publisher for Declared<dyn Publisher> {
    fn put(&self, payload: Bytes) -> Result<()> {
        [&self.0.on_dialer, &self.0.on_listener].into_iter().try_for_each(|place| {
            place.read().unpoisoned().as_ref().map_or(Ok(()), |publisher| publisher.put(payload.clone()))
        })
    }

    fn has_subscribers(&self) -> bool {
        [&self.0.on_dialer, &self.0.on_listener].into_iter().any(|place| {
            place.read().unpoisoned().as_ref().is_some_and(|publisher| publisher.has_subscribers())
        })
    }

    fn may_be_wanted(&self, key: &KeyExpr<'_>) -> bool {
        let on_listener =
            self.0.on_listener.read().unpoisoned().as_ref().is_some_and(|it| it.may_be_wanted(key));
        on_listener || self.0.on_dialer.read().unpoisoned().as_ref().is_some_and(|it| it.has_subscribers())
    }
}

/// Returns a function that declares a liveliness watch. No listener sees a token disappear between two
/// listeners, so each new watch first reports all known tokens as gone.
pub(super) fn watch(
    key: KeyExpr<'static>,
    handler: LivenessHandler,
) -> impl Fn(&dyn Session) -> Result<Box<dyn Declaration>> + Send + Sync {
    let alive: Arc<Mutex<HashSet<OwnedKeyExpr>>> = Arc::default();
    move |session| {
        let before = std::mem::take(&mut *alive.lock().unpoisoned());
        before.into_iter().for_each(|key| handler(key.into(), false));
        let (alive, handler) = (alive.clone(), handler.clone());
        let record: LivenessHandler = Arc::new(move |key, is_alive| {
            let (mut alive, token) = (alive.lock().unpoisoned(), OwnedKeyExpr::from(key.clone()));
            if is_alive {
                alive.insert(token)
            } else {
                alive.remove(&token)
            };
            drop(alive);
            handler(key, is_alive);
        });
        session.watch(&key, record)
    }
}
