//! The capture task of one replica. Each round writes the samples that are due, and then releases the commands
//! and answers the gets that waited for them. Only one round is in flight, so samples that fail can be written again
//! in their original order.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use metrics::{Counter, counter};
use odgm_shard_protocol::object::{NodeId, ObjectKey, Value};
use odgm_shard_protocol::protocol::Plane;
use odgm_transport::Session;
use odgm_transport::session::QueryHandler;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::backlog::{Number, Taken};
use super::earlier::unserved;
use super::inbox::{Attached, CaptureInbox, Get, Received, SWEEP_INTERVAL, writing_role};
use super::recovery::Recovery;
use super::sample::{DropReason, HOLD, RESUMING, last_changes};
use super::unordered::{Doubt, differs, doubts, has_waited};
use crate::cluster::capture::Capture;
use crate::planted::{Bug, planted};
use crate::replication::{MaintainedBy, Role, ShardStatus};
use crate::runtime::Runtime;
use crate::shard::budget::mode_changed;
use crate::shard::declarations::CapturedKeys;
use crate::shard::handler::RequestHandler;
use crate::shard::intake::Intake;
use crate::shard::metrics::CAPTURED;
use crate::shard::write_counts::WriteResult;
use crate::state::{Mode, Step};

/// Maximum number of samples in one round.
const ROUND_SAMPLES: usize = 4096;
/// Size in bytes at which a round takes no further samples.
const ROUND_BYTES: usize = 4 << 20;
/// Delay between the rounds of a replica that is not serving, or whose writes failed.
const PAUSE: Duration = Duration::from_millis(20);
/// How long outcomes are awaited after the replica has stopped serving or was told to close.
const LAST_OUTCOMES: Duration = Duration::from_secs(2);
/// How long a sample is held while another replica is serving. Much longer than it takes to notice a failure,
/// but shorter than the delay before a node that was paused, and whose samples are stale, regains leadership.
const FOLLOWER_HOLD: Duration = Duration::from_secs(10);
/// Time after which a divergent replica assumes that its successor did not receive a sample.
const OVERDUE: Duration = Duration::from_secs(3);

/// How the gets on captured keys reach a replica.
pub(in crate::shard) struct Queries {
    /// The shard declares these keys together with its own, so a successor has them before the leader withdraws them.
    pub(in crate::shard) declared: watch::Sender<CapturedKeys>,
    pub(in crate::shard) intake: Weak<Intake>,
}

/// Runs until `stop` is cancelled. A serving replica first writes the samples that it holds.
pub(in crate::shard) async fn run<R: Runtime>(
    handler: Arc<RequestHandler<R>>,
    session: Arc<dyn Session>,
    inbox: Arc<CaptureInbox>,
    queries: Queries,
    stop: CancellationToken,
) {
    let is_ordered = handler.state.capabilities().maintained_by == MaintainedBy::ServingReplica;
    let formats = is_ordered.then(|| handler.formats.clone());
    inbox.attach(Some(Attached {
        state: Arc::downgrade(&handler.state),
        status: handler.state.status(),
        limits: handler.limits.clone(),
        formats,
    }));
    let skipping = inbox.clone();
    handler.state.report_skipped(Arc::new(move |key, value, time| skipping.offer_skipped(key, value, time)));
    let mut captures = inbox.captures.subscribe();
    let has_captures = async move { captures.wait_for(|captures| !captures.is_empty()).await.is_ok() };
    if stop.run_until_cancelled(has_captures).await == Some(true) {
        let recovery = Recovery { handler: handler.clone(), session: session.clone(), inbox: inbox.clone() };
        let recovery = stop.clone().run_until_cancelled_owned(Box::pin(recovery.run()));
        let task = CaptureTask {
            stored: counter!(CAPTURED, "collection" => inbox.collection.to_string()),
            handler,
            session,
            inbox: inbox.clone(),
            stop,
            queries,
            declared: Vec::new(),
            reads: FuturesUnordered::new(),
            last_stored: None,
            last_served: None,
            leader: None,
            predecessor: None,
            reelected: None,
        };
        join(Box::pin(task.run()), recovery).await;
        inbox.publishers().set_serving(false, R::uptime());
    }
    inbox.attach(None);
}

struct CaptureTask<R: Runtime> {
    handler: Arc<RequestHandler<R>>,
    session: Arc<dyn Session>,
    inbox: Arc<CaptureInbox>,
    stop: CancellationToken,
    stored: Counter,
    queries: Queries,
    /// The captures whose gets are answered.
    declared: Vec<Arc<Capture>>,
    reads: FuturesUnordered<R::JoinHandle<()>>,
    /// When a round last made progress.
    last_stored: Option<Duration>,
    /// When this replica last stopped serving, or the [predecessor](Self::predecessor) that it stands in for.
    last_served: Option<Duration>,
    /// The last node that was seen serving, and its term.
    leader: Option<(NodeId, u64)>,
    /// The node that served before, and when it stopped, for as long as it can cover for its successor.
    predecessor: Option<(NodeId, Duration)>,
    /// When the leader was seen to have succeeded itself, as after a restart in which it missed samples.
    reelected: Option<Duration>,
}

impl<R: Runtime> CaptureTask<R> {
    async fn run(mut self) {
        let (mut status, mut captures) = (self.handler.state.status(), self.inbox.captures.subscribe());
        let (mut was_serving, mut next_sweep) = (false, Duration::ZERO);
        let mut limits = self.handler.limits.clone();
        while !self.stop.is_cancelled() {
            // Read before the inbox, which then has all changes that preceded this role.
            let ShardStatus { role: replica_role, serving, term, .. } = *status.borrow_and_update();
            let mode = limits.borrow().mode;
            let role = writing_role(replica_role, mode);
            self.inbox.lock().has_followed |= replica_role == Role::Following;
            let is_serving = role == Role::Serving;
            self.declare(captures.borrow_and_update().clone());
            let arrived = self.inbox.lock().gets.len();
            let now = R::uptime();
            self.note_leader(serving, term, now);
            if !(is_serving && was_serving) {
                self.inbox.lock().backlog.unmarked.cut_off = self.handler.state.last_cut_off();
            }
            let is_sweep = now >= next_sweep || (is_serving && !was_serving);
            if is_sweep {
                next_sweep = now + SWEEP_INTERVAL;
                self.sweep(role, mode, now);
                self.inbox.judge_suspects(now);
            }
            match (std::mem::replace(&mut was_serving, is_serving), is_serving) {
                (false, true) => self.confirm_stored().await,
                (true, false) => {
                    self.last_served = Some(now);
                    self.inbox.lock().backlog.serving_since = None;
                }
                _ => {}
            }
            let is_unjudged = self.handler.state.has_unjudged_pause(now);
            let is_resuming = self.handler.state.is_stale(now.saturating_sub(RESUMING));
            if is_resuming {
                // Its own clients could reach no other replica.
                self.last_served = Some(now);
            } else if !is_unjudged {
                self.inbox.release_stale(self.handler.state.as_ref(), now);
            }
            let samples = match role {
                _ if is_resuming => Vec::new(),
                Role::Serving => self.take_due(now).await,
                Role::Following if is_sweep && self.covers_for_successor(now) => {
                    self.read_page(now.saturating_sub(OVERDUE)).await;
                    self.inbox.lock().backlog.take_overdue(now.saturating_sub(OVERDUE), now)
                }
                _ => Vec::new(),
            };
            let is_written = self.write(samples).await;
            self.inbox.release_commands();
            self.answer_gets(arrived, replica_role, mode);
            while let Some(Some(_)) = self.reads.next().now_or_never() {}
            let is_prompt = is_serving && is_written && !is_resuming;
            let (due, is_idle) = {
                let Received { backlog, gets, .. } = &*self.inbox.lock();
                (backlog.next_due().filter(|_| is_serving), backlog.is_idle() && gets.is_empty())
            };
            let sweeps = !is_idle || self.inbox.unordered.has_suspects();
            let wake = due.into_iter().chain(sweeps.then_some(next_sweep)).min();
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
            // These change far less often than the rest of the status.
            let changed = async {
                if status.wait_for(|it| (it.role, it.serving) != (replica_role, serving)).await.is_err() {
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
        self.declare(Vec::new());
        let gets = std::mem::take(&mut self.inbox.lock().gets);
        self.refuse(gets.into_iter().map(|(_, get)| get).collect());
        self.inbox.release_stale(self.handler.state.as_ref(), R::uptime());
        let deadline = R::uptime() + LAST_OUTCOMES;
        while self.inbox.role() == Role::Serving && R::uptime() < deadline {
            let samples = self.take_due(Duration::MAX).await;
            if self.inbox.lock().backlog.len() == 0 || !self.write(samples).await {
                break;
            }
        }
        self.inbox.judge_suspects(R::uptime());
        let left = self.inbox.lock().backlog.sweep(Duration::MAX, Duration::ZERO);
        if self.inbox.role() != Role::Following {
            DropReason::Unavailable.count(&self.inbox.counts, left);
        }
        while self.reads.next().await.is_some() {}
    }

    /// Receives the gets of exactly these captures from now on.
    fn declare(&mut self, captures: Vec<Arc<Capture>>) {
        if self.declared == captures {
            return;
        }
        self.inbox.lock().takes_gets = !captures.is_empty();
        let queryables = |capture: &Arc<Capture>| {
            let (handler, inbox, served) = (self.handler.clone(), self.inbox.clone(), capture.clone());
            let intake = self.queries.intake.clone();
            let offer: QueryHandler = Arc::new(move |query| {
                if intake.upgrade().is_some_and(|intake| !intake.handover().leaves_reads()) {
                    handler.offer_captured(&inbox, &served, query);
                }
            });
            [(capture.keys().clone(), offer.clone()), (capture.caches(), offer)]
        };
        self.queries.declared.send_replace(captures.iter().flat_map(queryables).collect());
        self.declared = captures;
    }

    /// Answers the first `arrived` gets. A successor holds them until it serves, even those that the leader answers too,
    /// because the caller could not tell that a partition is missing.
    fn answer_gets(&mut self, arrived: usize, role: Role, mode: Mode) {
        let stands_by = self.queries.intake.upgrade().is_some_and(|intake| intake.handover().stands_by());
        let has_changed = self.handler.status.borrow().role != role;
        if role != Role::Serving && (stands_by || has_changed) {
            return;
        }
        let gets = self.take_gets(arrived, writing_role(role, mode) == Role::Serving);
        // The other layout of a repartition answers for a hidden one.
        if gets.is_empty() || !mode.is_visible() {
            return;
        }
        if role != Role::Serving {
            return self.refuse(gets);
        }
        let (session, inbox, stop) = (self.session.clone(), self.inbox.clone(), self.stop.clone());
        self.reads.push(R::spawn(self.handler.clone().answer_captured(session, inbox, gets, stop)));
    }

    /// Tells the callers that their results lack this partition. An advanced subscriber continues with live samples.
    fn refuse(&self, gets: Vec<Get>) {
        let partition = self.handler.encoder.shard().partition;
        for get in gets.into_iter().filter(|get| !get.is_for_subscriber) {
            self.handler.refuse(Plane::Data, get.query, unserved(partition));
        }
    }

    /// Returns those of the first `arrived` gets that wait for no sample with wildcards.
    fn take_gets(&self, arrived: usize, is_serving: bool) -> Vec<Get> {
        let Received { backlog, gets, .. } = &mut *self.inbox.lock();
        gets.extract_if(..arrived, |(last, _)| !(is_serving && backlog.is_paging(*last)))
            .map(|(_, get)| get)
            .collect()
    }

    /// Adds the next keys of the oldest sample with wildcards to the backlog, if it arrived by `cutoff`.
    async fn read_page(&mut self, cutoff: Duration) {
        let Some(wildcard) = self.inbox.lock().backlog.next_wildcard(cutoff) else { return };
        let state = self.handler.state.clone();
        let page = R::blocking(move || wildcard.next_page(&state.view())).await;
        if page.is_err() {
            DropReason::Unavailable.count(&self.inbox.counts, 1);
        }
        self.inbox.lock().backlog.add_page(page.unwrap_or_default());
        self.last_stored = Some(R::uptime());
    }

    fn note_leader(&mut self, serving: Option<NodeId>, term: u64, now: Duration) {
        let state = &self.handler.state;
        self.predecessor.take_if(|(_, since)| now >= *since + HOLD);
        // The samples that the predecessor had yet to store would be lost with it.
        if let Some((_, since)) = self.predecessor.take_if(|(node, _)| !state.can_write_alone(*node)) {
            self.last_served = self.last_served.max(Some(since));
        }
        let Some(node) = serving else { return };
        match self.leader.replace((node, term)) {
            Some((before, earlier)) if before == node && earlier < term => self.reelected = Some(now),
            Some((before, _)) if before != node => self.predecessor = Some((before, now)),
            _ => {}
        }
    }

    /// A follower's samples also expire if the serving replica dropped them, which that replica has counted. It cannot
    /// have counted those that it missed while it restarted.
    fn sweep(&mut self, role: Role, mode: Mode, now: Duration) {
        let hold = match role {
            Role::Following if mode == Mode::Open => FOLLOWER_HOLD,
            // A backlog that is being written is only long, not stuck.
            Role::Serving if self.last_stored.is_some_and(|stored| now < stored + FOLLOWER_HOLD) => {
                Duration::MAX
            }
            _ => HOLD,
        };
        let followed_puts = std::mem::take(&mut self.inbox.lock().followed_puts);
        if self.covers_for_successor(now) {
            self.handler.spend_write_rate(followed_puts);
        }
        let marks_samples = self.inbox.marks_samples();
        let is_divergent = self.handler.state.capabilities().maintained_by == MaintainedBy::EachReplica;
        let backlog = &mut self.inbox.lock().backlog;
        if hold == FOLLOWER_HOLD && (marks_samples || is_divergent) {
            backlog.drop_doubted(now);
        }
        if hold == FOLLOWER_HOLD
            && marks_samples
            && self.reelected.is_some_and(|at| now < at + hold + 2 * SWEEP_INTERVAL)
        {
            DropReason::Unavailable.count(&self.inbox.counts, backlog.expired_puts(now, hold));
        }
        let expired = backlog.sweep(now, hold);
        if role != Role::Following {
            DropReason::Unavailable.count(&self.inbox.counts, expired);
            self.inbox.count_overflowed();
        }
    }

    /// Compares the held samples with the stored keys, whose changes may not have been reported.
    async fn confirm_stored(&mut self) {
        let (state, is_marked) = (self.handler.state.clone(), self.inbox.marks_samples());
        let installed = self.inbox.replay().snapshot_installed.filter(|_| is_marked);
        self.inbox.lock().backlog.skip(installed);
        self.inbox.lock().backlog.serving_since = Some(R::uptime());
        let (keys, since) = self.inbox.lock().backlog.held_keys();
        if keys.is_empty() {
            return;
        }
        for mut change in R::blocking(move || last_changes(&state.view(), keys, since)).await {
            // A command may have written the value of a sample.
            change.fingerprint.take_if(|_| is_marked);
            self.inbox.lock().backlog.confirm_stored(change, R::uptime());
        }
    }

    /// Whether to write the samples that the serving replica does not confirm. A divergent replica stops
    /// serving as soon as a preferred node appears, which is before that node receives samples. It can still
    /// write, within the rate that its successor leaves.
    fn covers_for_successor(&self, now: Duration) -> bool {
        let has_just_served = self.last_served.is_some_and(|served| now < served + HOLD);
        self.handler.state.capabilities().maintained_by == MaintainedBy::EachReplica
            && (has_just_served || self.inbox.lock().backlog.has_begun_wildcard())
    }

    async fn take_due(&mut self, until: Duration) -> Vec<Taken> {
        self.read_page(Duration::MAX).await;
        let (mut count, mut bytes) = (0, 0);
        self.inbox.lock().backlog.take_due(until, R::uptime(), |sample| {
            let fits = count < ROUND_SAMPLES && bytes < ROUND_BYTES;
            count += 1;
            bytes += sample.value.as_ref().map_or(0, Value::size);
            fits
        })
    }

    /// Completes when outcomes are no longer awaited.
    fn give_up(&self) -> impl Future<Output = ()> + use<R> {
        let (mut status, stop) = (self.handler.state.status(), self.stop.clone());
        async move {
            let deposed = async move { status.wait_for(|status| status.role != Role::Serving).await.is_ok() };
            stop.run_until_cancelled_owned(deposed).await;
            R::sleep(LAST_OUTCOMES).await;
        }
    }

    /// Settles the deletes of [earlier keys](crate::cluster::capture::Capture::earlier_key) that have no value.
    async fn without_absent_earlier_keys(&mut self, samples: Vec<Taken>) -> Vec<Taken> {
        let is_earlier = |it: &Taken| matches!(&it.step, Step::Delete { key } if key.entry.is_some() && self.inbox.capture_of(key).is_none());
        if !samples.iter().any(is_earlier) {
            return samples;
        }
        let (earlier, captured): (Vec<_>, Vec<_>) = samples.into_iter().partition(is_earlier);
        let state = self.handler.state.clone();
        let (absent, present): (Vec<_>, Vec<_>) = R::blocking(move || {
            let view = state.view();
            earlier.into_iter().partition(|it| matches!(view.describe(it.step.key()), Ok(None)))
        })
        .await;
        absent.iter().for_each(|it| self.inbox.lock().backlog.settle(it.number, R::uptime()));
        present.into_iter().chain(captured).collect()
    }

    /// Returns the samples that decide the values of their keys, although they may precede the stored ones.
    async fn unordered(&mut self, samples: &[Taken]) -> Vec<(Number, ObjectKey, Doubt)> {
        if self.declared.iter().any(|capture| capture.series.is_some()) {
            return Vec::new();
        }
        let state = self.handler.state.clone();
        let is_divergent = state.capabilities().maintained_by == MaintainedBy::EachReplica;
        let is_trusting = planted(Bug::TrustLateStamps) || planted(Bug::TrustUnmarkedChanges);
        let stamped = (is_divergent && !is_trusting).then(R::uptime);
        let is_late = move |it: &Taken| stamped.is_some_and(|stamped| has_waited(it.arrived, stamped));
        // A follower takes a sample for missed, although its change and a later command may only be on their way.
        let is_following = self.inbox.role() != Role::Serving;
        let mut doubts = doubts(samples, stamped, |it| {
            it.is_unordered
                || it.may_hide_command
                || state.is_stale(it.arrived)
                || (is_following && is_late(it))
        });
        // An equal value can hide a command that is unknown here, or that another replica has undone already.
        let may_hide = move |(sample, doubt): &(Taken, Doubt)| {
            is_divergent
                && (*doubt != Doubt::Guess
                    || sample.may_hide_command
                    || sample.command.is_some()
                    || is_late(sample))
        };
        if !doubts.iter().all(may_hide) {
            let inbox = self.inbox.clone();
            doubts = R::blocking(move || {
                let view = state.view();
                // The repetition of a guess is no better than the guess.
                doubts.retain(|it @ (Taken { step, .. }, _)| {
                    may_hide(it) || inbox.unordered.contains(step.key()) || differs(&view, step)
                });
                doubts
            })
            .await;
        }
        doubts.into_iter().map(|(sample, doubt)| (sample.number, sample.step.key().clone(), doubt)).collect()
    }

    /// Writes one round. Returns `false` if some samples have to be written again.
    async fn write(&mut self, samples: Vec<Taken>) -> bool {
        let samples = self.without_absent_earlier_keys(samples).await;
        if samples.is_empty() {
            return true;
        }
        let unordered = self.unordered(&samples).await;
        let mut written =
            self.handler.write_captured(samples, self.inbox.marks_samples(), self.give_up()).await;
        if !written.rejected.is_empty() {
            self.handler.withdraw_outdated(&self.inbox, &mut written, self.give_up()).await;
        }
        written.settled.sort_unstable();
        for (_, key, doubt) in
            unordered.into_iter().filter(|(it, ..)| written.settled.binary_search(it).is_ok())
        {
            self.inbox.unordered.insert(key, doubt, R::uptime());
        }
        self.stored.increment(written.stored as u64);
        self.inbox.counts.add(WriteResult::Captured, written.stored);
        if written.stored > 0 {
            self.last_stored = Some(R::uptime());
        }
        for reasons in written.dropped.chunk_by(PartialEq::eq) {
            reasons[0].count(&self.inbox.counts, reasons.len());
        }
        let (backlog, now) = (&mut self.inbox.lock().backlog, R::uptime());
        written.settled.iter().for_each(|number| backlog.settle(*number, now));
        written.failed.iter().for_each(|number| backlog.retry(*number));
        written.failed.is_empty()
    }
}
