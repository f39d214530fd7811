//! The intake, called by zenoh's receiving threads. It queues a request for the shard's worker, within the
//! node's byte budget, or rejects it as `BUSY`. Never waits.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use odgm_shard_protocol::protocol::{Code, DataQuery, Plane, Refusal, ReplyEncoder, batch};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::{Query, Sample};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc, oneshot};
use uuid::Uuid;
use xxhash_rust::xxh3::Xxh3Default;

use super::budget::{Budget, Ticket};
use super::handover::{Handover, Identity, MAX_HELD, Verdict};
use super::metrics::ShardMetrics;
use super::refusal;
use crate::containment::contain;

/// Capacity of a shard's request queue.
pub(super) const QUEUE: usize = 4096;
/// Budget used by a request in addition to its payload.
pub(super) const REQUEST_OVERHEAD_BYTES: usize = 512;

/// A request as delivered by zenoh.
#[derive(Debug)]
pub(super) enum Incoming {
    /// A query on one of the planes.
    Query(Plane, Query),
    /// Requests of a batch that another partition has received.
    Parts(Plane, Vec<Query>),
    /// An advanced subscriber's query for history.
    Cache(Query),
    /// A plain put or delete.
    Sample(Sample),
    /// Completes when the commands before it are applied.
    Flush(oneshot::Sender<()>),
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
    handover: Mutex<Handover<QueuedRequest>>,
    pub(super) handover_changed: Notify,
    /// Whether the queue may exceed [`QUEUE`], because it holds the requests that a hand-over has delayed.
    has_backlog: AtomicBool,
}

impl Intake {
    pub(super) fn new(
        encoder: Arc<ReplyEncoder>,
        budget: Arc<Budget>,
        metrics: Arc<ShardMetrics>,
    ) -> (Arc<Self>, mpsc::Receiver<QueuedRequest>) {
        let (queue, jobs) = mpsc::channel(QUEUE + MAX_HELD);
        let (handover, handover_changed) = (Mutex::new(Handover::new()), Notify::new());
        (
            Arc::new(Intake {
                encoder,
                budget,
                metrics,
                queue,
                handover,
                handover_changed,
                has_backlog: AtomicBool::new(false),
            }),
            jobs,
        )
    }

    pub(super) fn offer_query(&self, plane: Plane, query: Query) {
        let bytes = query.key.len()
            + query.parameters.len()
            + query.payload.as_ref().map_or(0, |payload| payload.len())
            + query.attachment.as_ref().map_or(0, |attachment| attachment.len());
        self.offer(Incoming::Query(plane, query), bytes);
    }

    /// Returns the requests during a hand-over, because the other replica has no copy of them.
    pub(super) fn offer_parts(&self, plane: Plane, parts: Vec<Query>) -> Result<(), Vec<Query>> {
        let handover = self.handover();
        // The batch holds the budget for their bytes.
        let Some(reservation) = self.budget.reserve(0).filter(|_| handover.is_idle()) else {
            return Err(parts);
        };
        self.enqueue(QueuedRequest { incoming: Incoming::Parts(plane, parts), ticket: reservation.into() });
        Ok(())
    }

    pub(super) fn offer_cache(&self, query: Query) {
        let bytes = query.key.len() + query.parameters.len();
        self.offer(Incoming::Cache(query), bytes);
    }

    pub(super) fn offer_sample(&self, sample: Sample) {
        let bytes = sample.key.len()
            + sample.payload.as_ref().map_or(0, |payload| payload.len())
            + sample.attachment.as_ref().map_or(0, |attachment| attachment.len());
        self.offer(Incoming::Sample(sample), bytes);
    }

    /// Waits until the commands that were queued so far are applied, or have failed.
    pub(super) async fn flush(&self) {
        let ((done, flushed), ticket) = (oneshot::channel(), self.budget.reserve(0).map(Ticket::from));
        if let Some(ticket) = ticket
            && self.queue.send(QueuedRequest { incoming: Incoming::Flush(done), ticket }).await.is_ok()
        {
            let _ = flushed.await;
        }
    }

    pub(super) fn handover(&self) -> MutexGuard<'_, Handover<QueuedRequest>> {
        self.handover.lock().unpoisoned()
    }

    /// Calls [`Handover::observe`], and queues the requests that it releases.
    pub(super) fn observe(&self, term: u64, serves: bool, now: Duration) {
        let mut handover = self.handover();
        for request in handover.observe(term, serves, now) {
            self.has_backlog.store(true, Ordering::Relaxed);
            self.send(request);
        }
    }

    fn offer(&self, incoming: Incoming, bytes: usize) {
        let ticket = self.budget.reserve(bytes + REQUEST_OVERHEAD_BYTES).map(Ticket::from);
        // Held until the request is queued, so that it keeps its order relative to the steps of a hand-over.
        let mut handover = self.handover();
        let is_shared = !matches!(incoming, Incoming::Query(Plane::Near, _) | Incoming::Cache(_));
        let request = match ticket {
            Some(ticket) => QueuedRequest { incoming, ticket },
            // The other replica may serve the request, so a refusal could be false.
            None if is_shared && !handover.is_idle() => return self.count_dropped(&handover, &incoming),
            None => return self.reject(incoming),
        };
        if !is_shared {
            return self.enqueue(request);
        }
        match handover.receive(request, |request| self.identify(&request.incoming)) {
            Verdict::Serve(request) => self.enqueue(request),
            Verdict::Drop(request) => self.count_dropped(&handover, &request.incoming),
            Verdict::Held => {}
        }
    }

    /// The sender of a query notices that it has no reply, but that of a plain put cannot.
    fn count_dropped(&self, handover: &Handover<QueuedRequest>, incoming: &Incoming) {
        if matches!(incoming, Incoming::Sample(_)) && handover.drops_in_doubt() {
            self.metrics.sample_refused(&Refusal::new(Code::Unavailable, "another replica may have run it"));
        }
    }

    fn enqueue(&self, request: QueuedRequest) {
        match self.queue.max_capacity() - self.queue.capacity() {
            0 => self.has_backlog.store(false, Ordering::Relaxed),
            QUEUE.. if !self.has_backlog.load(Ordering::Relaxed) => return self.reject(request.incoming),
            _ => {}
        }
        self.send(request);
    }

    fn send(&self, request: QueuedRequest) {
        if let Err(TrySendError::Full(request) | TrySendError::Closed(request)) = self.queue.try_send(request)
        {
            self.reject(request.incoming);
        }
    }

    fn reject(&self, incoming: Incoming) {
        let (plane, query) = match incoming {
            Incoming::Query(plane, query) => (plane, query),
            Incoming::Parts(plane, parts) => {
                return parts.into_iter().for_each(|part| self.reject(Incoming::Query(plane, part)));
            }
            Incoming::Sample(_) => {
                return self.metrics.sample_refused(&refusal::busy("too many requests in flight"));
            }
            // An advanced subscriber continues with live events.
            Incoming::Cache(_) | Incoming::Flush(_) => return,
        };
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

    fn identify(&self, incoming: &Incoming) -> Identity {
        let has_rid = |parameters: &str| parameters.split(';').any(|parameter| parameter.starts_with("rid="));
        let is_repeatable = match incoming {
            Incoming::Sample(_) | Incoming::Parts(..) => false,
            Incoming::Query(Plane::Command, query) if batch::is_batch(&query.parameters) => {
                let (shard, payload) =
                    ((self.encoder.keys(), self.encoder.shard()), query.payload.clone().unwrap_or_default());
                let parsed = contain(|| {
                    batch::parse_with_partitions(
                        shard,
                        Plane::Command,
                        &query.key,
                        &query.parameters,
                        &payload,
                    )
                });
                // The other node may have run the requests for its other partitions, which this one would refuse.
                parsed.flatten().iter().all(|(batch, owners)| {
                    owners.iter().all(|owner| *owner == shard.1.partition)
                        && batch.requests.iter().all(|(_, parameters, _)| has_rid(parameters))
                })
            }
            Incoming::Query(Plane::Command, query) => has_rid(&query.parameters),
            Incoming::Query(..) | Incoming::Cache(_) | Incoming::Flush(_) => true,
        };
        Identity { fingerprint: self.fingerprint(incoming), is_repeatable }
    }

    /// Nodes compare fingerprints, so each part is hashed with an explicit length.
    fn fingerprint(&self, incoming: &Incoming) -> Option<u64> {
        let (key, parameters, encoding, payload, attachment) = match incoming {
            Incoming::Query(plane, Query { key, parameters, encoding, payload, attachment, .. }) => {
                let read = self.encoder.keys().data_query(*plane, key.as_str(), self.encoder.shard());
                if *plane == Plane::Data
                    && payload.is_none()
                    && matches!(read, Ok(Some(DataQuery::Concrete(_))))
                {
                    return None;
                }
                (key, parameters.as_str(), encoding, payload, attachment)
            }
            Incoming::Sample(Sample { key, encoding, payload, attachment, .. }) => {
                (key, if payload.is_some() { "put" } else { "delete" }, encoding, payload, attachment)
            }
            Incoming::Parts(..) | Incoming::Cache(_) | Incoming::Flush(_) => return None,
        };
        let (payload, attachment) =
            (payload.as_deref().unwrap_or_default(), attachment.as_deref().unwrap_or_default());
        let mut hasher = Xxh3Default::new();
        for part in [key.as_bytes(), parameters.as_bytes(), encoding.as_bytes(), payload, attachment] {
            hasher.update(&(part.len() as u64).to_le_bytes());
            hasher.update(part);
        }
        Some(hasher.digest())
    }
}
