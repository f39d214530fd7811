//! Gathers concurrent requests for one node into batches.
//!
//! A request is sent at once, as an ordinary query, unless several are already in flight for its node. Further
//! requests wait until the [`Depth`] admits them, but only briefly, and are then sent together. The callers drive
//! their batch themselves, so there is no background task, and a batch is abandoned with its last caller.
//!
//! Callers that get their replies together send their next requests together. So a batch that is due first lets the
//! runnable tasks join, and the request after a large batch opens the next one.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use odgm_shard_protocol::object::{CollectionName, Partition};
use odgm_shard_protocol::pace::Depth;
use odgm_shard_protocol::protocol::batch::Request;
use odgm_shard_protocol::protocol::{Plane, Refusal};
use odgm_storage_base::unpoisoned::Unpoisoned;
use odgm_transport::session::Reply;
use tokio::sync::Notify;
use tokio::time::Instant;

/// How long a request waits for others: the time that those in flight may need on a busy node, within bounds.
const DELAY_PER_REQUEST: Duration = Duration::from_micros(250);
const MIN_DELAY: Duration = Duration::from_millis(10);
const MAX_DELAY: Duration = Duration::from_millis(40);
/// Number of requests that may be in flight without delaying the next batch.
const LONE_REQUESTS: usize = 2;
/// Number of requests and of bytes at which a batch is sent.
const BATCH_REQUESTS: usize = 256;
const BATCH_BYTES: usize = 256 << 10;
/// How long requests are sent one by one after a batch was not served.
const SUSPENSION: Duration = Duration::from_secs(5);

/// The requests that may share a batch.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Destination {
    pub(super) plane: Plane,
    pub(super) collection: CollectionName,
    /// The partition whose key the batch is sent to.
    pub(super) partition: Partition,
    /// Whether the batch is also for the other partitions that its node serves.
    pub(super) is_for_node: bool,
    /// The objects that the login may use, if it may not use all.
    pub(super) pattern: Option<String>,
}

/// The outcome of a batch.
#[derive(Debug)]
pub(super) enum Outcome {
    /// One reply, if any, per request.
    Answered(Vec<Option<Reply>>),
    /// No request ran, for a reason that applies to each.
    Refused(Refusal),
    /// No request ran, but each may succeed on its own. The node may run an older version.
    Unsupported,
    /// The requests may have run.
    Unknown,
}

type Sending = BoxFuture<'static, Arc<Outcome>>;

/// How a request is sent.
pub(super) enum Turn {
    /// The caller sends it, and keeps the guard until the reply.
    Alone(InFlight),
    /// It has this position in a batch.
    Batched(Shared<Sending>, usize),
}

/// The batches of a client and its clones.
#[derive(Debug, Default)]
pub(super) struct Batcher(Mutex<HashMap<Destination, Arc<Lane>>>);

#[derive(Default)]
struct Lane(Mutex<LaneState>);

#[derive(Default)]
struct LaneState {
    /// The number of requests in flight.
    in_flight: usize,
    /// The other lanes load the same nodes, so only lone requests count as a light load.
    depth: Depth<LONE_REQUESTS>,
    /// Whether the last batch had more than [`LONE_REQUESTS`], and has not failed.
    is_busy: bool,
    /// The batch that accepts further requests.
    open: Option<OpenBatch>,
    suspended_until: Option<Instant>,
}

struct OpenBatch {
    gathered: Arc<Gathered>,
    /// Dead once all callers have left.
    sending: Option<WeakShared<Sending>>,
    requests: usize,
    bytes: usize,
}

#[derive(Default)]
struct Gathered {
    requests: Mutex<Vec<Request>>,
    is_due: Notify,
}

/// Counts requests as in flight until it is dropped.
pub(super) struct InFlight {
    lane: Arc<Lane>,
    since: Instant,
    requests: usize,
}

impl Batcher {
    /// Decides how to send a request. `request` is called only if it joins a batch, and `send` only if it opens one.
    pub(super) fn submit<
        F: Future<Output = Outcome> + Send + 'static,
        S: FnOnce(Vec<Request>) -> F + Send + 'static,
    >(
        &self,
        destination: &Destination,
        request: impl FnOnce() -> Request,
        send: impl FnOnce() -> S,
    ) -> Turn {
        let lane = self.lane(destination);
        let mut state = lane.lock();
        let joined = state.open.take().and_then(|open| Some((open.sending.as_ref()?.upgrade()?, open)));
        let (sending, mut open) = match joined {
            Some(joined) => joined,
            None if (state.in_flight < LONE_REQUESTS && !state.is_busy)
                || state.suspended_until.is_some_and(|end| Instant::now() < end) =>
            {
                state.in_flight += 1;
                return Turn::Alone(InFlight { lane: lane.clone(), since: Instant::now(), requests: 1 });
            }
            None => {
                let gathered = Arc::<Gathered>::default();
                let sending = lane.clone().send(gathered.clone(), send()).boxed().shared();
                let open = OpenBatch { gathered, sending: sending.downgrade(), requests: 0, bytes: 0 };
                (sending, open)
            }
        };
        let (request, position) = (request(), open.requests);
        open.requests += 1;
        open.bytes += [&request.body.payload, &request.body.attachment]
            .into_iter()
            .flatten()
            .map(|it| it.len())
            .sum::<usize>();
        open.gathered.requests.lock().unpoisoned().push(request);
        if open.requests >= BATCH_REQUESTS || open.bytes >= BATCH_BYTES {
            open.gathered.is_due.notify_one();
        } else {
            state.open = Some(open);
            state.send_if_due();
        }
        Turn::Batched(sending, position)
    }

    fn lane(&self, destination: &Destination) -> Arc<Lane> {
        let mut lanes = self.0.lock().unpoisoned();
        match lanes.get(destination) {
            Some(lane) => lane.clone(),
            None => lanes.entry(destination.clone()).or_default().clone(),
        }
    }
}

impl Lane {
    fn lock(&self) -> MutexGuard<'_, LaneState> {
        self.0.lock().unpoisoned()
    }

    async fn send<F: Future<Output = Outcome>>(
        self: Arc<Self>,
        gathered: Arc<Gathered>,
        send: impl FnOnce(Vec<Request>) -> F,
    ) -> Arc<Outcome> {
        let delay = DELAY_PER_REQUEST.mul_f64(self.lock().in_flight as f64).clamp(MIN_DELAY, MAX_DELAY);
        let _ = tokio::time::timeout(delay, gathered.complete()).await;
        let requests = {
            let mut state = self.lock();
            state.open.take_if(|open| Arc::ptr_eq(&open.gathered, &gathered));
            let requests = std::mem::take(&mut *gathered.requests.lock().unpoisoned());
            state.in_flight += requests.len();
            state.is_busy = requests.len() > LONE_REQUESTS;
            requests
        };
        let in_flight = InFlight { lane: self.clone(), since: Instant::now(), requests: requests.len() };
        let outcome = send(requests).await;
        if matches!(&outcome, Outcome::Answered(replies) if replies.iter().flatten().any(Result::is_ok)) {
            in_flight.succeeded();
        }
        // A router may also drop batches, because its access rules cover only the keys of objects.
        if matches!(outcome, Outcome::Unsupported | Outcome::Unknown) {
            let mut state = self.lock();
            (state.suspended_until, state.is_busy) = (Some(Instant::now() + SUSPENSION), false);
        }
        Arc::new(outcome)
    }
}

impl Gathered {
    /// Waits until the batch is due and has stopped growing.
    async fn complete(&self) {
        self.is_due.notified().await;
        let count = || self.requests.lock().unpoisoned().len();
        loop {
            let before = count();
            tokio::task::yield_now().await;
            if count() == before {
                return;
            }
        }
    }
}

impl LaneState {
    fn send_if_due(&self) {
        if let Some(open) = self.open.as_ref().filter(|open| {
            open.requests.min(LONE_REQUESTS) >= self.in_flight
                || self.depth.admits(open.requests, self.in_flight)
        }) {
            open.gathered.is_due.notify_one();
        }
    }
}

impl InFlight {
    /// Records the round trip. That of a refused or abandoned request says nothing about the disk or the link.
    pub(super) fn succeeded(&self) {
        let state = &mut *self.lane.lock();
        state.depth.completed(self.since.elapsed(), state.in_flight);
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let state = &mut *self.lane.lock();
        state.in_flight -= self.requests;
        state.send_if_due();
    }
}

impl fmt::Debug for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lane").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes a request, and records the size of what it sends: 0 for an ordinary query.
    async fn call(batcher: Arc<Batcher>, sent: Arc<Mutex<Vec<usize>>>) {
        let destination = Destination {
            plane: Plane::Command,
            collection: CollectionName::parse("c").unwrap(),
            partition: Partition(0),
            is_for_node: true,
            pattern: None,
        };
        let request =
            || Request { key: "k".parse().unwrap(), parameters: String::new(), body: Default::default() };
        let send = move |requests: Vec<Request>| async move {
            sent.lock().unwrap().push(requests.len());
            tokio::time::sleep(Duration::from_millis(1)).await;
            Outcome::Answered(Vec::new())
        };
        match batcher.submit(&destination, request, || send.clone()) {
            Turn::Alone(_in_flight) => drop(send(Vec::new()).await),
            Turn::Batched(sending, _) => drop(sending.await),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_successful_request_changes_the_depth() {
        let lane = Arc::<Lane>::default();
        let request = || {
            lane.lock().in_flight += 1;
            InFlight { lane: lane.clone(), since: Instant::now(), requests: 1 }
        };
        let slow = request();
        tokio::time::sleep(Duration::from_millis(6)).await;
        slow.succeeded();
        drop(request());
        lane.clone().send(Arc::default(), async |_| Outcome::Answered(vec![None])).await;
        assert_eq!(lane.lock().depth.batches(), 3);
        request().succeeded();
        assert_eq!(lane.lock().depth.batches(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn callers_that_run_together_share_one_batch_and_a_lone_one_never_waits() {
        let (batcher, sent) = (Arc::<Batcher>::default(), Arc::<Mutex<Vec<usize>>>::default());
        for (callers, expected) in [(20, &[0, 0, 18][..]), (20, &[20]), (1, &[1]), (1, &[0])] {
            let start = tokio::time::Instant::now();
            tokio::task::JoinSet::from_iter((0..callers).map(|_| call(batcher.clone(), sent.clone())))
                .join_all()
                .await;
            assert_eq!(std::mem::take(&mut *sent.lock().unwrap()), expected);
            assert_eq!(start.elapsed(), Duration::from_millis(1));
        }
    }
}
