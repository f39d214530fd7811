//! A query whose caller stops waiting when the client moves, even if the query is still being sent.
//!
//! zenoh blocks a sender while the buffers of its link are full, and closing the session does not release it
//! (zenoh-transport, `drain` in pipeline.rs). A query that may block is therefore sent from another thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use odgm_transport::session::{Call, Replies, Reply};
use odgm_transport::{Result, Session};
use tokio::sync::watch;

use super::dial::RUNTIME;
use super::session::MovingSession;

/// The buffers of a link hold at least this much.
const BUFFERED_BYTES: usize = 256 << 10;

/// A query in flight.
pub(crate) struct Exchange {
    replies: Option<Replies>,
    moving: Option<(watch::Receiver<()>, InFlight)>,
}

/// Counts the bytes of a query until it is dropped.
struct InFlight(Arc<AtomicUsize>, usize);

impl Exchange {
    /// Sends a query on the client's own session, or on a direct route.
    pub(crate) async fn start(
        session: &Arc<dyn Session>,
        moving: Option<&MovingSession>,
        call: Call,
    ) -> Result<Self> {
        let Some(moving) = moving else {
            return Ok(Exchange { replies: Some(session.call(call)?), moving: None });
        };
        let bytes = [&call.payload, &call.attachment].into_iter().flatten().map(Bytes::len).sum();
        let fits = moving.bytes_in_flight.fetch_add(bytes, Ordering::Relaxed) + bytes <= BUFFERED_BYTES;
        let (mut moves, in_flight) = (moving.moves(), InFlight(moving.bytes_in_flight.clone(), bytes));
        let (replies, in_flight) = if fits {
            (session.call(call), in_flight)
        } else {
            let session = session.clone();
            tokio::select! {
                sent = RUNTIME.spawn_blocking(move || (session.call(call), in_flight)) => {
                    sent.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
                }
                _ = moves.changed() => return Ok(Exchange { replies: None, moving: None }),
            }
        };
        Ok(Exchange { replies: Some(replies?), moving: Some((moves, in_flight)) })
    }

    /// Returns the next reply, or `None` when the query has ended or the client has moved.
    pub(crate) async fn next(&mut self) -> Option<Reply> {
        let replies = self.replies.as_mut()?;
        let Some((moves, _)) = &mut self.moving else { return replies.next().await };
        tokio::select! {
            biased;
            reply = replies.next() => reply,
            _ = moves.changed() => None,
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}
