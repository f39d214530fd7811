//! Expiry: the serving replica proposes deleting the keys whose deadline has passed in log time.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::replica::Replica;
use crate::Result;
use crate::protocol::ReplyEncoder;
use crate::replication::LogTime;
use crate::runtime::Runtime;
use crate::shard::deadline::EarliestDeadline;
use crate::state::{Due, Upkeep};

/// Maximum number of keys per command.
const EXPIRE_KEYS: usize = 500;

/// Deletes expired keys while this replica is serving.
pub(super) struct Expiry {
    replica: Replica,
    encoder: Arc<ReplyEncoder>,
    earliest: Arc<EarliestDeadline>,
    /// All deadlines before this time were handled, except those recorded in [`EarliestDeadline`] since.
    swept_unix_ms: u64,
    /// The same bound for each clock created by a step of log time, keyed by the log time after the step.
    swept_by_clock: BTreeMap<u64, u64>,
}

impl Expiry {
    pub(super) fn new(replica: Replica, encoder: Arc<ReplyEncoder>, earliest: Arc<EarliestDeadline>) -> Self {
        Expiry { replica, encoder, earliest, swept_unix_ms: 0, swept_by_clock: BTreeMap::new() }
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

    /// Deletes the keys whose deadline has passed.
    pub(super) async fn run<R: Runtime>(&mut self) -> Result<()> {
        let time = self.replica.log_time();
        self.encoder.set_ahead(time.ahead_ms);
        if !time.steps.is_empty() {
            return self.expire_by_clock::<R>(time).await;
        }
        while let Some(earliest) = self.earliest.take_due(self.replica.log_time().unix_ms) {
            // A merged key may already have been expired on arrival.
            let (now, from) = (self.replica.log_time().unix_ms, self.swept_unix_ms.min(earliest));
            let bounds = self.expire_between::<R>(from, now).await?;
            let next = self.replica.read::<R, _>(move |view| view.due(from, u64::MAX, 1)).await?.pop();
            if let Some((_, last)) = &bounds {
                let left = next.as_ref().map_or(u64::MAX, |next| next.expires_unix_ms);
                self.swept_unix_ms = last.expires_unix_ms.min(left);
            }
            if let Some(next) = &next {
                self.earliest.expect(next.expires_unix_ms);
            }
            // Log time may lag where the command is applied. The key is then deleted later.
            if next.is_some() && next == bounds.map(|(first, _)| first) {
                break;
            }
        }
        self.earliest.finish();
        Ok(())
    }

    /// Deletes the keys with a deadline within the bounds, and returns the first and the last. Each page
    /// continues after the previous one, because a scan from the deadline would pass over all deleted rows
    /// again.
    async fn expire_between<R: Runtime>(&self, from: u64, now: u64) -> Result<Option<(Due, Due)>> {
        let mut due = self.replica.read::<R, _>(move |view| view.due(from, now, EXPIRE_KEYS)).await?;
        let (first, mut last) = (due.first().cloned(), None);
        while let Some(after) = due.last().cloned() {
            let is_full = due.len() == EXPIRE_KEYS;
            self.replica.propose::<R>(Upkeep::Expire(std::mem::take(&mut due))).await?;
            last = Some(after.clone());
            if is_full {
                due = self.replica.read::<R, _>(move |view| view.due_after(&after, now, EXPIRE_KEYS)).await?;
            }
        }
        Ok(first.zip(last))
    }

    /// Deletes expired keys after log time has stepped. Each clock continues from the time of the previous
    /// clock.
    async fn expire_by_clock<R: Runtime>(&mut self, time: LogTime) -> Result<()> {
        let time = Arc::new(time);
        let (noted, mut behind) = (self.earliest.take(), 0);
        for (clock, now) in time.clocks().into_iter().enumerate() {
            let since = clock.checked_sub(1).map_or(0, |step| time.steps[step].to);
            let swept = self.swept_by_clock.entry(since).or_default();
            let from = behind.max(std::mem::replace(swept, now));
            self.expire_of_clock::<R>(&time, clock, from.min(noted), now).await?;
            behind = now;
        }
        Ok(())
    }

    /// Deletes the keys with a deadline within the bounds, except those governed by an earlier clock.
    async fn expire_of_clock<R: Runtime>(
        &self,
        time: &Arc<LogTime>,
        clock: usize,
        from: u64,
        now: u64,
    ) -> Result<()> {
        let mut after: Option<Due> = None;
        loop {
            let time = time.clone();
            let (due, last) = self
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
                            let written = view.get(&due.key)?.map_or(0, |record| record.time);
                            if time.clock_of(written, due.expires_unix_ms) >= clock {
                                of_clock.push(due);
                            }
                        }
                        due = of_clock;
                    }
                    Ok((due, last))
                })
                .await?;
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
