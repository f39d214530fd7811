//! Handles heartbeat replies that take longer than the heartbeat interval.
//!
//! openraft waits one interval for a heartbeat reply, and then sends the next heartbeat. On a slow link or a
//! busy machine it would never see a reply, and a fully connected group would keep losing its leaders. So a
//! late reply to an earlier heartbeat is passed on as the reply to the current one.
//!
//! openraft then overestimates how recently it heard from the follower. That affects only when the leader
//! steps down: reads are confirmed with the true times, see [`lease`](super::lease).

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::timer::BoxFuture;
use openraft::raft::StreamAppendError;
use openraft_rt::Instant;

use crate::replication::raft::wire::pipeline::Answer;
use crate::runtime::Runtime;

struct Heartbeat<R: Runtime> {
    sent: R::Instant,
    answer: BoxFuture<'static, Answer<R>>,
}

/// The in-flight heartbeats to one follower, oldest first.
pub(crate) struct HeartbeatsInFlight<R: Runtime> {
    heartbeats: Mutex<VecDeque<Heartbeat<R>>>,
    /// Timeout of a reply.
    pub(crate) timeout: Duration,
}

impl<R: Runtime> HeartbeatsInFlight<R> {
    pub(crate) fn new(timeout: Duration) -> Arc<Self> {
        Arc::new(HeartbeatsInFlight { heartbeats: Mutex::default(), timeout })
    }

    /// Adds a heartbeat that was just sent. The returned future completes with its reply, or with the next
    /// reply to an earlier heartbeat. The previously returned future must have been dropped.
    pub(crate) fn add(
        self: &Arc<Self>,
        answer: BoxFuture<'static, Answer<R>>,
    ) -> BoxFuture<'static, Answer<R>> {
        let mut heartbeats = self.heartbeats.lock().unpoisoned();
        // Discard replies that have already arrived, or every later reply would lag by one heartbeat.
        let mut context = Context::from_waker(Waker::noop());
        heartbeats.retain_mut(|earlier| {
            earlier.sent.elapsed() < self.timeout && earlier.answer.as_mut().poll(&mut context).is_pending()
        });
        heartbeats.push_back(Heartbeat { sent: R::Instant::now(), answer });
        let this = self.clone();
        Box::pin(poll_fn(move |context| this.poll_answer(context)))
    }

    fn poll_answer(&self, context: &mut Context<'_>) -> Poll<Answer<R>> {
        let mut heartbeats = self.heartbeats.lock().unpoisoned();
        let count = heartbeats.len();
        for index in (0..count).rev() {
            let Poll::Ready(answer) = heartbeats[index].answer.as_mut().poll(context) else { continue };
            heartbeats.remove(index);
            // openraft would attribute a conflict to the position of the current heartbeat.
            if index + 1 == count || matches!(answer, Ok(Ok(_) | Err(StreamAppendError::HigherVote(_)))) {
                return Poll::Ready(answer);
            }
        }
        Poll::Pending
    }
}
