//! The worker: one task per shard that takes requests from the intake and drives them concurrently.
//!
//! Reads that are drained together share one barrier and one dispatch to the blocking threads. While barriers
//! are in flight, further reads accumulate. Commands are passed to replication immediately, each in its own
//! future within this task. Every accepted request has a deadline.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft_rt::Select2;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::admit::Admitted;
use super::handler::{Finished, RequestHandler, Task};
use super::intake::QueuedRequest;
use super::request::AdmittedRead;
use crate::runtime::Runtime;

/// Maximum number of requests drained from the queue at once.
const DRAIN: usize = 256;
/// Maximum number of barriers in flight. A read never joins a barrier that started before the read arrived.
const BARRIERS: usize = 4;

/// Drives the requests of one shard.
pub(super) struct Worker<R: Runtime> {
    handler: Arc<RequestHandler<R>>,
    queue: mpsc::Receiver<QueuedRequest>,
    in_flight: FuturesUnordered<Task>,
    /// Linearizable reads waiting for a barrier to start.
    waiting: Vec<AdmittedRead<R>>,
    barriers: usize,
}

impl<R: Runtime> Worker<R> {
    pub(super) fn new(handler: Arc<RequestHandler<R>>, queue: mpsc::Receiver<QueuedRequest>) -> Self {
        let in_flight = FuturesUnordered::new();
        Worker { handler, queue, in_flight, waiting: Vec::new(), barriers: 0 }
    }

    /// Runs until the intake is dropped and all accepted requests are complete, or until `abort` is
    /// cancelled.
    pub(super) async fn run(self, abort: CancellationToken) {
        abort.run_until_cancelled_owned(self.drive()).await;
    }

    async fn drive(mut self) {
        let mut drained = Vec::new();
        let mut open = true;
        while open || !self.in_flight.is_empty() {
            if self.in_flight.is_empty() {
                open = self.queue.recv_many(&mut drained, DRAIN).await > 0;
            } else if open {
                match R::select2(self.in_flight.next(), self.queue.recv_many(&mut drained, DRAIN)).await {
                    Select2::First(finished) => self.finish(finished.unwrap_or_default()),
                    Select2::Second(taken) => open = taken > 0,
                }
            } else {
                let finished = self.in_flight.next().await;
                self.finish(finished.unwrap_or_default());
            }
            // Include requests that arrived in the meantime, so that they share the barrier.
            while drained.len() < DRAIN {
                let Ok(request) = self.queue.try_recv() else { break };
                drained.push(request);
            }
            self.take(&mut drained);
        }
    }

    fn take(&mut self, drained: &mut Vec<QueuedRequest>) {
        let mut local = Vec::new();
        for request in drained.drain(..) {
            self.begin(self.handler.admit(request), &mut local);
        }
        if !local.is_empty() {
            let horizon = super::horizon::local(&*self.handler.state, &self.handler.deadlines);
            self.in_flight.extend(self.handler.clone().serve(local, horizon));
        }
        if !self.waiting.is_empty() && self.barriers < BARRIERS {
            self.barriers += 1;
            let reads = std::mem::take(&mut self.waiting);
            self.in_flight.push(Box::pin(self.handler.clone().after_barrier(reads)));
        }
    }

    /// Starts a request, or collects it with the reads that need a barrier or with the `local` ones.
    fn begin(&mut self, admitted: Admitted<R>, local: &mut Vec<AdmittedRead<R>>) {
        match admitted {
            Admitted::Nothing => {}
            Admitted::Read(read) if read.linearizable => self.waiting.push(read),
            Admitted::Read(read) => local.push(read),
            Admitted::Batch(requests) => requests.into_iter().for_each(|request| self.begin(request, local)),
            Admitted::Task(task) => self.in_flight.push(task),
        }
    }

    fn finish(&mut self, finished: Finished) {
        self.barriers -= usize::from(finished.barrier);
        self.in_flight.extend(finished.next);
    }
}
