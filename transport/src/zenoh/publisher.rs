//! A declared publisher that tracks whether it has subscribers.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use zenoh::Wait;

use super::error::session_error;
use crate::relay::protection::subscriptions::Subscriptions;
use crate::session::Publisher;
use crate::unpoisoned::Unpoisoned;
use crate::{KeyExpr, Result};

/// How long a publisher is assumed to have subscribers while none is known. zenoh learns of subscribers only
/// some time after the publisher is declared, and again after their connection is lost.
const SUBSCRIBERS_UNKNOWN: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct ZenohPublisher {
    publisher: zenoh::pubsub::Publisher<'static>,
    /// Time at which the publisher was declared or last had subscribers.
    heard: Mutex<Instant>,
    /// Those of the relay, which are much quicker to ask than zenoh.
    subscriptions: Option<Arc<Subscriptions>>,
    /// Their version at the last question, and whether any matched.
    matched: Mutex<Option<(u64, bool)>>,
}

impl ZenohPublisher {
    pub(super) fn new(
        publisher: zenoh::pubsub::Publisher<'static>,
        subscriptions: Option<Arc<Subscriptions>>,
    ) -> Self {
        ZenohPublisher {
            publisher,
            heard: Mutex::new(Instant::now()),
            subscriptions,
            matched: Mutex::default(),
        }
    }

    /// Returns the subscriptions with their version, if all are known.
    fn known(&self) -> Option<(&Subscriptions, u64)> {
        self.subscriptions.as_deref().and_then(|all| Some((all, all.version()?)))
    }
}

impl Publisher for ZenohPublisher {
    fn put(&self, payload: Bytes) -> Result<()> {
        self.publisher.put(payload).wait().map_err(session_error)
    }

    fn has_subscribers(&self) -> bool {
        let mut heard = self.heard.lock().unpoisoned();
        if let Some((all, version)) = self.known() {
            let mut matched = self.matched.lock().unpoisoned();
            matched.take_if(|(asked, _)| *asked != version);
            let (_, is_matched) =
                *matched.get_or_insert_with(|| (version, all.matches(self.publisher.key_expr())));
            if is_matched {
                *heard = Instant::now();
            }
            return is_matched;
        }
        // The status is available immediately. A blocking wait would first take the thread out of its
        // runtime.
        let status = self.publisher.matching_status().into_future().now_or_never();
        if status.is_some_and(|status| status.is_ok_and(|status| !status.matching())) {
            return heard.elapsed() < SUBSCRIBERS_UNKNOWN;
        }
        *heard = Instant::now();
        true
    }

    fn may_be_wanted(&self, key: &KeyExpr<'_>) -> bool {
        self.known().is_none_or(|(all, _)| all.matches(key))
    }
}
