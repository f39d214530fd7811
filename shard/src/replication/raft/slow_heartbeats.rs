//! Answers to heartbeats that take longer than the heartbeat interval.
//!
//! openraft waits one interval for the answer to a heartbeat, and then sends the next. On a slow link or a busy machine it
//! would never see an answer, and a group whose replicas are all connected would lose one leader after the other. So an
//! answer that is late for its own heartbeat is passed on as the answer to the current one.
//!
//! openraft then overestimates how recently it heard from the follower. That affects only when it gives up its leadership:
//! reads are confirmed by the true times, see [`lease`](super::lease).

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::timer::BoxFuture;
use openraft::raft::StreamAppendError;
use openraft_rt::Instant;

use super::pipeline::Answer;
use crate::runtime::Runtime;

struct Heartbeat<R: Runtime> {
    sent: R::Instant,
    answer: BoxFuture<'static, Answer<R>>,
}

/// The heartbeats to one follower that are in flight, oldest first.
pub(crate) struct HeartbeatsInFlight<R: Runtime> {
    heartbeats: Mutex<VecDeque<Heartbeat<R>>>,
    /// How long an answer is waited for.
    pub(crate) timeout: Duration,
}

impl<R: Runtime> HeartbeatsInFlight<R> {
    pub(crate) fn new(timeout: Duration) -> Arc<Self> {
        Arc::new(HeartbeatsInFlight { heartbeats: Mutex::default(), timeout })
    }

    /// Adds a heartbeat that was just sent. The result completes with its answer, or with the next one that arrives for an
    /// earlier heartbeat. The previous result must have been dropped.
    pub(crate) fn add(
        self: &Arc<Self>,
        answer: BoxFuture<'static, Answer<R>>,
    ) -> BoxFuture<'static, Answer<R>> {
        let mut heartbeats = self.heartbeats.lock().unpoisoned();
        // Answers that have arrived already are not passed on, or every later one would be a heartbeat behind.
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
            // openraft would take a conflict as one at the position of the current heartbeat.
            if index + 1 == count || matches!(answer, Ok(Ok(_) | Err(StreamAppendError::HigherVote(_)))) {
                return Poll::Ready(answer);
            }
        }
        Poll::Pending
    }
}
