//! A declared publisher, which knows whether anybody subscribes.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use zenoh::Wait;

use super::error::session_error;
use crate::Result;
use crate::session::Publisher;
use crate::unpoisoned::Unpoisoned;

/// How long a publisher counts as subscribed to without a known subscriber: zenoh learns of them only after it was declared,
/// and again after their connection was lost.
const SUBSCRIBERS_UNKNOWN: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct ZenohPublisher {
    publisher: zenoh::pubsub::Publisher<'static>,
    /// When it was declared, or last had subscribers.
    heard: Mutex<Instant>,
}

impl ZenohPublisher {
    pub(super) fn new(publisher: zenoh::pubsub::Publisher<'static>) -> Self {
        ZenohPublisher { publisher, heard: Mutex::new(Instant::now()) }
    }
}

impl Publisher for ZenohPublisher {
    fn put(&self, payload: Bytes) -> Result<()> {
        self.publisher.put(payload).wait().map_err(session_error)
    }

    fn has_subscribers(&self) -> bool {
        let mut heard = self.heard.lock().unpoisoned();
        // Known at once. To wait for it would take the thread from its runtime first.
        let status = self.publisher.matching_status().into_future().now_or_never();
        if status.is_some_and(|status| status.is_ok_and(|status| !status.matching())) {
            return heard.elapsed() < SUBSCRIBERS_UNKNOWN;
        }
        *heard = Instant::now();
        true
    }
}
