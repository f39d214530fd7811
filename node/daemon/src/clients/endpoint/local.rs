//! The subscribers inside the node. zenoh does not deliver a session's samples to its own subscribers, so
//! the endpoint delivers them here.

use std::fmt;
use std::sync::{Arc, RwLock, Weak};

use bytes::Bytes;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_storage::unwind::fatal;
use odgm_transport::session::{Declaration, Publisher, Sample, SampleHandler};
use odgm_transport::{KeyExpr, Result, intersects};

/// The subscriptions of the clients inside the node. Those with the same key share one subscription at other nodes,
/// and so one copy of each sample.
#[derive(Debug, Default)]
pub(super) struct LocalSubscribers(RwLock<Vec<Topic>>);

/// The subscriptions of one key. It exists while there is one.
struct Topic {
    key: KeyExpr<'static>,
    handlers: Arc<Handlers>,
    remote: Weak<dyn Declaration>,
}

#[derive(Default)]
struct Handlers(RwLock<Vec<SampleHandler>>);

impl LocalSubscribers {
    /// Adds a subscription. `subscribe` declares one at the other nodes, if its key has none yet.
    pub(super) fn add(
        self: &Arc<Self>,
        key: &KeyExpr<'static>,
        handler: SampleHandler,
        subscribe: impl FnOnce(SampleHandler) -> Result<Box<dyn Declaration>>,
    ) -> Result<Box<dyn Declaration>> {
        let share = |topic: &Topic| Some((topic.handlers.clone(), topic.remote.upgrade()?));
        let shared = self.0.read().unpoisoned().iter().filter(|topic| topic.key == *key).find_map(share);
        // Declaring may block, so no lock is held. Concurrent first subscriptions then each have their own topic.
        let (handlers, remote) = match shared {
            Some(shared) => shared,
            None => {
                let handlers = Arc::new(Handlers::default());
                let receiving = handlers.clone();
                let remote = Arc::from(subscribe(Arc::new(move |sample| receiving.deliver(&sample)))?);
                let topic =
                    Topic { key: key.clone(), handlers: handlers.clone(), remote: Arc::downgrade(&remote) };
                self.0.write().unpoisoned().push(topic);
                (handlers, remote)
            }
        };
        handlers.0.write().unpoisoned().push(handler.clone());
        Ok(Box::new(Subscribed { subscribers: self.clone(), handlers, handler, remote: Some(remote) }))
    }

    pub(super) fn deliver(&self, sample: &Sample) {
        let topics = self.0.read().unpoisoned();
        topics
            .iter()
            .filter(|it| intersects(&it.key, &sample.key))
            .for_each(|it| it.handlers.deliver(sample));
    }

    fn any(&self, key: &KeyExpr<'_>) -> bool {
        self.0.read().unpoisoned().iter().any(|topic| intersects(&topic.key, key))
    }
}

impl Handlers {
    fn deliver(&self, sample: &Sample) {
        self.0.read().unpoisoned().iter().for_each(|handler| handler(sample.clone()));
    }
}

struct Subscribed {
    subscribers: Arc<LocalSubscribers>,
    handlers: Arc<Handlers>,
    handler: SampleHandler,
    /// Taken on drop.
    remote: Option<Arc<dyn Declaration>>,
}

impl Declaration for Subscribed {}

impl Drop for Subscribed {
    fn drop(&mut self) {
        self.handlers.0.write().unpoisoned().retain(|other| !Arc::ptr_eq(other, &self.handler));
        fatal(|| drop(self.remote.take()));
        self.subscribers.0.write().unpoisoned().retain(|topic| topic.remote.strong_count() > 0);
    }
}

impl fmt::Debug for Subscribed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Subscribed")
    }
}

impl fmt::Debug for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Topic({})", self.key)
    }
}

/// A publisher that also counts the local subscribers.
#[derive(Debug)]
pub(super) struct EndpointPublisher {
    pub(super) key: KeyExpr<'static>,
    pub(super) remote: Box<dyn Publisher>,
    pub(super) local: Arc<LocalSubscribers>,
}

impl Publisher for EndpointPublisher {
    fn put(&self, payload: Bytes) -> Result<()> {
        self.remote.put(payload)
    }

    fn has_subscribers(&self) -> bool {
        self.remote.has_subscribers() || self.local.any(&self.key)
    }

    fn may_be_wanted(&self, key: &KeyExpr<'_>) -> bool {
        self.remote.may_be_wanted(key) || self.local.any(key)
    }
}
