//! The read path: a read passes the barrier if it is linearizable, takes a view, and is served according to
//! its kind.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::protocol::parameters::shown;
use odgm_shard_protocol::protocol::{Plane, Refusal};
use odgm_transport::session::Query;
use openraft_rt::{Instant as _, Select2};

use super::budget::Ticket;
use super::handler::{Finished, RequestHandler, Task};
use super::refusal;
use super::request::{AdmittedRead, ReadKind};
use super::traffic::{Kind, Phase};
use crate::containment::contain;
use crate::runtime::Runtime;
use crate::state::{Horizon, ObjectView};
use crate::{Error, Result};

/// Interval at which a read polls whether its index is ready.
const INDEX_POLL: Duration = Duration::from_millis(20);

/// Time allowed for this replica to learn of a new index.
const INDEX_NOTICE: Duration = Duration::from_millis(500);

/// Time after which a list lets another list start. Its caller is slow or gone, which zenoh does not report.
const SLOW_LIST: Duration = Duration::from_secs(1);

/// Maximum number of changes that a `quiet` request reads on a core thread.
const SHORT_CHECK: u64 = 16;

impl<R: Runtime> RequestHandler<R> {
    /// Waits for a barrier, then serves the reads. A read whose deadline passes first is rejected.
    pub(super) async fn after_barrier(self: Arc<Self>, mut reads: Vec<AdmittedRead<R>>) -> Finished {
        let (barrier, this) = (self.state.read_barrier(), self.clone());
        let mut barrier = pin!(async move {
            barrier.await?;
            this.horizon.linearizable::<R>(&this.state, &this.deadlines).await
        });
        let passed: Result<Option<Horizon>> = loop {
            let Some(first) = reads.iter().map(|read| read.deadline).min() else { break Ok(None) };
            match R::select2(&mut barrier, R::sleep_until(first)).await {
                Select2::First(passed) => break passed,
                Select2::Second(()) => {
                    let now = R::Instant::now();
                    for read in reads.extract_if(.., |read| read.deadline <= now) {
                        let kind =
                            if matches!(read.kind, ReadKind::Point(_)) { Kind::Read } else { Kind::List };
                        self.record_read(kind, &read.query.key, &read.ticket, Phase::Replicating);
                        let waited = Error::Timeout(read.deadline - read.arrived);
                        self.refuse(read.plane, read.query, refusal::of(waited));
                    }
                }
            }
        };
        let next = match passed {
            Ok(horizon) => {
                reads.iter_mut().for_each(|read| read.ticket.stopwatch.lap(Phase::Replicating));
                self.serve(reads, horizon)
            }
            Err(error) => {
                for read in reads {
                    self.refuse(read.plane, read.query, refusal::of(error.clone()));
                }
                Vec::new()
            }
        };
        Finished { barrier: true, next }
    }

    /// Serves reads from fresh views, on threads that may block on disk I/O.
    pub(super) fn serve(self: Arc<Self>, reads: Vec<AdmittedRead<R>>, horizon: Option<Horizon>) -> Vec<Task> {
        let mut tasks: Vec<Task> = Vec::new();
        let mut points = Vec::with_capacity(reads.len());
        let (checks, reads): (Vec<_>, Vec<_>) =
            reads.into_iter().partition(|read| matches!(read.kind, ReadKind::Quiet(..)));
        if !checks.is_empty() {
            let (this, horizon) = (self.clone(), horizon.clone());
            tasks.push(Box::pin(R::seldom_blocking(move || this.serve_checks(checks, horizon))));
        }
        for read in reads {
            let AdmittedRead { plane, kind: ReadKind::Point(point), query, arrived, ticket, .. } = read
            else {
                tasks.push(Box::pin(self.clone().stream(read, horizon.clone())));
                continue;
            };
            points.push((plane, point, query, arrived, ticket));
        }
        if !points.is_empty() {
            let this = self;
            tasks.push(Box::pin(async move {
                R::seldom_blocking(move || {
                    let view = this.view(horizon);
                    for (plane, point, query, arrived, mut ticket) in points {
                        let key = query.key.clone();
                        ticket.stopwatch.lap(Phase::Queued);
                        match &view {
                            Ok(view) => drop(contain(|| this.answer_point(view, plane, &point, query))),
                            Err(refused) => this.refuse(plane, query, refused.clone()),
                        }
                        this.metrics.read_seconds.record(arrived.elapsed());
                        this.record_read(Kind::Read, &key, &ticket, Phase::Applying);
                    }
                })
                .await;
                Finished::default()
            }));
        }
        tasks
    }

    /// Answers the `quiet` requests that cost no more than a point read, and streams the others. Each idle watch sends one
    /// every few seconds.
    fn serve_checks(self: Arc<Self>, reads: Vec<AdmittedRead<R>>, horizon: Option<Horizon>) -> Finished {
        let mut finished = Finished::default();
        let Ok(view) = self.view(horizon.clone()) else { return finished };
        for read in reads {
            let ReadKind::Quiet(selection, from) = &read.kind else { continue };
            let Some(revisions) = self.unexamined(&view, selection, *from) else { continue };
            if revisions.end - revisions.start <= SHORT_CHECK {
                let _ = contain(|| self.confirm_quiet(&view, selection, revisions, read.query));
            } else {
                finished.next.push(Box::pin(self.clone().stream(read, horizon.clone())));
            }
        }
        finished
    }

    /// Serves a read that has many replies.
    async fn stream(self: Arc<Self>, read: AdmittedRead<R>, horizon: Option<Horizon>) -> Finished {
        let AdmittedRead { plane, query, kind, arrived, deadline, streamed_until, mut ticket, .. } = read;
        if let ReadKind::List(list) = &kind
            && let Some(find) = &list.find
            && let Err(refused) = self.await_index(&find.query.name, deadline).await
        {
            self.refuse(plane, query, refused);
            return Finished::default();
        }
        if let Err(refused) = self.hold_past(&kind, deadline).await {
            self.refuse(plane, query, refused);
            return Finished::default();
        }
        let Ok(mut permit) = R::timeout_at(deadline, self.budget.stream_permit()).await else {
            self.refuse(plane, query, refusal::busy("too many lists are being streamed"));
            return Finished::default();
        };
        let mut streamed = Box::pin(R::blocking(move || {
            let listed = matches!(kind, ReadKind::List(_) | ReadKind::Past(_)).then(|| query.key.clone());
            ticket.stopwatch.lap(Phase::Queued);
            let view = match self.view(horizon) {
                Ok(view) => view,
                Err(refused) => return self.refuse(plane, query, refused),
            };
            // After a panic the query has been answered.
            let _ = contain(|| self.answer(view, plane, kind, query, (arrived, streamed_until)));
            if let Some(key) = listed {
                self.metrics.list_seconds.record(arrived.elapsed());
                self.record_read(Kind::List, &key, &ticket, Phase::Applying);
            }
        }));
        if R::timeout(SLOW_LIST, &mut streamed).await.is_err() {
            permit.mark_slow();
            streamed.await;
        }
        Finished::default()
    }

    /// Answers a read from a view. May block on disk I/O or on a slow caller.
    pub(super) fn answer(
        &self,
        view: ObjectView,
        plane: Plane,
        kind: ReadKind,
        query: Query,
        (arrived, streamed_until): (R::Instant, R::Instant),
    ) {
        match kind {
            ReadKind::Point(point) => self.answer_point(&view, plane, &point, query),
            ReadKind::List(list) if list.packed => self.answer_with(plane, query, |replies| {
                self.stream_packed(view, plane, &list, replies, streamed_until)
            }),
            ReadKind::List(list) if list.tally => {
                self.answer_tally(&view, plane, &list, query, streamed_until)
            }
            ReadKind::List(list) => self.answer_with(plane, query, |replies| {
                self.stream_list(&view, plane, &list, replies, streamed_until)
            }),
            ReadKind::Past(read) => self.answer_past(view, *read, query, (arrived, streamed_until)),
            ReadKind::Quiet(selection, from) => {
                if let Some(revisions) = self.unexamined(&view, &selection, from) {
                    self.confirm_quiet(&view, &selection, revisions, query);
                }
            }
            ReadKind::Cache(cache) => self.stream_cache(&view, &cache, query, streamed_until),
            ReadKind::Replay(replay) => self.answer_with(plane, query, |replies| {
                self.stream_replay(&view, &replay, replies, streamed_until)
            }),
        }
    }

    /// Counts a read that ends in the phase `last`.
    fn record_read(&self, kind: Kind, key: &str, ticket: &Ticket, last: Phase) {
        self.budget.traffic().record(kind, key, &ticket.stopwatch, |stopwatch| stopwatch.lap(last));
    }

    /// Waits until an index is usable. A new index may still be building.
    async fn await_index(&self, name: &str, deadline: R::Instant) -> Result<(), Refusal> {
        // The settings of a collection reach its replicas with a delay.
        let known_at = R::Instant::now() + INDEX_NOTICE;
        loop {
            let (state, asked) = (self.state.clone(), name.to_owned());
            let ready = R::blocking(move || state.view().index_ready(&asked)).await.map_err(refusal::of)?;
            let settings = self.settings.borrow().clone();
            let is_wanted = settings.indexes.iter().any(|index| index.name == name);
            match ready {
                Some(true) => return Ok(()),
                None if !is_wanted && R::Instant::now() >= known_at => {
                    let known: Vec<&str> = settings.indexes.iter().map(|index| index.name.as_str()).collect();
                    let message =
                        format!("unknown index {}; known indexes: [{}]", shown(name), known.join(", "));
                    return Err(Refusal::parameter(message));
                }
                _ if R::Instant::now() >= deadline => return Err(refusal::busy("the index is being built")),
                _ => R::sleep(INDEX_POLL).await,
            }
        }
    }
}
