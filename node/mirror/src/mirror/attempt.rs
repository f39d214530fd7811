//! Mirrors all partitions while the lock is held, and stores their positions regularly.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::TryStreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use odgm_shard_client::{ClientError, GridClient, Lock};
use odgm_shard_protocol::model::CollectionRole;
use odgm_shard_protocol::object::Partition;
use tokio::sync::watch;

use super::compare::DEADLINE_TOLERANCE_MS;
use super::partition::{Checks, Track};
use super::pools::Pools;
use super::prepare::{Plan, Prepared, prepare};
use super::standby;
use crate::driver::release;
use crate::fleet::{Reporter, report_obstacle};
use crate::problem::{At, Problem, Retry, Side};
use crate::status::{now_unix_ms, steady_ms};

/// Interval at which each partition is checked for missed changes: while the source changes, and at most.
const CHECKS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));
/// With many partitions, these intervals grow in proportion.
const CHECKED_PARTITIONS: u32 = 200;
/// Number of checks after which an idle mirror stores its lag.
const CHECKS_PER_REFRESH: u32 = 6;
/// Interval at which changed positions are stored.
const CHECKPOINT: Duration = Duration::from_secs(2);
/// Timeout for storing the positions when an attempt is cut short.
const LAST_CHECKPOINT: Duration = Duration::from_secs(1);

/// Mirrors until the driver is stopped or, with `once`, until the target has caught up.
///
/// # Errors
/// Returns what ended the attempt before that.
pub async fn attempt(source: &GridClient, target: &GridClient, plan: &Plan<'_>) -> Result<(), Problem> {
    prepare_and_run(source, target, plan).await
}

#[inline(never)]
fn prepare_and_run<'a>(
    source: &'a GridClient,
    target: &'a GridClient,
    plan: &'a Plan<'a>,
) -> LocalBoxFuture<'a, Result<(), Problem>> {
    Box::pin(async move {
        let target = &if plan.subset.is_whole() { target.clone() } else { target.metered() };
        let prepared = Box::pin(prepare(source, target, plan)).await;
        if let (Err(problem), false) = (&prepared, plan.options.standby) {
            let ends = [
                (Side::Source, source, &plan.options.collection),
                (Side::Target, target, &plan.options.target),
            ];
            Box::pin(report_obstacle(ends, &plan.subset, "up", plan.driver, problem)).await;
        }
        match prepared? {
            Some((prepared, lock)) => {
                let run = Box::pin(run(&prepared, lock, plan));
                plan.driver.presence.set_active(true);
                // The source of a standby is a site, not a robot.
                let ended = match prepared.target.identity.role {
                    CollectionRole::Standby => {
                        Box::pin(standby::accompany([&prepared.source, &prepared.target], plan.driver, run))
                            .await
                    }
                    _ => {
                        Reporter {
                            robot: &prepared.source,
                            site: &prepared.target,
                            direction: "up",
                            driver: plan.driver,
                        }
                        .during(run)
                        .await
                    }
                };
                plan.driver.presence.set_active(false);
                ended
            }
            None => Ok(()),
        }
    })
}

async fn run(prepared: &Prepared, lock: Lock, plan: &Plan<'_>) -> Result<(), Problem> {
    let (pools, Prepared { source, store, .. }) = (Pools::new(), prepared);
    let [busy, idle] = [CHECKS.0, plan.driver.interval.clamp(CHECKS.0, CHECKS.1)]
        .map(|interval| interval.max(interval * source.partitions() / CHECKED_PARTITIONS));
    let checks = watch::Sender::new(Checks { interval: idle, interruptions: 0 });
    let interrupted = checks.clone();
    let _nodes = source.watch_nodes(move || interrupted.send_modify(|checks| checks.interruptions += 1))?;
    let track =
        |partition| Track::new(Partition(partition), prepared, plan, &pools, checks.subscribe()).run();
    let tracks: FuturesUnordered<_> = (0..source.partitions()).map(track).collect();
    let (caught_up, finished) = tokio::sync::oneshot::channel();
    let mirror = async {
        let refusals = tracks.try_collect::<Vec<_>>().await?;
        // The receiver lives as long as this future.
        let _ = caught_up.send(());
        Ok::<_, Problem>(refusals.into_iter().flatten().next())
    };
    let checkpoints = async {
        let mut finished = finished;
        while tokio::time::timeout(CHECKPOINT, &mut finished).await.is_err() {
            if store.is_outdated(plan.status, idle * CHECKS_PER_REFRESH).await {
                checkpoint(prepared, plan).await?;
            }
        }
        checkpoint(prepared, plan).await
    };
    let ended = tokio::select! {
        // After a pause of this process, nothing may be written before the lock is checked.
        biased;
        () = lock.lost() => return Err(Side::Target.problem(Retry::Always, "the lock was lost")),
        () = plan.driver.stop.cancelled() => Ok(()),
        ended = confirm_target(prepared) => ended,
        problem = clock_step(plan) => Err(problem),
        Err(problem) = pace_checks(&checks, (prepared, plan), [busy, idle]) => Err(problem),
        ended = futures_util::future::try_join(mirror, checkpoints) => {
            ended.and_then(|(refusal, ())| refusal.map(ClientError::Refused).map_or(Ok(()), Err).at(Side::Target))
        }
    };
    if ended.is_err() || plan.driver.stop.is_cancelled() {
        // If this fails, the next attempt repeats the changes since the last checkpoint.
        let _ = tokio::time::timeout(LAST_CHECKPOINT, store.store(plan.status, source)).await;
    }
    release(lock).await;
    ended
}

async fn checkpoint(
    Prepared { source, target, store, .. }: &Prepared,
    plan: &Plan<'_>,
) -> Result<(), Problem> {
    tokio::try_join!(source.check_identity(), target.check_identity())?;
    store.store(plan.status, source).await
}

/// Fails as soon as another collection answers after an interruption.
async fn confirm_target(Prepared { target, .. }: &Prepared) -> Result<(), Problem> {
    let (interrupted, mut interruptions) = watch::channel(());
    let checks = async {
        while interruptions.changed().await.is_ok() {
            target.check_identity().await?;
        }
        Ok(())
    };
    tokio::select! {
        never = target.watch_link(|| interrupted.send_replace(())) => match never {},
        ended = checks => ended,
    }
}

/// Completes after a step of the wall clock, which falsifies the deadlines that are in flight. Their partitions are
/// then compared again.
async fn clock_step(plan: &Plan<'_>) -> Problem {
    let offset = || steady_ms().abs_diff(now_unix_ms());
    let mut known = offset();
    loop {
        tokio::time::sleep(CHECKPOINT).await;
        if std::mem::replace(&mut known, offset()).abs_diff(known) <= DEADLINE_TOLERANCE_MS
            || plan.options.keep_deleted
        {
            continue;
        }
        // The source needs a moment to notice the step.
        tokio::time::sleep(CHECKPOINT).await;
        let mut is_affected = false;
        for partition in (0..).map(Partition).take(plan.status.positions().len()) {
            plan.status.with(partition, |progress| {
                progress.position.take_if(|position| position.has_deadlines);
                is_affected |= progress.position.is_none();
            });
        }
        if is_affected {
            return Side::Source
                .problem(Retry::NewAttempt, "the clock was set; comparing the deadlines again");
        }
    }
}

/// Checks often while any partition changes, because the oldest check of all partitions bounds the lag.
async fn pace_checks(
    checks: &watch::Sender<Checks>,
    (prepared, plan): (&Prepared, &Plan<'_>),
    [busy, idle]: [Duration; 2],
) -> Result<Infallible, Problem> {
    plan.status.note_target_check(0);
    loop {
        let written = tokio::select! {
            written = tokio::time::timeout(CHECKPOINT, plan.status.written.notified()) => written,
            () = plan.status.check_wanted.notified() => {
                checks.send_modify(|_| ());
                // A target that was restored or created again lacks what it has acknowledged.
                let began_ms = steady_ms();
                prepared.target.check_identity().await?;
                plan.status.note_target_check(began_ms);
                continue;
            }
        };
        let interval = if written.is_ok() { busy } else { idle };
        checks.send_if_modified(|present| std::mem::replace(&mut present.interval, interval) != interval);
    }
}
