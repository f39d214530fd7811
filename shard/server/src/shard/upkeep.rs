//! The upkeep task proposes a replica's time-driven commands. It deletes expired keys, removes the entries of
//! deleted objects, trims the history, builds indexes and applies new settings. It proposes based on the
//! clock and a view; whether a command still has any effect is decided when it is applied.
//!
//! Which replicas run the upkeep depends on the kind of replication ([`MaintainedBy`]).

mod chunks;
mod expiry;
mod replica;
mod samples;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::select;
use odgm_shard_protocol::model::PastRule;
use openraft_rt::Instant as _;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::chunks::ChunkRemoval;
use self::expiry::Expiry;
use self::replica::Replica;
use self::samples::SampleRemoval;
use super::events::EventManager;
use super::handler::RequestHandler;
use super::held_views::HeldViews;
use super::share::ShareProposer;
use crate::Result;
use crate::cluster::program::COMBINED_ROWS;
use crate::replication::{MaintainedBy, Role, ShardStatus};
use crate::runtime::{Runtime, until_next_second};
use crate::state::{Settings, Upkeep};

/// Interval between clock checks. A key expires at most one second late.
const TICK: Duration = Duration::from_millis(200);
/// Number of ticks without a change after which the task slows to one tick per second.
const IDLE_AFTER_TICKS: u64 = 50;
/// Number of ticks between updates of the recorded published revision.
const PUBLISHED_TICKS: u64 = 5;
/// Number of ticks between history trims.
const TRIM_TICKS: u64 = 10;
/// Number of ticks after which a non-serving replica assumes that the serving replica has published the
/// changes that both have. This is far longer than it takes to detect the loss of the serving replica and
/// take over.
const ASSUME_PUBLISHED_TICKS: u64 = 50;
/// Maximum number of history trim commands per tick.
const TRIMS: usize = 10;

/// Runs the upkeep of one shard while this replica is responsible for it.
pub(super) struct UpkeepTask {
    replica: Replica,
    maintained_by: MaintainedBy,
    status: watch::Receiver<ShardStatus>,
    /// Whether the replica is serving, as reported to the event manager. The task waits on this rather than
    /// on the status, because tokio wakes the waiters on one value in random order, and a simulation needs a
    /// fixed order.
    serving: watch::Receiver<bool>,
    events: Arc<EventManager>,
    expiry: Expiry,
    samples: SampleRemoval,
    chunks: ChunkRemoval,
    settings: watch::Receiver<Settings>,
    /// The settings that the state is known to have.
    configured: Option<Settings>,
    /// The formats that all nodes can read.
    formats: Arc<AtomicU32>,
    /// Whether the state is known to combine rows.
    combines_rows: bool,
    share: Arc<ShareProposer>,
    views: Arc<HeldViews>,
    /// The formats whose rules the state is known to follow.
    followed_formats: u32,
    /// The rule for replaced values that needs no proposal.
    past_rule: Option<PastRule>,
    /// [`EventManager::changes`] when the state was last seen empty.
    empty_at: Option<u64>,
    /// [`EventManager::changes`] when the state was last seen without unfinished deletions.
    no_deletions_at: Option<u64>,
    /// Whether removing entries used the entire tick, in which case the next tick starts immediately.
    is_removing: bool,
    /// Whether an index may still have to be built or dropped.
    indexes_pending: bool,
    /// The last value of [`EventManager::published`] that the state is known to have.
    recorded: u64,
    /// The latest revision at the previous check of a non-serving replica.
    last_revision: Option<u64>,
    /// The result of the last trim, so that an idle shard does not keep rereading its history.
    trimmed: Option<Trimmed>,
}

/// Records that the history needs no trimming until a given time, unless new changes or settings arrive.
#[derive(Clone, Copy)]
struct Trimmed {
    /// The value of [`EventManager::changes`] at the last trim.
    changes: u64,
    until_unix_ms: u64,
}

impl UpkeepTask {
    pub(super) fn new<R: Runtime>(handler: &RequestHandler<R>, events: Arc<EventManager>) -> Self {
        let RequestHandler { state, encoder, series, .. } = handler;
        let (status, serving) = (state.status(), events.watch_serving());
        let maintained_by = state.capabilities().maintained_by;
        let replica = Replica(state.clone());
        let expiry =
            Expiry::new(replica.clone(), encoder.clone(), series.clone(), events.earliest_deadline());
        let samples = SampleRemoval::new(replica.clone(), series.clone(), encoder.shard().partitions);
        let chunks =
            ChunkRemoval { replica: replica.clone(), files: events.files(), limits: handler.limits.clone() };
        UpkeepTask {
            replica,
            maintained_by,
            status,
            serving,
            events,
            expiry,
            samples,
            chunks,
            settings: handler.settings.clone(),
            configured: None,
            formats: handler.formats.clone(),
            combines_rows: false,
            share: handler.share.clone(),
            views: handler.views.clone(),
            followed_formats: 0,
            past_rule: None,
            empty_at: None,
            no_deletions_at: None,
            is_removing: false,
            indexes_pending: false,
            recorded: 0,
            last_revision: None,
            trimmed: None,
        }
    }

    /// Runs until `stop` is cancelled or the replica stops.
    pub(super) async fn run<R: Runtime>(mut self, stop: CancellationToken) {
        let chunks = Box::pin(self.chunks.clone().run::<R>());
        let _ = stop.run_until_cancelled(select(Box::pin(self.maintain::<R>()), chunks)).await;
        self.views.close();
    }

    async fn maintain<R: Runtime>(&mut self) {
        loop {
            if !self.await_responsibility::<R>().await {
                return;
            }
            // Other replicas ran the upkeep in the meantime, so the cached state may be outdated.
            (self.configured, self.recorded) = (None, 0);
            (self.empty_at, self.no_deletions_at) = (None, None);
            self.past_rule = None;
            self.expiry.restart();
            self.samples.restart();
            let (mut tick, mut changed) = (0_u64, (0, 0));
            while self.is_responsible() {
                self.views.expire(R::uptime());
                if let Err(error) = self.tick::<R>(tick).await {
                    self.expiry.retry();
                    tracing::debug!(%error, "shard upkeep failed; retrying");
                }
                let published = self.events.published();
                if changed.1 != published {
                    changed = (tick, published);
                }
                let is_idle = self.serves() && tick - changed.0 >= IDLE_AFTER_TICKS;
                if !std::mem::take(&mut self.is_removing) {
                    self.pause::<R>(if is_idle { until_next_second::<R>() } else { TICK }).await;
                }
                tick += 1;
            }
            self.views.close();
            // A snapshot may contain deadlines that are never noted.
            self.expiry.retry();
        }
    }

    fn serves(&self) -> bool {
        self.status.borrow().role == Role::Serving
    }

    fn is_responsible(&self) -> bool {
        match self.maintained_by {
            MaintainedBy::ServingReplica => self.serves(),
            MaintainedBy::EachReplica => self.status.borrow().role != Role::Stopped,
        }
    }

    /// Waits until this replica is responsible for the upkeep. Returns false if it never will be again.
    async fn await_responsibility<R: Runtime>(&mut self) -> bool {
        while !self.is_responsible() {
            let was_serving = *self.serving.borrow_and_update();
            let changed = self.serving.changed();
            // This value lags the status, and may not change at all if the replica stopped serving only
            // briefly.
            let open = match was_serving {
                true => R::timeout(TICK, changed).await.unwrap_or(Ok(())),
                false => changed.await,
            };
            if open.is_err() {
                return false;
            }
        }
        true
    }

    async fn tick<R: Runtime>(&mut self, tick: u64) -> Result<()> {
        self.configure::<R>().await?;
        self.limit::<R>().await?;
        self.keep_past::<R>().await?;
        let has_more_samples = self.samples.run::<R>(self.events.changes(), TICK).await?;
        if self.serves() {
            self.expiry.run::<R>().await?;
        }
        self.combine_rows::<R>().await?;
        self.build_indexes::<R>().await?;
        self.remove_entries::<R>().await?;
        self.is_removing |= has_more_samples;
        if self.serves() {
            self.last_revision = None;
            if tick.is_multiple_of(PUBLISHED_TICKS) {
                self.record_published::<R>(self.events.published()).await?;
            }
        } else if tick.is_multiple_of(ASSUME_PUBLISHED_TICKS) {
            self.assume_published::<R>().await?;
        }
        // A lowered limit may have to free disk space at once.
        if tick.is_multiple_of(TRIM_TICKS) || self.trimmed.is_none() {
            self.trim_history::<R>().await?;
        }
        Ok(())
    }

    /// Sleeps, but only until the settings change, so that a short-lived setting takes effect too.
    async fn pause<R: Runtime>(&mut self, time: Duration) {
        let changed = async {
            if self.settings.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        let _ = R::timeout(time, changed).await;
    }

    /// Applies the settings of the collection if they have changed.
    async fn configure<R: Runtime>(&mut self) -> Result<()> {
        let wanted = self.settings.borrow().clone();
        if self.configured.as_ref() == Some(&wanted) {
            return Ok(());
        }
        self.events.set_enabled(wanted.history.is_some());
        if self.replica.read::<R, _>(|view| view.settings()).await? != wanted {
            self.replica.propose::<R>(Upkeep::Configure(wanted.clone())).await?;
        }
        self.configured = Some(wanted);
        self.indexes_pending = true;
        self.trimmed = None;
        Ok(())
    }

    /// Switches to combined rows once all nodes can read them. Waits for a first write, so that an unused
    /// partition keeps hibernating.
    async fn combine_rows<R: Runtime>(&mut self) -> Result<()> {
        let is_allowed = self.formats.load(Ordering::Relaxed) >= COMBINED_ROWS;
        if is_allowed && !self.combines_rows && self.events.changes() > 0 {
            if !self.replica.read::<R, _>(|view| view.combines_rows()).await? {
                self.replica.propose::<R>(Upkeep::CombineRows).await?;
            }
            self.combines_rows = true;
        }
        Ok(())
    }

    /// Enables the rules of the newest formats if no client command has done so, because objects also expire, divergent
    /// replicas merge deletes, and indexes must be converted.
    async fn limit<R: Runtime>(&mut self) -> Result<()> {
        let changes = Some(self.events.changes());
        let (formats, upgrades) = (self.formats.load(Ordering::Relaxed), self.share.upgrades());
        if self.followed_formats >= formats || self.empty_at == changes || !self.share.is_enforced() {
            return Ok(());
        }
        match self
            .replica
            .read::<R, _>(move |view| {
                Ok((if upgrades { view.is_upgraded()? } else { view.is_limited()? }, view.revision()))
            })
            .await?
        {
            (true, _) => (self.followed_formats, self.indexes_pending) = (formats, true),
            // An unused partition keeps hibernating.
            (false, 0) => self.empty_at = changes,
            (false, _) => {
                if let Some(proposal) = self.share.propose() {
                    proposal.await?;
                }
            }
        }
        Ok(())
    }

    /// Applies a new rule for replaced values at once. The next command may be the one that has to be undone.
    async fn keep_past<R: Runtime>(&mut self) -> Result<()> {
        let Some(wanted) = self.share.past_rule().filter(|rule| self.past_rule != Some(*rule)) else {
            return Ok(());
        };
        let (applied, revision) =
            self.replica.read::<R, _>(|view| Ok((view.past_rule()?, view.revision()))).await?;
        // An unused partition keeps hibernating.
        if applied == Some(wanted) || (revision == 0 && wanted.lineage == 0) {
            self.past_rule = Some(wanted);
        } else if let Some(proposal) = self.share.propose() {
            proposal.await?;
        }
        Ok(())
    }

    /// Removes the entries of deleted objects in steps, for at most one tick, so that other work is not
    /// delayed. Only a delete leaves such entries, and every such delete produces a change.
    async fn remove_entries<R: Runtime>(&mut self) -> Result<()> {
        let (changes, began) = (self.events.changes(), R::Instant::now());
        while self.no_deletions_at != Some(changes) && began.elapsed() < TICK {
            if self.replica.read::<R, _>(|view| Ok(view.has_deletions())).await? {
                self.replica.propose::<R>(Upkeep::RemoveEntries).await?;
            } else {
                self.no_deletions_at = Some(changes);
            }
        }
        self.is_removing = self.no_deletions_at != Some(changes);
        Ok(())
    }

    /// Builds new indexes and drops old ones, in steps.
    async fn build_indexes<R: Runtime>(&mut self) -> Result<()> {
        while self.indexes_pending && self.is_responsible() {
            self.indexes_pending = !self.replica.read::<R, _>(|view| view.indexes_settled()).await?;
            if self.indexes_pending {
                self.replica.propose::<R>(Upkeep::IndexStep).await?;
                // Keep expiring keys during the build.
                if self.serves() {
                    self.expiry.run::<R>().await?;
                }
            }
        }
        Ok(())
    }

    /// Records in the state which events were published, so that the next serving replica continues after
    /// them.
    async fn record_published<R: Runtime>(&mut self, published: u64) -> Result<()> {
        if published > self.recorded {
            if self.recorded > 0
                || self.replica.read::<R, _>(|view| view.history()).await?.published < published
            {
                self.replica.propose::<R>(Upkeep::Published(published)).await?;
            }
            self.recorded = published;
        }
        Ok(())
    }

    /// The serving replica does not report to a divergent replica what it has published. Without this
    /// assumption, a replica that starts serving would publish every change it ever merged.
    async fn assume_published<R: Runtime>(&mut self) -> Result<()> {
        let last = self.replica.read::<R, _>(|view| Ok(view.revision())).await?;
        match self.last_revision.replace(last) {
            Some(before) => self.record_published::<R>(before).await,
            None => Ok(()),
        }
    }

    /// Trims the history in the absence of writes. Each write also trims a little.
    async fn trim_history<R: Runtime>(&mut self) -> Result<()> {
        let (changes, now) = (self.events.changes(), self.replica.log_time().unix_ms);
        if self.trimmed.is_some_and(|trimmed| trimmed.changes == changes && trimmed.until_unix_ms > now) {
            return Ok(());
        }
        for _ in 0..TRIMS {
            let due = self.replica.read::<R, _>(|view| view.history()).await?.sweep_unix_ms;
            if due.is_none_or(|due| due > self.replica.log_time().unix_ms) {
                self.trimmed = Some(Trimmed { changes, until_unix_ms: due.unwrap_or(u64::MAX) });
                break;
            }
            self.replica.propose::<R>(Upkeep::Sweep).await?;
        }
        Ok(())
    }
}
