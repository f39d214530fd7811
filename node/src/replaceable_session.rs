//! A session that can be replaced while in use. Its declarations are redeclared on the replacement.

use std::collections::HashSet;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, RwLock, Weak};

use bytes::Bytes;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::{
    Call, Congestion, Declaration, LivenessHandler, Priority, Publisher, QueryHandler, Replies, Sample,
    SampleHandler,
};
use odgm_transport::{Error, KeyExpr, OwnedKeyExpr, Result, Session};

/// During a replacement there is no session. New declarations are deferred until the next session, and
/// publications are lost, as they are for disconnected clients.
#[derive(Debug)]
pub(crate) struct ReplaceableSession {
    current: RwLock<Current>,
    /// The declarations that are still alive are redeclared on every session. Locked before `current`.
    declared: Mutex<Vec<Weak<dyn Redeclarable>>>,
}

#[derive(Debug, Clone)]
enum Current {
    Open(Arc<dyn Session>),
    Replacing,
    Closed,
}

impl Current {
    fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Current::Open(one), Current::Open(other)) => Arc::ptr_eq(one, other),
            (one, other) => std::mem::discriminant(one) == std::mem::discriminant(other),
        }
    }
}

/// A declaration that is redeclared on each session.
trait Redeclarable: Send + Sync + fmt::Debug {
    fn renew(&self, session: &dyn Session) -> Result<()>;
    fn end(&self);
    /// Whether the declaration sends data. zenoh reports errors if such a declaration outlives its session.
    fn sends(&self) -> bool;
}

type Declare<T> = dyn Fn(&dyn Session) -> Result<Box<T>> + Send + Sync;

struct Slot<T: ?Sized> {
    sends: bool,
    declare: Box<Declare<T>>,
    /// The declaration on the current session.
    made: RwLock<Option<Box<T>>>,
}

impl<T: ?Sized> Slot<T> {
    fn set(&self, made: Option<Box<T>>) {
        let before = std::mem::replace(&mut *self.made.write().unpoisoned(), made);
        drop(before);
    }
}

impl<T: ?Sized> fmt::Debug for Slot<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Slot")
    }
}

impl<T: ?Sized + Send + Sync> Redeclarable for Slot<T> {
    fn renew(&self, session: &dyn Session) -> Result<()> {
        self.set(Some((self.declare)(session)?));
        Ok(())
    }

    fn end(&self) {
        self.set(None);
    }

    fn sends(&self) -> bool {
        self.sends
    }
}

#[derive(Debug)]
struct Renewable<T: ?Sized>(Arc<Slot<T>>);

impl Declaration for Renewable<dyn Declaration> {}

impl Publisher for Renewable<dyn Publisher> {
    fn put(&self, payload: Bytes) -> Result<()> {
        let made = self.0.made.read().unpoisoned();
        made.as_ref().map_or(Ok(()), |publisher| publisher.put(payload))
    }

    fn has_subscribers(&self) -> bool {
        let made = self.0.made.read().unpoisoned();
        made.as_ref().is_some_and(|publisher| publisher.has_subscribers())
    }
}

impl ReplaceableSession {
    pub(crate) fn new(first: Arc<dyn Session>) -> Arc<Self> {
        Arc::new(ReplaceableSession {
            current: RwLock::new(Current::Open(first)),
            declared: Mutex::default(),
        })
    }

    /// Closes the session so that it can be replaced. Returns `false` if no session was open.
    pub(crate) fn pause(&self) -> bool {
        let mut current = self.current.write().unpoisoned();
        let Current::Open(session) = &*current else { return false };
        let session = session.clone();
        *current = Current::Replacing;
        drop(current);
        let end = |of: fn(&dyn Redeclarable) -> bool| {
            let declared: Vec<_> = self.declared().iter().filter_map(Weak::upgrade).collect();
            declared.iter().filter(|slot| of(&***slot)).for_each(|slot| slot.end());
        };
        end(|slot| slot.sends());
        if let Err(error) = session.close() {
            tracing::debug!(%error, "failed to close the session that is being replaced");
        }
        end(|_| true);
        true
    }

    /// Resumes with a new session.
    ///
    /// # Errors
    /// Fails if a declaration fails on the new session. The new session is closed in that case, and also if
    /// `self` has been closed in the meantime.
    pub(crate) fn resume(&self, next: Arc<dyn Session>) -> Result<()> {
        let mut declared = self.declared();
        declared.retain(|slot| slot.strong_count() > 0);
        let renewed = declared.iter().filter_map(Weak::upgrade).try_for_each(|slot| slot.renew(&*next));
        let mut current = self.current.write().unpoisoned();
        if matches!(*current, Current::Closed) {
            return next.close();
        }
        if renewed.is_ok() {
            *current = Current::Open(next);
            return renewed;
        }
        next.close().and(renewed)
    }

    fn current(&self) -> Current {
        self.current.read().unpoisoned().clone()
    }

    fn declared(&self) -> MutexGuard<'_, Vec<Weak<dyn Redeclarable>>> {
        self.declared.lock().unpoisoned()
    }

    fn declare<T: ?Sized + Send + Sync + 'static>(
        &self,
        sends: bool,
        declare: impl Fn(&dyn Session) -> Result<Box<T>> + Send + Sync + 'static,
    ) -> Result<Renewable<T>> {
        let (made, mut declared) = loop {
            let session = self.current();
            // Declare outside the lock, so that shards that start together do not block each other.
            let made = match &session {
                Current::Open(session) => Some(declare(&**session)),
                Current::Replacing => None,
                Current::Closed => return Err(closed()),
            };
            let declared = self.declared();
            if self.current().is(&session) {
                break (made.transpose()?, declared);
            }
        };
        let slot = Arc::new(Slot { sends, declare: Box::new(declare), made: RwLock::new(made) });
        if declared.len() == declared.capacity() {
            declared.retain(|slot| slot.strong_count() > 0);
        }
        let renewed: Weak<dyn Redeclarable> = Arc::downgrade(&(slot.clone() as Arc<dyn Redeclarable>));
        declared.push(renewed);
        Ok(Renewable(slot))
    }
}

fn closed() -> Error {
    Error::Session("the session is closed".into())
}

impl Session for ReplaceableSession {
    fn call(&self, call: Call) -> Result<Replies> {
        match self.current() {
            Current::Open(session) => session.call(call),
            Current::Replacing => Err(Error::Session("the session is being replaced".into())),
            Current::Closed => Err(closed()),
        }
    }

    fn serve(
        &self,
        key: &KeyExpr<'static>,
        complete: bool,
        handler: QueryHandler,
    ) -> Result<Box<dyn Declaration>> {
        let key = key.clone();
        Ok(Box::new(self.declare(false, move |session| session.serve(&key, complete, handler.clone()))?))
    }

    fn publish(&self, sample: Sample, priority: Priority, congestion: Congestion) -> Result<()> {
        match self.current() {
            Current::Open(session) => session.publish(sample, priority, congestion),
            Current::Replacing => Ok(()),
            Current::Closed => Err(closed()),
        }
    }

    fn publisher(
        &self,
        key: &KeyExpr<'static>,
        priority: Priority,
        congestion: Congestion,
    ) -> Result<Box<dyn Publisher>> {
        let key = key.clone();
        Ok(Box::new(self.declare(true, move |session| session.publisher(&key, priority, congestion))?))
    }

    fn subscribe(&self, key: &KeyExpr<'static>, handler: SampleHandler) -> Result<Box<dyn Declaration>> {
        let key = key.clone();
        Ok(Box::new(self.declare(false, move |session| session.subscribe(&key, handler.clone()))?))
    }

    fn announce(&self, key: &KeyExpr<'static>) -> Result<Box<dyn Declaration>> {
        let key = key.clone();
        Ok(Box::new(self.declare(false, move |session| session.announce(&key))?))
    }

    fn watch(&self, key: &KeyExpr<'static>, handler: LivenessHandler) -> Result<Box<dyn Declaration>> {
        let key = key.clone();
        let alive: Arc<Mutex<HashSet<OwnedKeyExpr>>> = Arc::default();
        let declare = move |session: &dyn Session| {
            // Neither session sees a token that is withdrawn during the replacement.
            let before = std::mem::take(&mut *alive.lock().unpoisoned());
            before.into_iter().for_each(|key| handler(key.into(), false));
            let (alive, handler) = (alive.clone(), handler.clone());
            let note: LivenessHandler = Arc::new(move |key, is_alive| {
                let (mut alive, known) = (alive.lock().unpoisoned(), OwnedKeyExpr::from(key.clone()));
                if is_alive {
                    alive.insert(known)
                } else {
                    alive.remove(&known)
                };
                drop(alive);
                handler(key, is_alive);
            });
            session.watch(&key, note)
        };
        Ok(Box::new(self.declare(false, declare)?))
    }

    fn close(&self) -> Result<()> {
        let mut current = self.current.write().unpoisoned();
        let before = std::mem::replace(&mut *current, Current::Closed);
        drop(current);
        match before {
            Current::Open(session) => session.close(),
            Current::Replacing | Current::Closed => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use odgm_transport::sim::SimNetwork;
    use odgm_transport::timer::TokioTimer;

    use super::*;

    const LONG: Duration = Duration::from_secs(10);

    fn key(text: &str) -> KeyExpr<'static> {
        KeyExpr::try_from(text.to_owned()).unwrap()
    }

    /// Replies with the declared key.
    fn answer(with: &'static str) -> QueryHandler {
        Arc::new(move |query| {
            let sample = Sample {
                key: key(with),
                payload: Some(with.into()),
                encoding: String::new(),
                attachment: None,
                timestamp: None,
            };
            query.respond(Ok(sample));
        })
    }

    async fn is_answered(session: &dyn Session, asked: &str) -> bool {
        session.call(Call::new(key(asked), LONG)).unwrap().next().await.is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn what_is_declared_is_there_on_the_next_session_too() {
        let network = SimNetwork::new(1, Arc::new(TokioTimer::current().unwrap()));
        let (client, session) = (network.session("client"), ReplaceableSession::new(network.session("one")));
        let _before = session.serve(&key("a/before"), true, answer("a/before")).unwrap();
        let dropped = session.serve(&key("a/dropped"), true, answer("a/dropped")).unwrap();
        let events = session.publisher(&key("a/events"), Priority::Events, Congestion::Drop).unwrap();
        assert!(is_answered(&*client, "a/before").await && is_answered(&*client, "a/dropped").await);

        assert!(session.pause());
        let _between = session.serve(&key("a/between"), true, answer("a/between")).unwrap();
        events.put("lost".into()).unwrap();
        drop(dropped);
        assert!(!is_answered(&*client, "a/before").await);

        session.resume(network.session("two")).unwrap();
        assert!(is_answered(&*client, "a/before").await && is_answered(&*client, "a/between").await);
        assert!(!is_answered(&*client, "a/dropped").await);
        let (tell, mut told) = tokio::sync::mpsc::unbounded_channel();
        let _heard =
            client.subscribe(&key("a/events"), Arc::new(move |sample| drop(tell.send(sample)))).unwrap();
        events.put("came".into()).unwrap();
        assert_eq!(told.recv().await.unwrap().payload.unwrap(), "came");
    }

    #[tokio::test(start_paused = true)]
    async fn who_went_between_two_sessions_is_gone() {
        let network = SimNetwork::new(1, Arc::new(TokioTimer::current().unwrap()));
        let session = ReplaceableSession::new(network.session("one"));
        let other = network.session("other");
        let (stays, goes) =
            (other.announce(&key("live/stays")).unwrap(), other.announce(&key("live/goes")).unwrap());
        let seen = Arc::new(Mutex::new(HashSet::new()));
        let noted = seen.clone();
        let note: LivenessHandler = Arc::new(move |key, is_alive| {
            let mut seen = noted.lock().unwrap();
            if is_alive {
                seen.insert(key.to_string())
            } else {
                seen.remove(key.as_str())
            };
        });
        let _watch = session.watch(&key("live/*"), note).unwrap();
        tokio::time::sleep(LONG).await;
        assert_eq!(seen.lock().unwrap().len(), 2);

        assert!(session.pause());
        drop(goes);
        session.resume(network.session("two")).unwrap();
        tokio::time::sleep(LONG).await;
        assert_eq!(*seen.lock().unwrap(), HashSet::from(["live/stays".to_owned()]));
        drop(stays);
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_that_is_closed_takes_no_other_one() {
        let network = SimNetwork::new(1, Arc::new(TokioTimer::current().unwrap()));
        let session = ReplaceableSession::new(network.session("one"));
        assert!(session.pause());
        session.close().unwrap();
        let next = network.session("two");
        session.resume(next.clone()).unwrap();
        assert!(next.announce(&key("live/two")).is_err());
        assert!(!session.pause());
    }
}
