//! A declared publisher that tracks whether it has subscribers.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use zenoh::Wait;

use super::error::session_error;
use crate::Result;
use crate::session::Publisher;
use crate::unpoisoned::Unpoisoned;

/// How long a publisher is assumed to have subscribers while none is known. zenoh learns of subscribers only
/// some time after the publisher is declared, and again after their connection is lost.
const SUBSCRIBERS_UNKNOWN: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct ZenohPublisher {
    publisher: zenoh::pubsub::Publisher<'static>,
    /// Time at which the publisher was declared or last had subscribers.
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
        // The status is available immediately. A blocking wait would first take the thread out of its
        // runtime.
        let status = self.publisher.matching_status().into_future().now_or_never();
        if status.is_some_and(|status| status.is_ok_and(|status| !status.matching())) {
            return heard.elapsed() < SUBSCRIBERS_UNKNOWN;
        }
        *heard = Instant::now();
        true
    }
}
