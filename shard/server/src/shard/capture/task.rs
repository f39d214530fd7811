//! The capture task of one replica. Each round empties the inbox into the backlog, writes the samples that are
//! due, and then answers the gets, which therefore see the samples that arrived before them. Only one round is
//! in flight, so samples that fail can be written again in their original order.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use metrics::{Counter, counter};
use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_transport::Session;
use odgm_transport::session::Declaration;
use tokio_util::sync::CancellationToken;

use super::backlog::{Backlog, Place};
use super::inbox::{CaptureInbox, Get, Item, WildcardSample, writing_role};
use super::sample::{AppliedChange, DropReason, HOLD, HeldSample, fingerprint};
use crate::cluster::capture::Capture;
use crate::replication::{MaintainedBy, Role};
use crate::runtime::Runtime;
use crate::shard::budget::mode_changed;
use crate::shard::handler::RequestHandler;
use crate::shard::metrics::CAPTURED;

/// Maximum number of samples in one round.
const ROUND_SAMPLES: usize = 4096;
/// Size in bytes at which a round takes no further samples.
const ROUND_BYTES: usize = 4 << 20;
/// Maximum number of stored keys of a partition that one sample with wildcards changes.
const WILDCARD_KEYS: usize = 1 << 16;
/// Delay between the rounds of a replica that is not serving, or whose writes failed.
const PAUSE: Duration = Duration::from_millis(20);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// How long outcomes are awaited after the replica has stopped serving or was told to close.
const LAST_OUTCOMES: Duration = Duration::from_secs(2);
/// How long a sample is held while another replica is serving. Much longer than it takes to notice a failure,
/// but shorter than the delay before a node that was paused, and whose samples are stale, regains leadership.
const FOLLOWER_HOLD: Duration = Duration::from_secs(10);
/// Time after which a divergent replica assumes that its successor did not receive a sample.
const OVERDUE: Duration = Duration::from_secs(3);

/// Runs until `stop` is cancelled. A serving replica first writes the samples that it holds.
pub(in crate::shard) async fn run<R: Runtime>(
    handler: Arc<RequestHandler<R>>,
    session: Arc<dyn Session>,
    inbox: Arc<CaptureInbox>,
    stop: CancellationToken,
) {
    inbox.attach(Some((handler.state.status(), handler.limits.clone())));
    let mut captures = inbox.captures.subscribe();
    let has_captures = async move { captures.wait_for(|captures| !captures.is_empty()).await.is_ok() };
    if stop.run_until_cancelled(has_captures).await == Some(true) {
        let task = CaptureTask {
            stored: counter!(CAPTURED, "collection" => inbox.collection.to_string()),
            handler,
            session,
            inbox: inbox.clone(),
            stop,
            backlog: Backlog::default(),
            queryables: (Vec::new(), Vec::new()),
            reads: FuturesUnordered::new(),
            own_revisions: Vec::new(),
            last_served: None,
        };
        Box::pin(task.run()).await;
    }
    inbox.attach(None);
}

struct CaptureTask<R: Runtime> {
    handler: Arc<RequestHandler<R>>,
    session: Arc<dyn Session>,
    inbox: Arc<CaptureInbox>,
    stop: CancellationToken,
    stored: Counter,
    backlog: Backlog,
    /// The captures whose gets are answered, and their declarations.
    queryables: (Vec<Arc<Capture>>, Vec<Box<dyn Declaration>>),
    reads: FuturesUnordered<R::JoinHandle<()>>,
    /// The revisions written in the last round. Their changes confirm no further samples.
    own_revisions: Vec<u64>,
    /// When this replica last stopped serving.
    last_served: Option<Duration>,
}

impl<R: Runtime> CaptureTask<R> {
    async fn run(mut self) {
        let (mut status, mut captures) = (self.handler.state.status(), self.inbox.captures.subscribe());
        let (mut was_serving, mut next_sweep) = (false, Duration::ZERO);
        let mut limits = self.handler.limits.clone();
        while !self.stop.is_cancelled() {
            // Read before the inbox, which then has all changes that preceded this role.
            let (replica_role, mode) = (status.borrow_and_update().role, limits.borrow().mode);
            let role = writing_role(replica_role, mode);
            let (is_serving, answers) =
                (role == Role::Serving, replica_role == Role::Serving && mode.is_visible());
            let served = Some(captures.borrow_and_update().clone()).filter(|_| answers);
            let is_declared = self.declare(served.unwrap_or_default()).await;
            let gets = self.receive().await;
            let now = R::uptime();
            let is_sweep = now >= next_sweep || (is_serving && !was_serving);
            if is_sweep {
                next_sweep = now + SWEEP_INTERVAL;
                self.sweep(role, now);
            }
            match (std::mem::replace(&mut was_serving, is_serving), is_serving) {
                (false, true) => self.confirm_stored().await,
                (true, false) => self.last_served = Some(now),
                _ => {}
            }
            let samples = match role {
                Role::Serving => self.take_due(now),
                Role::Following if is_sweep && self.covers_for_successor(now) => {
                    self.backlog.take_overdue(now.saturating_sub(OVERDUE), now)
                }
                _ => Vec::new(),
            };
            let is_written = self.write(samples).await;
            if answers && !gets.is_empty() {
                let answering = self.handler.clone().answer_captured(gets, self.stop.clone());
                self.reads.push(R::spawn(answering));
            }
            while let Some(Some(_)) = self.reads.next().now_or_never() {}
            let is_prompt = is_serving && is_written;
            let due = self.backlog.next_due().filter(|_| is_serving);
            let wake =
                due.into_iter().chain((!self.backlog.is_idle() || !is_declared).then_some(next_sweep)).min();
            let work = async {
                if !is_prompt {
                    R::sleep(PAUSE).await;
                }
                let filled = self.inbox.filled.notified();
                match wake.map(|wake| wake.saturating_sub(R::uptime())) {
                    Some(Duration::ZERO) => {}
                    Some(left) => drop(R::timeout(left, filled).await),
                    None => filled.await,
                }
            };
            // The role of a replica changes far less often than its status.
            let changed = async {
                if status.wait_for(|status| status.role != replica_role).await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            let changed = R::select2(changed, mode_changed(&mut limits, mode));
            let woken = R::select2(work, R::select2(changed, captures.changed()));
            self.stop.run_until_cancelled(woken).await;
        }
        self.finish().await;
    }

    async fn finish(mut self) {
        self.declare(Vec::new()).await;
        drop(self.receive().await);
        let deadline = R::uptime() + LAST_OUTCOMES;
        while self.inbox.role() == Role::Serving && R::uptime() < deadline {
            let samples = self.take_due(Duration::MAX);
            if samples.is_empty() || !self.write(samples).await {
                break;
            }
        }
        if self.inbox.role() != Role::Following {
            DropReason::Unavailable.count(&self.inbox.collection, self.backlog.len());
        }
        while self.reads.next().await.is_some() {}
    }

    /// Answers the gets of exactly these captures from now on. Returns `false` if a declaration failed.
    async fn declare(&mut self, captures: Vec<Arc<Capture>>) -> bool {
        if self.queryables.0 == captures {
            return true;
        }
        let former = std::mem::take(&mut self.queryables);
        let (handler, session, inbox) = (self.handler.clone(), self.session.clone(), self.inbox.clone());
        let declared = R::blocking_on_network(move || {
            drop(former);
            let serve = |capture: &Arc<Capture>| {
                let (handler, inbox, served) = (handler.clone(), inbox.clone(), capture.clone());
                // Not complete: each partition has only some of the keys.
                let offer = Arc::new(move |query| handler.offer_captured(&inbox, &served, query));
                session.serve(capture.keys(), false, offer)
            };
            let declared: odgm_transport::Result<Vec<_>> = captures.iter().map(serve).collect();
            declared.map(|declared| (captures, declared))
        });
        let declared = declared.await.map(|declared| self.queryables = declared);
        let collection = &self.inbox.collection;
        declared
            .inspect_err(|error| tracing::warn!(%collection, %error, "failed to serve captured keys"))
            .is_ok()
    }

    /// Empties the inbox into the backlog, and returns the gets.
    async fn receive(&mut self) -> Vec<Get> {
        let (mut gets, now) = (Vec::new(), R::uptime());
        for item in self.inbox.take() {
            match item {
                Item::Sample(sample) => self.backlog.add(sample),
                Item::Wildcard(sample) => self.expand(*sample).await,
                Item::Change(change) if self.own_revisions.binary_search(&change.revision).is_ok() => {}
                Item::Change(change) => self.backlog.confirm(change, now),
                Item::Get(get) => gets.push(*get),
            }
        }
        gets
    }

    /// Replaces a sample with wildcards by one sample for each matching key that has a value or will get one.
    async fn expand(&mut self, sample: WildcardSample) {
        let (state, held) = (self.handler.state.clone(), self.backlog.held_keys());
        let (capture, keys, is_delete) =
            (sample.capture.clone(), sample.keys.clone(), sample.value.is_none());
        let deleted = self.backlog.deleted_keys();
        let matching = R::blocking(move || {
            let (view, selection) = (state.view(), capture.selection(&keys));
            let matches = |key: &ObjectKey| {
                (is_delete || !deleted.contains(key))
                    && capture.original_key(key).is_some_and(|key| odgm_transport::intersects(&keys, &key))
            };
            let mut matching: BTreeSet<ObjectKey> = held.into_iter().filter(matches).collect();
            let mut excess = 0_usize;
            for row in view.list(&selection, None) {
                let (key, record) = row?;
                if record.value.encoding == Value::NONE_ENCODING || !matches(&key) {
                    continue;
                }
                if matching.len() < WILDCARD_KEYS {
                    matching.insert(key);
                } else {
                    excess += 1;
                }
            }
            Ok::<_, crate::Error>((matching, excess))
        });
        let (matching, reason, dropped) = match matching.await {
            Ok((matching, excess)) => (matching, DropReason::Overload, excess),
            Err(_) => (BTreeSet::new(), DropReason::Unavailable, 1),
        };
        if self.inbox.role() != Role::Following {
            reason.count(&self.inbox.collection, dropped);
        }
        let hold = |key| self.inbox.hold(&sample.capture, key, sample.value.clone(), sample.arrival);
        matching.into_iter().filter_map(hold).for_each(|sample| self.backlog.add(sample));
    }

    /// A follower's samples also expire if the serving replica dropped them, which that replica has counted.
    fn sweep(&mut self, role: Role, now: Duration) {
        let expired = self.backlog.sweep(now, if role == Role::Following { FOLLOWER_HOLD } else { HOLD });
        if role != Role::Following {
            DropReason::Unavailable.count(&self.inbox.collection, expired);
            self.inbox.count_overflowed();
        }
    }

    /// Compares the held samples with the stored values, because installing a snapshot reports no changes.
    async fn confirm_stored(&mut self) {
        let (state, keys) = (self.handler.state.clone(), self.backlog.held_keys());
        if keys.is_empty() {
            return;
        }
        let stored = R::blocking(move || {
            let view = state.view();
            let stored = |key: ObjectKey| {
                let record = view.get(&key).ok()??;
                let fingerprint = fingerprint(Some(&record.value));
                Some(AppliedChange { key, fingerprint, revision: record.revision, time: record.time })
            };
            keys.into_iter().filter_map(stored).collect::<Vec<_>>()
        });
        for stored in stored.await {
            self.backlog.confirm_stored(stored, R::uptime());
        }
    }

    /// Whether to write the samples that the serving replica does not confirm. A divergent replica stops
    /// serving as soon as a preferred node appears, which is before that node receives samples. It can still
    /// write, but must not double a write rate quota.
    fn covers_for_successor(&self, now: Duration) -> bool {
        self.handler.state.capabilities().maintained_by == MaintainedBy::EachReplica
            && self.last_served.is_some_and(|served| now < served + HOLD)
            && self.handler.limits.borrow().quota.writes_per_second.is_none()
    }

    fn take_due(&mut self, until: Duration) -> Vec<(Place, HeldSample)> {
        let (mut count, mut bytes) = (0, 0);
        self.backlog.take_due(until, R::uptime(), |sample| {
            let fits = count < ROUND_SAMPLES && bytes < ROUND_BYTES;
            count += 1;
            bytes += sample.value.as_ref().map_or(0, Value::size);
            fits
        })
    }

    /// Writes one round. Returns `false` if some samples have to be written again.
    async fn write(&mut self, samples: Vec<(Place, HeldSample)>) -> bool {
        if samples.is_empty() {
            return true;
        }
        let (mut status, stop) = (self.handler.state.status(), self.stop.clone());
        let give_up = async move {
            let deposed = async move { status.wait_for(|status| status.role != Role::Serving).await.is_ok() };
            stop.run_until_cancelled_owned(deposed).await;
            R::sleep(LAST_OUTCOMES).await;
        };
        let written = self.handler.write_captured(samples, give_up).await;
        self.stored.increment(written.stored as u64);
        self.own_revisions = written.revisions;
        for reasons in written.dropped.chunk_by(PartialEq::eq) {
            reasons[0].count(&self.inbox.collection, reasons.len());
        }
        let is_complete = written.failed.is_empty();
        written.failed.into_iter().for_each(|(place, sample)| self.backlog.put_back(place, sample));
        is_complete
    }
}
