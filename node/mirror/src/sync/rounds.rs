//! The work of an attempt, as three concurrent loops: one receives events, one gives the changed keys their turns, and
//! one polls and stores the positions.
//!
//! Events only make the sync prompt. The positions advance by polls, which also find what the events have missed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use odgm_shard_client::{ClientError, Event};
use odgm_shard_protocol::object::{ObjectKey, Partition};
use odgm_shard_protocol::protocol::parameters::millis;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::deferred::Cause;
use super::files::MISSING_CHUNK;
use super::pair::{Pair, concerns_key};
use super::positions::{ALL, Positions};
use super::queue::{Change, Pause};
use super::reconcile::{Outcome, Reconciler};
use super::side::{Rules, SyncSide};
use crate::driver::Driver;
use crate::problem::{At, Error, Problem, Retry, Side};
use crate::status::steady_ms;

/// The pause after events, in which successive changes of a key are combined.
const PAUSE: Duration = Duration::from_millis(100);
/// The delay of a key that is busy or expiring, and the longest wait for the turns after a poll.
const MOMENT: Duration = Duration::from_secs(1);
/// The shortest interval of the polls while keys change, and the longest one for a collection without events.
const BUSY_POLL: Duration = Duration::from_secs(2);
const BLIND_POLL: Duration = Duration::from_secs(10);
/// Number of rounds after which `--once` gives up a key that keeps changing.
const ROUNDS: usize = 20;
/// The events that wait on each side. A poll finds those that do not fit.
const EVENT_BYTES: usize = 4 << 20;
/// The size of the site's events between two polls at which polling is cheaper, and the interval of those polls.
const FLOOD_BYTES: usize = 16 << 10;
const FLOOD_POLL: Duration = Duration::from_secs(1);

pub(super) struct Rounds<'a> {
    pair: &'a Pair<'a>,
    rules: Rules,
    driver: &'a Driver,
    /// The partitions of the site whose keys have had a turn since the last poll. Notifies when one is added.
    touched: RefCell<BTreeSet<Partition>>,
    has_worked: Notify,
    /// The size of the site's events since the last poll.
    event_bytes: Cell<usize>,
    /// Whether to do without the events of the site until it is quiet, because replies wait behind them.
    is_flooded: watch::Sender<bool>,
}

impl<'a> Rounds<'a> {
    pub(super) fn new(pair: &'a Pair<'a>, rules: Rules, driver: &'a Driver) -> Self {
        Rounds {
            pair,
            rules,
            driver,
            touched: RefCell::default(),
            has_worked: Notify::new(),
            event_bytes: Cell::new(0),
            // A flood of whole values may be what has ended the last attempt.
            is_flooded: watch::Sender::new(driver.status.has_started() && !pair.ends[1].is_upgraded()),
        }
    }

    /// Returns when both sides have all changes from before the call.
    pub(super) async fn once(&self) -> Result<(), Problem> {
        let mut positions = Positions::new(self.pair);
        positions.poll(|_| true).await?;
        for round in 0..=ROUNDS {
            let due = if round == ROUNDS { Pause::TimedOut } else { Pause::Busy };
            if due == Pause::TimedOut {
                self.pair.link.deferred.borrow_mut().lift_bars();
            }
            self.pair.queue.borrow_mut().resume(|pause, _| pause == due);
            self.drain().await?;
        }
        let problem = positions.problem();
        // Pass the changes of this run. The next one then notices a side that lacks them, and need not read them.
        positions.poll(|_| true).await?;
        self.drain().await?;
        positions.checkpoint(true).await?;
        let Some(problem) = problem else { return Ok(()) };
        Err(Problem { side: Side::Local, retry: Retry::Never, error: Box::new(Error::Stopped(problem)) })
    }

    /// Returns only with a problem.
    pub(super) async fn follow(&self) -> Result<(), Problem> {
        // The session connects again by itself, but has then missed events.
        let link = self.pair.ends[1].watch_link(|| self.driver.status.check_wanted.notify_one());
        let Err(problem) = tokio::select! {
            biased;
            ended = self.listen(SyncSide::Local) => ended,
            ended = self.listen(SyncSide::Site) => ended,
            ended = self.check() => ended,
            ended = self.work() => ended,
            ended = self.resume_paused() => ended,
            never = link => match never {},
        };
        Err(problem)
    }

    async fn listen(&self, side: SyncSide) -> Result<Infallible, Problem> {
        let end = &self.pair.ends[side as usize];
        let client = end.client.clone().with_buffer(EVENT_BYTES);
        let is_off = |is_flooded: &bool| *is_flooded && side == SyncSide::Site;
        loop {
            drop(self.is_flooded.subscribe().wait_for(|is_flooded| !is_off(is_flooded)).await);
            let mut watch = match side == SyncSide::Site && end.is_upgraded() {
                true => client.watch_keys(&end.name, &end.subset.pattern()).at(end.side)?,
                false => client.watch(&end.name, &end.subset.pattern()).at(end.side)?,
            };
            while !is_off(&self.is_flooded.borrow()) {
                self.note(side, watch.next().await)?;
                while let Some(event) = tokio::task::unconstrained(watch.next()).now_or_never() {
                    self.note(side, event)?;
                }
                sleep(PAUSE).await;
            }
            self.driver.status.check_wanted.notify_one();
        }
    }

    fn note(&self, side: SyncSide, event: Result<Option<Event>, ClientError>) -> Result<(), Problem> {
        let at = self.pair.ends[side as usize].side;
        match event {
            Ok(Some(event)) => {
                if side == SyncSide::Site {
                    self.event_bytes.update(|bytes| bytes + event.found.value.len() + size_of::<Event>());
                    if self.event_bytes.get() > FLOOD_BYTES {
                        self.is_flooded.send_replace(true);
                    }
                }
                self.pair.note(side, event.key, event.found.revision, true);
            }
            Err(ClientError::Lagged) => self.driver.status.check_wanted.notify_one(),
            Ok(None) => return Err(at.problem(Retry::Always, "the session is closed")),
            Err(error) => return Err(at.failed(error)),
        }
        Ok(())
    }

    /// Polls all partitions at an interval or on request, and soon after a change those that it concerns.
    async fn check(&self) -> Result<Infallible, Problem> {
        let mut positions = Positions::new(self.pair);
        let mut due = Instant::now();
        loop {
            let began = Instant::now();
            let touched = self.touched.take();
            let is_complete = began >= due;
            self.event_bytes.set(0);
            let changes = self.pair.site_changes.get();
            positions.poll(|partition| is_complete || touched.contains(&partition)).await?;
            if is_complete {
                let was_flooded = *self.is_flooded.borrow();
                if changes == self.pair.site_changes.get() {
                    self.is_flooded.send_replace(false);
                }
                let most = if was_flooded {
                    FLOOD_POLL
                } else if positions.may_lack_events {
                    BLIND_POLL
                } else {
                    Duration::MAX
                };
                due = began + self.driver.interval.clamp(PAUSE, most);
            }
            self.await_turns().await;
            let has_worked = !touched.is_empty() || !self.touched.borrow().is_empty();
            positions.checkpoint(has_worked).await?;
            let busy = async {
                while self.touched.borrow().is_empty() {
                    self.has_worked.notified().await;
                }
                sleep_until(began + BUSY_POLL).await;
            };
            sleep(PAUSE).await;
            tokio::select! {
                () = sleep_until(due) => {}
                () = self.driver.status.check_wanted.notified() => due = Instant::now(),
                () = busy => {}
            }
        }
    }

    async fn await_turns(&self) {
        let drained = async {
            while self.pair.queue.borrow().active() > 0 {
                self.has_worked.notified().await;
            }
        };
        let _ = timeout(MOMENT, drained).await;
    }

    async fn resume_paused(&self) -> Result<Infallible, Problem> {
        loop {
            odgm_transport::uptime::pause(MOMENT).await;
            let now = steady_ms();
            let is_filled = self.pair.may_site_be_filled();
            self.pair
                .queue
                .borrow_mut()
                .resume(|pause, until| until <= now || (is_filled && pause == Pause::Extra));
            self.pair.wake.notify_one();
        }
    }

    async fn work(&self) -> Result<Infallible, Problem> {
        loop {
            self.pair.wake.notified().await;
            // The first poll finds out whether a side has lost changes.
            if self.pair.polled.get().is_some() {
                self.drain().await?;
            }
        }
    }

    /// Runs turns until no key waits.
    async fn drain(&self) -> Result<(), Problem> {
        let mut turns = FuturesUnordered::new();
        loop {
            turns.extend(
                std::iter::from_fn(|| self.pair.queue.borrow_mut().start())
                    .map(|(key, change)| self.turn(key, change)),
            );
            tokio::select! {
                ended = turns.next() => match ended {
                    Some(ended) => ended?,
                    None => return Ok(()),
                },
                () = self.pair.wake.notified(), if !turns.is_empty() => {}
            }
        }
    }

    async fn turn(&self, key: ObjectKey, change: Change) -> Result<(), Problem> {
        let Pair { queue, link, status, .. } = self.pair;
        let barred_until = link.deferred.borrow().barred_until(&key);
        if barred_until > steady_ms() {
            queue.borrow_mut().pause(&key, Pause::TimedOut, barred_until);
            return Ok(());
        }
        let _held = self.pair.tenure.enter().await;
        let began = steady_ms();
        let marks = SyncSide::BOTH.map(|side| self.pair.mark(side, change.revisions[side as usize]));
        let reconciler = Reconciler { clusters: self.pair, rules: self.rules };
        let outcome = Box::pin(reconciler.changed(&key, marks, change.is_written)).await;
        let now = steady_ms();
        let mut queue = queue.borrow_mut();
        let mut deferred = link.deferred.borrow_mut();
        match outcome.inspect(|_| deferred.remove(&key)) {
            Ok(Outcome::Equal(revisions)) => queue.finish(&key, revisions, now - began),
            Ok(Outcome::Left) => {
                if !link.has_left_a_key.replace(true) {
                    status.note(format!("keeping {key} and any other key that only one side has, because no client was seen to create or delete it"));
                }
                queue.finish(&key, [0; 2], now - began);
            }
            Ok(Outcome::Extra) => {
                if !link.has_left_a_key.replace(true) {
                    status.note(format!("keeping {key} and any other key that the site lacks, because the site is empty or was replaced by an unrelated one"));
                }
                queue.pause(&key, Pause::Extra, u64::MAX);
            }
            Ok(Outcome::Busy) => queue.pause(&key, Pause::Busy, now),
            Ok(Outcome::Expiring) => queue.pause(&key, Pause::Expiring, now + millis(MOMENT)),
            Err(problem) => match &*problem.error {
                Error::Refused(error)
                    if concerns_key(error.code) || error.facts.contains_key(MISSING_CHUNK) =>
                {
                    queue.pause(
                        &key,
                        Pause::Refused,
                        deferred.add(&key, Cause::Refused(error.to_string()), now),
                    );
                }
                // Only a new session gets rid of what is still queued for the link.
                Error::Unreachable(_) if problem.side == Side::Site => {
                    deferred.add(&key, Cause::TimedOut, now);
                    return Err(problem);
                }
                _ => return Err(problem),
            },
        }
        status.count_compared(ALL);
        status.with(ALL, |it| it.behind = (queue.active() + deferred.keys().len()) as u64);
        self.touched.borrow_mut().insert(self.pair.ends[1].identity.meta.partition(&key.object));
        self.has_worked.notify_one();
        Ok(())
    }
}
