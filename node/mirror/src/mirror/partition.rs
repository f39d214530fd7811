//! Mirrors one partition of the source: copies it, follows its changes, and copies it again when they are lost.
//!
//! A position advances only after the target has acknowledged the writes before it. Repeating changes from an
//! earlier position leads to the same state, so the stored position may be older than the target.

mod retries;

use std::cell::RefCell;
use std::time::{Duration, Instant, SystemTime};

use futures_util::{StreamExt, TryFutureExt, TryStreamExt, stream};
use odgm_shard_client::copy::{CreationOrder, Fed, Write};
use odgm_shard_client::{Event, Listed};
use odgm_shard_protocol::object::{ObjectId, Partition};
use odgm_shard_protocol::protocol::parameters::millis;
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_state::ntp::unix_ms;
use tokio::sync::watch;

use super::compare::{Comparison, Present, Reading, Wanted};
use super::continuity::{Break, NewReplica};
use super::pools::{Pool, Pools};
use super::postponed::Postponed;
use super::prepare::{Plan, Prepared};
use super::repair::Repairs;
use super::writer::Writer;
use super::{dropped, files, in_order};
use crate::problem::{At, Problem, Retry, Side};
use crate::status::{Position, now_unix_ms, steady_ms, steady_ms_at};
use crate::subset::visible;

/// Number of objects of a partition that are repaired at the same time.
const REPAIRS: usize = 8;
/// The delay after a problem of the source.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// When the partitions are checked for missed changes. Every update causes a check.
#[derive(Debug, Clone, Copy)]
pub(super) struct Checks {
    pub(super) interval: Duration,
    /// How often a node of the source has appeared or disappeared.
    pub(super) interruptions: u64,
}

pub(super) struct Track<'a> {
    partition: Partition,
    prepared: &'a Prepared,
    plan: &'a Plan<'a>,
    pools: &'a Pools,
    checks: watch::Receiver<Checks>,
    repairs: Repairs,
    postponed: RefCell<Postponed>,
    /// A revision that the source had reached at a [`steady_ms`]. Passing it bounds the lag.
    mark: Option<(u64, u64)>,
    /// Whether the target has all changes from before this attempt.
    has_caught_up: bool,
    copied_at: Option<Instant>,
    /// Whether the target is known to have no key of this partition.
    is_target_empty: bool,
}

impl<'a> Track<'a> {
    pub(super) fn new(
        partition: Partition,
        prepared: &'a Prepared,
        plan: &'a Plan<'a>,
        pools: &'a Pools,
        checks: watch::Receiver<Checks>,
    ) -> Self {
        Track {
            partition,
            prepared,
            plan,
            pools,
            checks,
            repairs: Repairs::new(&prepared.source),
            postponed: RefCell::default(),
            mark: None,
            has_caught_up: false,
            copied_at: None,
            is_target_empty: prepared.was_target_empty,
        }
    }

    /// Returns only with `--once`, with the refusal of a key that is left, or with a problem. An unavailable source
    /// partition does not stop the others.
    pub(super) async fn run(mut self) -> Result<Option<Refusal>, Problem> {
        while !self.is_finished() {
            let Err(problem) = Box::pin(self.follow_and_copy()).await else { continue };
            if self.plan.driver.once || problem.side == Side::Target || problem.retry != Retry::Always {
                return Err(problem);
            }
            // It has noted changes that will be repeated.
            self.repairs = Repairs::new(&self.prepared.source);
            let problem = format!("partition {}: {}", self.partition, problem.error);
            self.plan.status.with(self.partition, |progress| progress.problem = Some(problem));
            tokio::time::sleep(RETRY_DELAY).await;
            // If the whole source is gone, a new attempt connects again.
            self.prepared.source.check_identity().await?;
        }
        Ok(self.postponed.get_mut().refusal())
    }

    fn is_finished(&self) -> bool {
        self.plan.driver.once && self.has_caught_up
    }

    fn position(&self) -> Option<Position> {
        self.plan.status.with(self.partition, |progress| progress.position.clone())
    }

    async fn follow_and_copy(&mut self) -> Result<(), Problem> {
        if let Some(position) = self.position() {
            self.follow(position).await?;
        }
        if self.is_finished() { Ok(()) } else { self.copy().await }
    }

    /// Writes the changes until the partition must be copied again.
    async fn follow(&mut self, mut position: Position) -> Result<(), Problem> {
        let (partition, source) = (self.partition, &self.prepared.source);
        *self.postponed.get_mut() = Postponed::load(&position.unsent);
        self.retry(&mut position).await?;
        let mut feed = source.feed(partition, position.place(position.next)).await?;
        feed.check_every(self.checks.borrow_and_update().interval);
        let (mut verified_after, mut is_replaying) = (None, false);
        while !self.is_finished() {
            let fed = tokio::select! {
                biased;
                Ok(()) = self.checks.changed() => None,
                () = retries::await_due(&self.postponed) => {
                    self.retry(&mut position).await?;
                    continue;
                }
                fed = feed.next() => Some(fed),
            };
            match fed {
                None => feed.check_every(self.checks.borrow().interval),
                Some(Ok(fed)) => {
                    // After an interruption, another source may be answering.
                    let interruptions = self.checks.borrow().interruptions;
                    if verified_after.replace(interruptions) != Some(interruptions)
                        || (fed.was_replayed && !is_replaying)
                    {
                        self.verify(&position).await?;
                    }
                    is_replaying = fed.was_replayed && fed.head.is_none_or(|(head, _)| head >= fed.next);
                    self.apply(fed, &mut position).await?;
                }
                Some(Err(error)) if error.code() == Some(Code::Compacted) => {
                    source.check_identity().await?;
                    self.plan
                        .status
                        .note(format!("partition {partition} cannot continue from its position: {error}"));
                    break;
                }
                Some(Err(error)) if error.code() == Some(Code::Unsupported) => {
                    drop(feed);
                    return self.await_change(position).await;
                }
                Some(Err(error)) => return Err(Side::Source.failed(error)),
            }
        }
        Ok(())
    }

    /// Waits until a partition without events has changed, and may be compared again.
    async fn await_change(&mut self, mut position: Position) -> Result<(), Problem> {
        loop {
            self.retry(&mut position).await?;
            let asked_ms = steady_ms();
            let page = self.prepared.source.keys(self.partition, 1).next_page().await.at(Side::Source)?;
            if page.is_none_or(|page| {
                page.revision + 1 != position.next || page.incarnation != position.incarnation
            }) {
                let since = self.copied_at.map_or(Duration::MAX, |at| at.elapsed());
                tokio::time::sleep(self.plan.driver.interval.saturating_sub(since)).await;
                return Ok(());
            }
            self.synced(asked_ms);
            if self.is_finished() {
                return Ok(());
            }
            let interval = self.checks.borrow_and_update().interval;
            let _ = tokio::time::timeout(interval, self.checks.changed()).await;
        }
    }

    /// Fails unless the source still has the history that led to a position.
    async fn verify(&self, position: &Position) -> Result<(), Problem> {
        self.prepared.source.check_identity().await?;
        let Some(known) = position.time else { return Ok(()) };
        match self.time_before(position).await? {
            Some(time) if time != known => Err(self.broken(Break::SourceDiverged).await),
            _ => Ok(()),
        }
    }

    async fn time_before(&self, position: &Position) -> Result<Option<u64>, Problem> {
        if position.next <= 1 {
            return Ok(None);
        }
        let (source, last) = (&self.prepared.source, position.place(position.next - 1));
        let change =
            visible(source.client.change_at(&source.name, self.partition, &last).await).at(Side::Source)?;
        Ok(change.and_then(|change| Some(change.found.timestamp?.time)))
    }

    /// Fails unless a view of the source follows the position that the target has reached.
    async fn verify_view(&self, view: &Wanted, reached: &Position) -> Result<(), Problem> {
        self.verify(reached).await?;
        if view.incarnation == reached.incarnation {
            return if view.revision + 1 < reached.next {
                Err(self.broken(Break::SourceDiverged).await)
            } else {
                Ok(())
            };
        }
        let Prepared { source, target, .. } = self.prepared;
        if source.terms.keeps_extra {
            return Ok(());
        }
        let present = Present::of_partition(source, target, self.partition, Reading::Keys);
        let mut keys =
            Comparison::new(Wanted::open(source, self.partition, &source.subset.pattern()).await?, present);
        let mut replica = NewReplica::default();
        replica.is_alone = source.identity.meta.shards.iter().all(|shard| shard.replicas.len() == 1);
        while keys.next_difference().await?.is_some_and(|(_, difference)| replica.note(difference)) {}
        match replica.check() {
            Ok(()) => Ok(()),
            Err(cause) => Err(self.broken(cause).await),
        }
    }

    /// Returns the problem that ends the attempt after the source has turned out to lack changes.
    async fn broken(&self, cause: Break) -> Problem {
        if !self.plan.outlasts_source() {
            return cause.into();
        }
        self.prepared.store.keep_extra().await;
        self.plan.status.start(&vec![None; self.prepared.source.partitions() as usize], None);
        let message =
            "the collection has lost changes; comparing all keys, and keeping those that only the target has";
        Side::Source.problem(Retry::NewAttempt, message)
    }

    async fn write<'b>(
        &'b self,
        pool: &Pool,
        write: impl AsyncFnOnce(&mut Writer<'b>) -> Result<(), Problem>,
    ) -> Result<(), Problem> {
        pool.write((&self.prepared.target, self.plan, &self.postponed), write).await
    }

    /// Makes the target equal to a view of the partition.
    async fn copy(&mut self) -> Result<(), Problem> {
        let Track { partition, pools, .. } = *self;
        let (Prepared { source, target, store, .. }, status) = (self.prepared, self.plan.status);
        let turn = pools.following.turn().await;
        let to_copy = source.keys(partition, 1).totals().await.at(Side::Source)?.count;
        status.with(partition, |progress| {
            (progress.copied, progress.to_copy, progress.problem) = (0, to_copy, None)
        });
        drop(turn);
        let _turn = pools.copying.turn().await;
        let asked_ms = steady_ms();
        let wanted = Wanted::open(source, partition, &source.subset.pattern()).await?;
        // The keys of another collection of the same name must not replace those in the target unchecked.
        if let Some(reached) = self.position() {
            self.verify_view(&wanted, &reached).await?;
            // The old position could become valid again, when its replica serves again, and would not undo this copy.
            status.with(partition, |progress| progress.position = None);
            store.store(status, source).await?;
        } else {
            source.check_identity().await?;
        }
        if !target.subset.is_whole() {
            // Another mirror may have started since, whose objects the comparison would delete.
            target
                .subset
                .check_overlap(
                    (&target.client, Side::Target),
                    &self.plan.options.positions,
                    target.identity.role,
                )
                .await?;
        }
        let mut position = Position {
            next: wanted.revision + 1,
            incarnation: wanted.incarnation.clone(),
            ..Position::default()
        };
        position.time = self.time_before(&position).await?;
        let was_target_empty = std::mem::take(&mut self.is_target_empty);
        let present = match was_target_empty {
            true => Present::default(),
            false => Present::of_partition(source, target, partition, Reading::Cheapest),
        };
        // A subset is written key by key, in no order.
        let sorts = target.subset.is_whole() && CreationOrder::applies(to_copy, wanted.is_queue());
        if target.subset.is_whole() && wanted.is_queue() && !sorts {
            status.note(format!(
                "partition {partition} has too many keys for the mirror to keep the order of its queue"
            ));
        }
        let reorders = sorts && wanted.is_queue() && !was_target_empty && !source.terms.keeps_extra;
        let (mut comparison, mut repairs) = (Comparison::new(wanted, present), Repairs::new(source));
        if reorders {
            let present = Present::of_partition(source, target, partition, Reading::Keys);
            let objects = Comparison::new(Wanted::open(source, partition, "*").await?, present);
            comparison.misplaced = Box::pin(objects.find_misplaced(target)).await?;
        }
        let write = async |writer: &mut Writer<'_>| {
            let mut examined = |listed: &Listed| {
                repairs.note_value(&listed.key, &listed.found, &mut position);
                status.count_compared(partition);
            };
            if sorts {
                let held = comparison.sorted(&mut examined).await?;
                return Box::pin(in_order::write(writer, source, held, status)).await;
            }
            while let Some(writes) = comparison.next(&mut examined).await? {
                status.count_writes(&writes);
                files::write(writer, source, writes).await?;
            }
            Ok(())
        };
        self.postponed.take();
        self.write(&pools.copying, write).await?;
        position.unsent = self.postponed.get_mut().stored();
        status.finish_copy(partition, position);
        (self.repairs, self.mark, self.copied_at) = (repairs, None, Some(Instant::now()));
        self.synced(asked_ms);
        Ok(())
    }

    /// Writes a batch of changes.
    async fn apply(&mut self, fed: Fed, position: &mut Position) -> Result<(), Problem> {
        let (Fed { mut events, next, head, .. }, status) = (fed, self.plan.status);
        let head = head.map(|(revision, age)| (revision, steady_ms().saturating_sub(millis(age))));
        let end = status.with(self.partition, |progress| {
            let end = head.map_or(position.next + progress.behind, |(revision, _)| revision + 1).max(next);
            (progress.behind, progress.problem) = (end.saturating_sub(position.next), self.problem());
            end
        });
        let last = events.last().map(|event| &event.found);
        let committed = last.and_then(|last| last.committed()?.duration_since(SystemTime::UNIX_EPOCH).ok());
        if next != position.next {
            position.time =
                last.filter(|last| last.revision + 1 == next).and_then(|last| Some(last.timestamp?.time));
        }
        let terms = &self.prepared.source.terms;
        events.retain(|Event { key, deleted, found, .. }| {
            !(*deleted
                && (terms.keeps_deleted
                    || terms.outlives_source(key, found.timestamp.map_or(0, |at| unix_ms(at.time)))))
        });
        let has_deadlines = position.has_deadlines || events.iter().any(|it| it.found.expires_unix_ms > 0);
        if terms.is_robot && has_deadlines && events.iter().any(|it| it.deleted) {
            Box::pin(dropped::remove_expiries(&self.prepared.source, &mut events)).await?;
        }
        for event in &mut events {
            event.found.expires_unix_ms =
                terms.deadline(&event.key, event.found.expires_unix_ms).unwrap_or(0);
        }
        if !events.is_empty() {
            let _turn = self.pools.following.turn().await;
            self.is_target_empty = false;
            events.iter().for_each(|event| self.repairs.note_change(event, position));
            let writes: Vec<Write> = events.into_iter().map(Write::from).collect();
            status.count_writes(&writes);
            let write =
                async |writer: &mut Writer<'_>| files::write(writer, &self.prepared.source, writes).await;
            self.write(&self.pools.following, write).await?;
            let objects = self.repairs.take(now_unix_ms());
            self.repair(objects, &position.incarnation).await?;
        }
        (position.next, position.unsent) = (next, self.postponed.get_mut().stored());
        let committed = committed.map(millis).and_then(steady_ms_at).filter(|_| position.unsent.is_empty());
        status.with(self.partition, |progress| {
            (progress.position, progress.behind) = (Some(position.clone()), end - next);
            (progress.synced_ms, progress.problem) = (progress.synced_ms.max(committed), self.problem());
        });
        self.mark = head.filter(|(revision, _)| *revision < next).or(self.mark).or(head);
        if let Some((_, at_ms)) = self.mark.take_if(|(revision, _)| *revision < next) {
            self.synced(at_ms);
        }
        Ok(())
    }

    /// Makes objects equal to their current state. Any older changes of them that follow are harmless.
    async fn repair(&self, objects: Vec<ObjectId>, incarnation: &str) -> Result<(), Problem> {
        let Prepared { source, target, .. } = self.prepared;
        let writes_of = |object: ObjectId| async move {
            let wanted = Wanted::open(source, self.partition, &format!("{object}/**")).await?;
            wanted.check_incarnation(incarnation)?;
            let comparison =
                wanted.has_entries().then(|| Comparison::new(wanted, Present::of_object(target, &object)));
            Ok::<_, Problem>(stream::try_unfold(comparison, |comparison| async move {
                let Some(mut comparison) = comparison else { return Ok(None) };
                Ok::<_, Problem>(comparison.next(|_| {}).await?.map(|writes| (writes, Some(comparison))))
            }))
        };
        let streams = stream::iter(objects).map(|object| Box::pin(writes_of(object).try_flatten_stream()));
        let mut all = streams.flatten_unordered(REPAIRS);
        let write = async |writer: &mut Writer<'_>| {
            while let Some(writes) = all.try_next().await? {
                self.plan.status.count_writes(&writes);
                files::write(writer, source, writes).await?;
            }
            Ok(())
        };
        self.write(&self.pools.following, write).await
    }

    fn synced(&mut self, at_ms: u64) {
        if !std::mem::replace(&mut self.has_caught_up, true) {
            self.plan.status.report_due.notify_one();
        }
        self.plan.status.has_advanced.notify_one();
        self.plan.status.with(self.partition, |progress| {
            progress.problem = self.problem();
            if self.postponed.borrow().is_empty() {
                progress.synced_ms = Some(at_ms);
            }
        });
    }
}
