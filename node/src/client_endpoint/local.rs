//! The subscribers inside the node. zenoh does not deliver a session's samples to its own subscribers, so
//! the endpoint delivers them here.

use std::fmt;
use std::sync::{Arc, RwLock, Weak};

use bytes::Bytes;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::{Declaration, Publisher, Sample, SampleHandler};
use odgm_transport::{KeyExpr, Result};

/// The subscriptions of the clients inside the node.
#[derive(Debug, Default)]
pub(super) struct LocalSubscribers(RwLock<Vec<Weak<Subscription>>>);

struct Subscription {
    key: KeyExpr<'static>,
    handler: SampleHandler,
}

impl LocalSubscribers {
    /// Adds a subscription, which lasts as long as `remote`, the same subscription at other nodes.
    pub(super) fn add(
        self: &Arc<Self>,
        key: KeyExpr<'static>,
        handler: SampleHandler,
        remote: Box<dyn Declaration>,
    ) -> Box<dyn Declaration> {
        let local = Arc::new(Subscription { key, handler });
        self.0.write().unpoisoned().push(Arc::downgrade(&local));
        Box::new(Subscribed { subscribers: self.clone(), local, _remote: remote })
    }

    pub(super) fn deliver(&self, sample: &Sample) {
        let subscriptions = self.0.read().unpoisoned();
        let all = subscriptions.iter().filter_map(Weak::upgrade);
        all.filter(|it| odgm_transport::intersects(&it.key, &sample.key))
            .for_each(|it| (it.handler)(sample.clone()));
    }

    fn any(&self, key: &KeyExpr<'_>) -> bool {
        self.0
            .read()
            .unpoisoned()
            .iter()
            .filter_map(Weak::upgrade)
            .any(|it| odgm_transport::intersects(&it.key, key))
    }
}

struct Subscribed {
    subscribers: Arc<LocalSubscribers>,
    local: Arc<Subscription>,
    _remote: Box<dyn Declaration>,
}

impl Declaration for Subscribed {}

impl fmt::Debug for Subscribed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Subscribed({})", self.local.key)
    }
}

impl Drop for Subscribed {
    fn drop(&mut self) {
        let own = Arc::downgrade(&self.local);
        self.subscribers.0.write().unpoisoned().retain(|other| !other.ptr_eq(&own));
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
}
