//! Mirrors one partition of the source: copies it, follows its changes, and copies it again when they are lost.
//!
//! A position advances only after the target has acknowledged the writes before it. Repeating changes from an
//! earlier position leads to the same state, so the stored position may be older than the target.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryFutureExt, TryStreamExt, stream};
use odgm_shard_client::copy::{Changes, Follower, Loader, Write};
use odgm_shard_client::{Listed, Place};
use odgm_shard_protocol::object::{ObjectId, Partition};
use odgm_shard_protocol::protocol::Code;
use odgm_storage::unpoisoned::Unpoisoned;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::compare::{Comparison, Present, Wanted};
use super::end::End;
use super::prepare::{Plan, Prepared};
use super::problem::{At, Problem, Retry, Side};
use super::repair::Repairs;
use super::status::{Position, now_unix_ms};

/// Number of partitions that are copied, and of those whose changes are written, at the same time.
const COPIES: usize = 4;
const FOLLOWERS: usize = 8;
/// Number of objects of a partition that are repaired at the same time.
const REPAIRS: usize = 8;
/// The delay before the next request for changes: after a change, and at most.
const POLL_DELAYS: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));
/// With many partitions, the longest delay grows to this much per partition.
const POLL_DELAY_PER_PARTITION: Duration = Duration::from_millis(5);

/// Bounds the memory of all partitions. Long copies do not delay the partitions that are followed.
pub(super) struct Pools {
    copying: Pool,
    following: Pool,
}

struct Pool {
    turns: Semaphore,
    /// Loaders without pending writes.
    idle: Mutex<Vec<Loader>>,
}

impl Pools {
    pub(super) fn new() -> Self {
        let pool = |size| Pool { turns: Semaphore::new(size), idle: Mutex::default() };
        Pools { copying: pool(COPIES), following: pool(FOLLOWERS) }
    }
}

impl Pool {
    async fn turn(&self) -> SemaphorePermit<'_> {
        self.turns.acquire().await.expect("the semaphore is never closed")
    }

    /// Lends a loader, and waits until its writes are acknowledged. It also waits after a problem of the source,
    /// because those writes must not overtake later ones.
    async fn write(
        &self,
        target: &End,
        write: impl AsyncFnOnce(&mut Loader) -> Result<(), Problem>,
    ) -> Result<(), Problem> {
        let idle = self.idle.lock().unpoisoned().pop();
        let mut loader = match idle {
            Some(loader) => loader,
            None => target.loader().await?,
        };
        let written = write(&mut loader).await;
        if !written.as_ref().is_err_and(|problem| problem.side == Side::Target) {
            loader.flush().await.at(Side::Target)?;
            self.idle.lock().unpoisoned().push(loader);
        }
        written
    }
}

/// What remains after a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// The source has further changes.
    Behind,
    Changed,
    Unchanged,
}

pub(super) struct Track<'a> {
    partition: Partition,
    prepared: &'a Prepared,
    plan: &'a Plan<'a>,
    pools: &'a Pools,
    follower: Follower,
    repairs: Repairs,
    /// A revision that the source had reached at a time, in Unix milliseconds. Passing it bounds the lag.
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
    ) -> Self {
        let source = &prepared.source;
        Track {
            partition,
            prepared,
            plan,
            pools,
            follower: Follower::new(&source.client, &source.name, partition),
            repairs: Repairs::new(source),
            mark: None,
            has_caught_up: false,
            copied_at: None,
            is_target_empty: prepared.was_target_empty,
        }
    }

    /// Returns only with `--once`, or with a problem. An unavailable source partition does not stop the others.
    pub(super) async fn run(mut self) -> Result<(), Problem> {
        let (once, mut delay) = (self.plan.arguments.once, POLL_DELAYS.0);
        let longest = POLL_DELAYS.1.max(POLL_DELAY_PER_PARTITION * self.prepared.source.partitions());
        loop {
            let (step, problem) = match Box::pin(self.step()).await {
                Ok(_) if once && self.has_caught_up => return Ok(()),
                Ok(step) => (step, None),
                Err(problem) if !once && problem.side == Side::Source && problem.retry == Retry::Always => {
                    // It has noted changes that will be repeated.
                    self.repairs = Repairs::new(&self.prepared.source);
                    (Step::Unchanged, Some(format!("partition {}: {}", self.partition, problem.failure)))
                }
                Err(problem) => return Err(problem),
            };
            self.plan.status.with(self.partition, |progress| progress.problem = problem);
            delay = if step == Step::Unchanged { (delay * 2).min(longest) } else { POLL_DELAYS.0 };
            if step != Step::Behind {
                tokio::time::sleep(delay).await;
            }
        }
    }

    async fn step(&mut self) -> Result<Step, Problem> {
        let (partition, status) = (self.partition, self.plan.status);
        let Some(position) = status.with(partition, |progress| progress.position.clone()) else {
            return self.copy().await;
        };
        let turn = self.pools.following.turn().await;
        let place = Place { next: position.next, incarnation: Some(position.incarnation.clone()) };
        let asked_unix_ms = now_unix_ms();
        match self.follower.changes(&place).await {
            Ok(changes) => return self.apply(changes, position, asked_unix_ms).await,
            Err(error) if error.code() == Some(Code::Compacted) => {
                self.prepared.source.check_incarnation().await?;
                status.note(format!("partition {partition} is copied again: {error}"));
            }
            Err(error) if error.code() == Some(Code::Unsupported) => {
                let page = self.prepared.source.keys(partition, 1).next_page().await.at(Side::Source)?;
                if page.is_some_and(|page| {
                    (page.revision + 1, page.incarnation) == (position.next, position.incarnation)
                }) {
                    self.synced(asked_unix_ms);
                    return Ok(Step::Unchanged);
                }
                if self.copied_at.is_some_and(|at| at.elapsed() < self.plan.arguments.interval) {
                    return Ok(Step::Unchanged);
                }
            }
            Err(error) => return Err(Side::Source.failed(error)),
        }
        drop(turn);
        self.copy().await
    }

    /// Makes the target equal to a view of the partition.
    async fn copy(&mut self) -> Result<Step, Problem> {
        let Track { partition, pools, .. } = *self;
        let (Prepared { source, target, store, .. }, status) = (self.prepared, self.plan.status);
        let turn = pools.following.turn().await;
        let to_copy = source.keys(partition, 1).totals().await.at(Side::Source)?.count;
        status.with(partition, |progress| (progress.copied, progress.to_copy) = (0, to_copy));
        drop(turn);
        let _turn = pools.copying.turn().await;
        let asked_unix_ms = now_unix_ms();
        let wanted = Wanted::open(source, partition, "**").await?;
        // The keys of another collection of the same name must not replace those in the target unchecked.
        source.check_incarnation().await?;
        // The old position could become valid again, when its replica serves again, and would not undo this copy.
        if status.with(partition, |progress| progress.position.take()).is_some() {
            store.update(status).await?;
        }
        let mut position = Position {
            next: wanted.revision + 1,
            incarnation: wanted.incarnation.clone(),
            ..Position::default()
        };
        let present = match std::mem::take(&mut self.is_target_empty) {
            true => Present::default(),
            false => Present::of_partition(source, target, partition),
        };
        let (mut comparison, mut repairs) = (Comparison::new(wanted, present), Repairs::new(source));
        let write = async |loader: &mut Loader| {
            let mut examined = |listed: &Listed| {
                repairs.note_value(&listed.key, &listed.found, &mut position);
                status.count_compared(partition);
            };
            while let Some(writes) = comparison.next(&mut examined).await? {
                status.count_writes(&writes);
                loader.write(writes).await.at(Side::Target)?;
            }
            Ok(())
        };
        pools.copying.write(target, write).await?;
        status.finish_copy(partition, position);
        (self.repairs, self.mark, self.copied_at) = (repairs, None, Some(Instant::now()));
        self.synced(asked_unix_ms);
        Ok(Step::Changed)
    }

    /// Writes a page of changes.
    async fn apply(
        &mut self,
        changes: Changes,
        mut position: Position,
        asked_unix_ms: u64,
    ) -> Result<Step, Problem> {
        let Changes { events, next, revision, is_deleting, .. } = changes;
        let (status, step) =
            (self.plan.status, if events.is_empty() { Step::Unchanged } else { Step::Changed });
        let behind = |next: u64| (revision + 1).saturating_sub(next);
        status.with(self.partition, |progress| progress.behind = behind(position.next));
        if !events.is_empty() {
            self.is_target_empty = false;
            events.iter().for_each(|event| self.repairs.note_change(event, &mut position));
            let writes: Vec<Write> = events.into_iter().map(Write::from).collect();
            status.count_writes(&writes);
            let write = async |loader: &mut Loader| loader.write(writes).await.at(Side::Target);
            self.pools.following.write(&self.prepared.target, write).await?;
            let objects = self.repairs.take(now_unix_ms());
            self.repair(objects, &position.incarnation).await?;
        }
        position.next = next;
        status.with(self.partition, |progress| {
            (progress.position, progress.behind) = (Some(position), behind(next))
        });
        if !is_deleting && (self.mark.is_none() || behind(next) == 0) {
            self.mark = Some((revision, asked_unix_ms));
        }
        if let Some((_, unix_ms)) = self.mark.take_if(|(revision, _)| *revision < next) {
            self.synced(unix_ms);
        }
        Ok(if behind(next) > 0 { Step::Behind } else { step })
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
        let write = async |loader: &mut Loader| {
            while let Some(writes) = all.try_next().await? {
                self.plan.status.count_writes(&writes);
                loader.write(writes).await.at(Side::Target)?;
            }
            Ok(())
        };
        self.pools.following.write(target, write).await
    }

    fn synced(&mut self, unix_ms: u64) {
        self.has_caught_up = true;
        self.plan.status.with(self.partition, |progress| progress.synced_unix_ms = Some(unix_ms));
    }
}
