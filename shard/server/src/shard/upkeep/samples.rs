//! The serving replica proposes removing the samples that have expired, and the oldest ones of a full series.

use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::model::series::time_of;
use odgm_shard_protocol::object::ObjectKey;

use super::replica::Replica;
use crate::Result;
use crate::ntp::ntp64_ms;
use crate::replication::{LogTime, MaintainedBy, Role, WallSteps};
use crate::runtime::Runtime;
use crate::shard::retention::sweep::{self, PAGE_SAMPLES, Sweep};
use crate::shard::retention::{Retention, SampleClock, is_unset, with_wall_clock};
use crate::shard::series::Series;
use crate::state::{ClockStep, Mode, Upkeep};

/// The pause after a pass is this many times as long as its reads, within the following limits. They take longer with
/// more objects, and with more removed rows that no compaction has dropped yet.
const PAUSE_PER_READ: u32 = 50;
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(300);

/// Removes the samples of one partition.
pub(super) struct SampleRemoval {
    replica: Replica,
    series: Arc<Series>,
    partitions: u32,
    /// A divergent replica has no log time, so it records the steps of its own wall clock.
    wall: WallSteps,
    last_step: Option<ClockStep>,
    recorded_step: Option<ClockStep>,
    /// The number of changes and the share at the last search for the oldest samples.
    fitted: Option<(u64, u64)>,
    pass: Option<Pass>,
}

/// The current or last pass.
struct Pass {
    sweep: Sweep,
    rule: Arc<Retention>,
    /// The number of changes when it began.
    changes: u64,
    /// The duration of its reads, and the uptime after the last.
    reading: Duration,
    read_at: Duration,
}

impl Pass {
    fn is_outdated(&self, rule: &Arc<Retention>, changes: u64, now_ms: u64, uptime: Duration) -> bool {
        let pause = self.reading.saturating_mul(PAUSE_PER_READ).clamp(MIN_PAUSE, MAX_PAUSE);
        let may_find_more = changes != self.changes || now_ms >= self.sweep.next_unix_ms;
        self.rule != *rule || (self.sweep.is_complete() && may_find_more && uptime >= self.read_at + pause)
    }
}

impl SampleRemoval {
    pub(super) fn new(replica: Replica, series: Arc<Series>, partitions: u32) -> Self {
        SampleRemoval {
            replica,
            series,
            partitions,
            wall: WallSteps::default(),
            last_step: None,
            recorded_step: None,
            fitted: None,
            pass: None,
        }
    }

    /// Forgets what it has found, because other replicas served in the meantime.
    pub(super) fn restart(&mut self) {
        self.fitted = None;
        self.pass = None;
    }

    /// Works for about `slice`, given the number of changes so far. Returns whether more work is waiting.
    pub(super) async fn run<R: Runtime>(&mut self, changes: u64, slice: Duration) -> Result<bool> {
        let Some(rule) = self.series.rule() else { return Ok(false) };
        let time = self.read_clock::<R>().await?;
        if !self.may_remove() {
            return Ok(false);
        }
        let has_dropped = self.drop_oldest::<R>(&rule, changes).await?;
        let began = R::uptime();
        let current = self.pass.take().filter(|pass| !pass.is_outdated(&rule, changes, time.unix_ms, began));
        let mut pass = current.unwrap_or_else(|| Pass {
            sweep: Sweep::default(),
            rule,
            changes,
            reading: Duration::ZERO,
            read_at: began,
        });
        while !pass.sweep.is_complete() && R::uptime() < began + slice {
            pass = self.expire::<R>(pass, time.clone()).await?;
        }
        let is_complete = pass.sweep.is_complete();
        self.pass = Some(pass);
        Ok(has_dropped || !is_complete)
    }

    fn may_remove(&self) -> bool {
        let role = self.replica.0.status().borrow().role;
        let limits = self.series.limits.borrow();
        role == Role::Serving && limits.mode == Mode::Open && !limits.is_restoring
    }

    /// Returns the time, once the state has recorded all steps that led to it.
    async fn read_clock<R: Runtime>(&mut self) -> Result<LogTime> {
        let time = match self.replica.0.capabilities().maintained_by {
            MaintainedBy::ServingReplica => {
                let time = self.replica.log_time();
                self.last_step = time.steps.last().copied();
                with_wall_clock(time, R::wall_clock())
            }
            MaintainedBy::EachReplica => {
                let (wall, uptime) = R::clocks();
                if let Ok(step_ms @ 1..) = u64::try_from(self.wall.observe(wall, uptime)) {
                    self.last_step =
                        Some(ClockStep { from: wall.saturating_sub(ntp64_ms(step_ms)), to: wall });
                }
                LogTime::steady(wall)
            }
        };
        if let Some(ClockStep { from, to }) = self.last_step.filter(|step| Some(*step) != self.recorded_step)
        {
            self.replica.propose::<R>(Upkeep::ClockStep { from, to }).await?;
            self.recorded_step = self.last_step;
            self.pass = None;
        }
        Ok(time)
    }

    /// Removes the next page of a pass.
    async fn expire<R: Runtime>(&self, mut pass: Pass, time: LogTime) -> Result<Pass> {
        let page = self.replica.read::<R, _>(move |view| {
            let began = R::uptime();
            let keys = pass.sweep.next_page(view, &pass.rule, &SampleClock::new(view, &time)?)?;
            pass.read_at = R::uptime();
            pass.reading += pass.read_at.saturating_sub(began);
            Ok((pass, keys))
        });
        let (pass, keys) = page.await?;
        self.remove::<R>(&keys).await?;
        // No other node accepts these, and the clock may have been set while no replica was running.
        if !is_unset(R::wall_clock()) {
            self.series
                .metrics
                .invalid_times(keys.iter().filter_map(time_of).filter(|time| is_unset(*time)).count());
        }
        Ok(pass)
    }

    /// Returns whether it has dropped samples.
    async fn drop_oldest<R: Runtime>(&mut self, rule: &Arc<Retention>, changes: u64) -> Result<bool> {
        let share = rule.max_bytes.map(|bytes| bytes.div_ceil(u64::from(self.partitions.max(1))));
        let Some(share) = share.filter(|share| self.fitted != Some((changes, *share))) else {
            return Ok(false);
        };
        let rule = rule.clone();
        let keys = self.replica.read::<R, _>(move |view| sweep::oldest(view, &rule, share)).await?;
        self.remove::<R>(&keys).await?;
        self.fitted = Some((changes, share));
        Ok(!keys.is_empty())
    }

    async fn remove<R: Runtime>(&self, keys: &[ObjectKey]) -> Result<()> {
        for keys in keys.chunks(PAGE_SAMPLES) {
            self.replica.propose::<R>(Upkeep::RemoveSamples(keys.to_vec())).await?;
        }
        Ok(())
    }
}
