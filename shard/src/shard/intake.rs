//! The intake, called by zenoh's receiving threads. It queues a request for the shard's worker, within the
//! node's byte budget, or rejects it as `BUSY`. Never waits.

use std::sync::Arc;

use odgm_transport::session::{Query, Sample};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use uuid::Uuid;

use super::budget::{Budget, Ticket};
use super::metrics::ShardMetrics;
use super::refusal;
use crate::protocol::{Plane, ReplyEncoder};

/// Capacity of a shard's request queue.
pub(super) const QUEUE: usize = 4096;
/// Budget used by a request in addition to its payload.
const REQUEST_OVERHEAD_BYTES: usize = 512;

/// A request as delivered by zenoh.
#[derive(Debug)]
pub(super) enum Incoming {
    /// A query on one of the planes.
    Query(Plane, Query),
    /// An advanced subscriber's query for history.
    Cache(Query),
    /// A plain put or delete.
    Sample(Sample),
}

/// A queued request with its part of the budget.
#[derive(Debug)]
pub(super) struct QueuedRequest {
    pub(super) incoming: Incoming,
    pub(super) ticket: Ticket,
}

/// The sending side of the queue.
#[derive(Debug)]
pub(super) struct Intake {
    encoder: Arc<ReplyEncoder>,
    budget: Arc<Budget>,
    metrics: Arc<ShardMetrics>,
    queue: mpsc::Sender<QueuedRequest>,
}

impl Intake {
    pub(super) fn new(
        encoder: Arc<ReplyEncoder>,
        budget: Arc<Budget>,
        metrics: Arc<ShardMetrics>,
    ) -> (Arc<Self>, mpsc::Receiver<QueuedRequest>) {
        let (queue, jobs) = mpsc::channel(QUEUE);
        (Arc::new(Intake { encoder, budget, metrics, queue }), jobs)
    }

    pub(super) fn offer_query(&self, plane: Plane, query: Query) {
        let bytes = query.key.len()
            + query.parameters.len()
            + query.payload.as_ref().map_or(0, |payload| payload.len())
            + query.attachment.as_ref().map_or(0, |attachment| attachment.len());
        if let Some(Incoming::Query(plane, query)) = self.offer(Incoming::Query(plane, query), bytes) {
            // A query with `*` may match only other partitions, which then reply to it.
            let (keys, shard, key) = (self.encoder.keys(), self.encoder.shard(), query.key.as_str());
            let others = match plane {
                Plane::Command => matches!(keys.command_target(plane, key, shard), Ok(None)),
                _ => matches!(keys.data_query(plane, key, shard), Ok(None)),
            };
            if !others {
                let refused = refusal::busy("too many requests in flight");
                self.metrics.refused(plane.name(), refused.code.name());
                self.budget.traffic().count_failure();
                let reply = refused.reply_to(&query.parameters, Uuid::new_v4);
                query.respond(reply);
            }
        }
    }

    /// A query that does not fit ends without a reply, and its subscriber continues with live events.
    pub(super) fn offer_cache(&self, query: Query) {
        let bytes = query.key.len() + query.parameters.len();
        self.offer(Incoming::Cache(query), bytes);
    }

    pub(super) fn offer_sample(&self, sample: Sample) {
        let bytes = sample.key.len()
            + sample.payload.as_ref().map_or(0, |payload| payload.len())
            + sample.attachment.as_ref().map_or(0, |attachment| attachment.len());
        if self.offer(Incoming::Sample(sample), bytes).is_some() {
            self.metrics.sample_refused("BUSY");
        }
    }

    /// Queues the request, or returns it if it does not fit.
    fn offer(&self, incoming: Incoming, bytes: usize) -> Option<Incoming> {
        let Some(ticket) = self.budget.reserve(bytes + REQUEST_OVERHEAD_BYTES).map(Ticket::from) else {
            return Some(incoming);
        };
        match self.queue.try_send(QueuedRequest { incoming, ticket }) {
            Ok(()) => None,
            Err(TrySendError::Full(job) | TrySendError::Closed(job)) => Some(job.incoming),
        }
    }
}
