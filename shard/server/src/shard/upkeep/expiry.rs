//! Expiry: the serving replica proposes deleting the keys whose deadline has passed in log time.
//!
//! Each step of log time adds a clock, and a key expires by the clock under which it was written
//! ([`LogTime::clocks`]). A sweep visits the clocks from oldest to newest. Without steps there is one clock.

use std::collections::BTreeMap;
use std::sync::Arc;

use odgm_shard_protocol::protocol::ReplyEncoder;

use super::replica::Replica;
use crate::Result;
use crate::replication::LogTime;
use crate::runtime::Runtime;
use crate::shard::deadline::EarliestDeadline;
use crate::shard::retention::{SampleClock, sweep};
use crate::shard::series::Series;
use crate::state::{ClockStep, Due, Upkeep};

/// Maximum number of keys per command.
const EXPIRE_KEYS: usize = 500;

/// Deletes expired keys while this replica is serving.
pub(super) struct Expiry {
    replica: Replica,
    encoder: Arc<ReplyEncoder>,
    series: Arc<Series>,
    earliest: Arc<EarliestDeadline>,
    /// No key has an earlier deadline, except those recorded in [`EarliestDeadline`] since the last sweep.
    swept_unix_ms: u64,
    /// The same bound for the keys of each clock created by a step, keyed by the log time after the step. It
    /// keeps a sweep from rereading the keys that wait for an earlier clock.
    swept_by_clock: BTreeMap<u64, u64>,
    /// The last step of log time that a command is known to have followed.
    last_step: Option<ClockStep>,
}

impl Expiry {
    pub(super) fn new(
        replica: Replica,
        encoder: Arc<ReplyEncoder>,
        series: Arc<Series>,
        earliest: Arc<EarliestDeadline>,
    ) -> Self {
        Expiry {
            replica,
            encoder,
            series,
            earliest,
            swept_unix_ms: 0,
            swept_by_clock: BTreeMap::new(),
            last_step: None,
        }
    }

    /// Resets the record of handled deadlines, because other replicas served in the meantime.
    pub(super) fn restart(&mut self) {
        self.swept_unix_ms = 0;
        self.swept_by_clock.clear();
        self.retry();
    }

    /// Makes the next run inspect the state, regardless of the recorded deadlines.
    pub(super) fn retry(&self) {
        self.earliest.expect(0);
    }

    /// Deletes the keys whose deadline has passed. Keys that expire meanwhile are left to the next call, so that
    /// a steady stream of them cannot starve the rest of the upkeep.
    pub(super) async fn run<R: Runtime>(&mut self) -> Result<()> {
        let time = self.replica.log_time();
        self.encoder.set_ahead(time.ahead_ms);
        self.encoder.set_steps(&time.steps);
        let now = time.unix_ms;
        let last_step = time.steps.last().copied();
        if let Some(noted) = self.earliest.take_due(now) {
            let next = self.sweep::<R>(Arc::new(time), noted).await?;
            self.swept_unix_ms = next.min(now);
            self.earliest.finish(next);
        }
        // A step enters the log with the next command, and an idle partition must not lose it in a restart.
        if self.last_step != last_step && self.earliest.earliest().is_some() {
            self.replica.propose::<R>(Upkeep::Expire(Vec::new())).await?;
            self.last_step = last_step;
        }
        Ok(())
    }

    /// Deletes the keys that are due on each clock, and returns the earliest remaining deadline (`u64::MAX`
    /// if there is none). `noted` is the earliest deadline set since the last sweep; it may be in the past,
    /// because a merged key may already have expired on arrival.
    async fn sweep<R: Runtime>(&mut self, time: Arc<LogTime>, noted: u64) -> Result<u64> {
        let mut handled = self.swept_unix_ms;
        for (clock, now) in time.clocks().into_iter().enumerate() {
            let step = clock.checked_sub(1).map(|step| time.steps[step].to);
            let swept = step.and_then(|step| self.swept_by_clock.insert(step, now)).unwrap_or(0);
            let from = handled.max(swept).min(noted);
            if from <= now {
                self.expire::<R>(&time, clock, from, now).await?;
            }
            handled = handled.max(now);
        }
        let from = self.swept_unix_ms.min(noted);
        let next = self.replica.read::<R, _>(move |view| view.due(from, u64::MAX, 1)).await?.pop();
        Ok(next.map_or(u64::MAX, |next| next.expires_unix_ms))
    }

    /// Deletes the keys with a deadline within the bounds, except those governed by an earlier clock. Each page
    /// continues after the previous one, because a scan from the deadline would pass over all deleted rows
    /// again.
    async fn expire<R: Runtime>(&self, time: &Arc<LogTime>, clock: usize, from: u64, now: u64) -> Result<()> {
        let mut after: Option<Due> = None;
        loop {
            let time = time.clone();
            let rule = self.series.rule();
            let (due, spared, last) = self
                .replica
                .read::<R, _>(move |view| {
                    let mut due = match &after {
                        None => view.due(from, now, EXPIRE_KEYS)?,
                        Some(after) => view.due_after(after, now, EXPIRE_KEYS)?,
                    };
                    let last = due.last().filter(|_| due.len() == EXPIRE_KEYS).cloned();
                    if clock > 0 {
                        let mut of_clock = Vec::with_capacity(due.len());
                        for due in due {
                            let written = view.describe(&due.key)?.map_or(0, |record| record.time);
                            if time.clock_of(written, due.expires_unix_ms) >= clock {
                                of_clock.push(due);
                            }
                        }
                        due = of_clock;
                    }
                    let spared = match &rule {
                        Some(rule) => sweep::spare(view, rule, &SampleClock::new(view, &time)?, &mut due)?,
                        None => Vec::new(),
                    };
                    Ok((due, spared, last))
                })
                .await?;
            for upkeep in spared {
                self.replica.propose::<R>(upkeep).await?;
            }
            if !due.is_empty() {
                self.replica.propose::<R>(Upkeep::Expire(due)).await?;
            }
            if last.is_none() {
                return Ok(());
            }
            after = last;
        }
    }
}
