//! A divergent replica: accepts writes, sends them to the other replicas, and exchanges missing entries with
//! them.
//!
//! | task | purpose |
//! |---|---|
//! | writer | batches commands; fsyncs them, replies, then sends them to the peers once |
//! | listener | merges entries from peers and responds to their exchanges |
//! | exchanger | initiates exchanges with replicas that have higher ids: every interval, and on reconnect |
//!
//! All table access runs on threads that may block on disk I/O, one call at a time.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use odgm_shard_protocol::object::{GroupId, NodeId, ReplicaId};
use odgm_storage::data::ApplicationDataStorage;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::timer::BoxFuture;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::context::{Digest, MstContext, is_fatal};
use super::exchanger::{self, push_all_to};
use super::intake::{listen, write};
use super::message::{inheritance, nudge};
use super::options::{ExchangePolicy, MstOptions};
use super::role::Server;
use super::router::{Mailbox, MstRouter};
use super::table::MstTable;
use super::tenure::Cause;
use super::unsupported;
use crate::cluster::ReplicaRecord;
use crate::cluster::program::DIVERGENT_HAND_OVER;
use crate::replication::log_clock::{LogClock, LogTime};
use crate::replication::queue::{self, Queue, stopped};
use crate::replication::{Capabilities, ChangeSink, MaintainedBy, Role, ShardState, ShardStatus, SkipSink};
use crate::runtime::Runtime;
use crate::state::view::ViewSource;
use crate::state::{Command, ObjectView, Outcome};
use crate::{Error, Result};

/// While a replica's clock is ahead of the wall clock, it runs at half speed so that the two converge
/// quickly. Keys expire by the wall clock and are not affected.
const SLOWDOWN: u32 = 2;

/// The components of a replica.
pub struct MstParts {
    /// The group, the same on all its replicas.
    pub group: GroupId,
    /// The id of this replica; never reused.
    pub replica: ReplicaId,
    /// All replicas including this one, the preferred replica first.
    pub placement: Vec<ReplicaRecord>,
    /// The data of this replica.
    pub data: Arc<dyn ApplicationDataStorage>,
    /// Receives local and merged changes, in order.
    pub sink: ChangeSink,
    /// The router of this node.
    pub router: Arc<MstRouter>,
}

impl fmt::Debug for MstParts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MstParts")
            .field("group", &self.group)
            .field("replica", &self.replica)
            .finish_non_exhaustive()
    }
}

/// One replica of a divergent shard. Close it before closing its data.
pub struct MstShard<R: Runtime> {
    context: Arc<MstContext>,
    views: ViewSource,
    status: watch::Receiver<ShardStatus>,
    queue: Mutex<Option<Queue>>,
    stop: CancellationToken,
    tasks: Arc<Mutex<Vec<R::JoinHandle<()>>>>,
}

impl<R: Runtime> MstShard<R> {
    /// Opens the existing data and joins replication.
    ///
    /// # Errors
    /// Fails if the data layer fails or the group already has a replica on this node.
    pub async fn start(parts: MstParts, options: MstOptions) -> Result<Arc<Self>> {
        let MstParts { group, replica, placement, data, sink, router } = parts;
        let table = R::blocking(move || {
            let mut table = MstTable::open(data, replica)?;
            table.clock_begins(R::wall_clock())?;
            Ok::<_, Error>(table)
        })
        .await?;
        let Mailbox { messages, lost } = router
            .register(group, replica)
            .ok_or_else(|| Error::Invalid(format!("group {group} already has a replica on this node")))?;
        let views = table.views();
        let clock = LogClock::new(table.clock(), &[], R::uptime(), SLOWDOWN);
        let (status_sender, status) = watch::channel(ShardStatus::unknown());
        let (queue, commands) = queue::channel(options.writes.inflight_bytes);
        let context = Arc::new(MstContext {
            group,
            me: replica,
            policy: Mutex::new(options.policy),
            options,
            table: Mutex::new(table),
            sink,
            skipped: Mutex::new(Arc::new(|_, _, _| {})),
            router,
            placement: Mutex::new(placement),
            clock,
            steps: Mutex::default(),
            moves_deadlines: AtomicBool::new(false),
            status: status_sender,
            tenure: Mutex::default(),
            may_hand_over: AtomicBool::new(false),
            copies: Mutex::default(),
            cut_off: Mutex::default(),
            was_unsure: AtomicBool::new(false),
            uptime: R::uptime,
            is_filled: AtomicBool::new(false),
            pending_exchanges: Mutex::default(),
            is_volatile: AtomicBool::new(false),
            has_sent: AtomicBool::new(false),
            last_contact: 0.into(),
            wake: Notify::new(),
            placement_changed: AtomicBool::new(false),
            digest: Mutex::default(),
            retired: AtomicU64::new(0),
            superseded: Mutex::default(),
        });
        context.update_digest(&context.table.lock().unpoisoned());
        context.update_role();
        let stop = CancellationToken::new();
        let tasks = vec![
            R::spawn(write::<R>(context.clone(), commands, stop.clone())),
            R::spawn(listen::<R>(context.clone(), messages, stop.clone())),
            R::spawn(exchanger::run::<R>(context.clone(), lost, stop.clone())),
        ];
        let tasks = Arc::new(Mutex::new(tasks));
        Ok(Arc::new(MstShard { context, views, status, queue: Mutex::new(Some(queue)), stop, tasks }))
    }

    /// Returns the id of this replica.
    pub fn replica(&self) -> ReplicaId {
        self.context.me
    }

    /// Returns the group id.
    pub fn group(&self) -> GroupId {
        self.context.group
    }

    /// Sets the replicas of the shard.
    pub fn place(&self, placement: Vec<ReplicaRecord>) {
        let mut present = self.context.placement.lock().unpoisoned();
        if *present != placement {
            *present = placement;
            drop(present);
            self.context.placement_changed.store(true, Ordering::SeqCst);
            self.context.update_role();
            self.context.wake.notify_one();
        }
    }

    /// Re-evaluates whether this replica serves, without waiting for an exchange to finish.
    pub fn update_role(&self) {
        self.context.update_role();
    }

    pub(crate) fn others(&self) -> Vec<ReplicaRecord> {
        self.context.others()
    }

    /// Returns whether this replica serves, or is still handing the partition over.
    pub fn holds(&self) -> bool {
        self.context.tenure.lock().unpoisoned().server.held().is_some()
    }

    /// Returns the node that this replica should hand the partition over to.
    pub(crate) fn successor(&self) -> Option<NodeId> {
        self.context.tenure.lock().unpoisoned().server.held()?
    }

    /// Returns whether this replica has a reason of its own to hand over.
    pub(crate) fn is_handicapped(&self) -> bool {
        self.context.tenure.lock().unpoisoned().is_handicapped
    }

    /// Returns whether another replica should hand the partition over to this one.
    pub(crate) fn awaits_hand_over(&self) -> bool {
        matches!(self.context.tenure.lock().unpoisoned().server, Server::Other { is_predecessor: true, .. })
    }

    /// Runs one exchange now. Returns `false` if it failed and can be repeated, as the regular ones do.
    pub(crate) async fn exchange_with(&self, other: ReplicaRecord) -> bool {
        match exchanger::exchange_with::<R>(&self.context, other, false).await {
            Err(error) if is_fatal(&error) => self.context.fail(&error),
            Err(_) => return self.context.has_failed(),
            Ok(_) => {}
        }
        true
    }

    /// Returns whether a [refilling](super::copies) replica has everything by now, and otherwise asks for the exchanges
    /// that it needs.
    pub(crate) fn complete_refill(&self) -> bool {
        let is_complete = self.context.complete_refill();
        self.context.is_filled.fetch_or(is_complete, Ordering::SeqCst);
        is_complete
    }

    /// Sends all entries to a refilling successor if this replica has left the placement, and so takes part in no
    /// exchange.
    pub(crate) async fn fill(&self, successor: ReplicaRecord) -> Result<()> {
        match self.context.is_placed() || self.context.is_full(successor.node) {
            true => Ok(()),
            false => push_all_to::<R>(&self.context, successor).await,
        }
    }

    pub(crate) fn is_volatile(&self) -> bool {
        self.context.is_volatile.load(Ordering::Relaxed)
    }

    /// Waits until another replica has processed the writes that were sent to it, or for a second.
    pub(crate) async fn await_delivery(&self, to: ReplicaRecord) {
        let (route, timeout) = (self.context.route(to.replica), Duration::from_secs(1));
        let _ = self.context.router.request(to.node, route, &nudge(), timeout).await;
    }

    /// Stops serving, but holds the partition until [`MstShard::resign`].
    pub(crate) fn stop_writing(&self) {
        self.context.decide_role(Cause::Closed);
    }

    /// Begins to serve at the end of a hand-over. Returns `false` if the replica cannot serve any more.
    pub(crate) fn take_over(&self, from: NodeId) -> bool {
        self.context.decide_role(Cause::TookOver(from));
        self.status.borrow().role == Role::Serving
    }

    /// Stops holding the partition. `to` is the node that has taken it over.
    pub(crate) fn resign(&self, to: Option<NodeId>) {
        self.context.decide_role(Cause::Resigned(to));
    }

    /// Declares that the data is in memory, so that the replica accepts values while the disk is full.
    pub fn set_volatile(&self) {
        self.context.is_volatile.store(true, Ordering::Relaxed);
    }

    /// Sets how long tombstones are kept. Has no effect on a replica that keeps them until all peers have
    /// them.
    pub fn remember(&self, deletions: Duration) {
        if let ExchangePolicy::OnReconnect { retain } = &mut *self.context.policy.lock().unpoisoned() {
            *retain = deletions;
        }
    }

    /// Returns a summary of the replica's contents.
    pub fn digest(&self) -> Digest {
        self.context.digest.lock().unpoisoned().clone()
    }

    /// Returns the time up to which tombstones may have been removed, NTP64.
    pub(crate) fn retired(&self) -> u64 {
        self.context.retired.load(Ordering::Relaxed)
    }

    /// Reads all entries, so that the storage finds any damage.
    pub(crate) fn verify(&self) -> BoxFuture<'static, Result<()>> {
        let context = self.context.clone();
        Box::pin(async move {
            let mut next = Some(bytes::Bytes::new());
            while let Some(from) = next {
                let context = context.clone();
                next = R::blocking(move || inheritance(&context.table.lock().unpoisoned(), from, &mut Err))
                    .await?
                    .1;
            }
            Ok(())
        })
    }

    /// Sends all entries of this replica, which has left the placement, to a remaining replica.
    ///
    /// # Errors
    /// Fails if no remaining replica accepted them or has taken over; some entries may then exist only on this replica.
    pub async fn push_all(&self) -> Result<()> {
        if !self.context.is_placed() && self.holds() {
            return Err(Error::Unavailable("no other replica has taken over yet".to_owned()));
        }
        let others = self.context.others();
        let mut failed = Error::Unavailable("no replica of the shard is reachable".to_owned());
        for other in others {
            match push_all_to::<R>(&self.context, other).await {
                Ok(()) => {
                    exchanger::report_lost_deletions::<R>(&self.context).await;
                    return Ok(());
                }
                Err(error) => failed = error,
            }
        }
        Err(failed)
    }
}

impl<R: Runtime> fmt::Debug for MstShard<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MstShard")
            .field("group", &self.context.group)
            .field("replica", &self.context.me)
            .field("role", &self.status.borrow().role)
            .finish_non_exhaustive()
    }
}

impl<R: Runtime> ShardState for MstShard<R> {
    fn write(&self, command: Command) -> BoxFuture<'static, Result<Outcome>> {
        if let Some(reason) = unsupported(&command) {
            return Box::pin(async move { Err(Error::Unsupported(reason.to_owned())) });
        }
        let submitted = self
            .queue
            .lock()
            .unpoisoned()
            .as_ref()
            .ok_or_else(stopped)
            .and_then(|queue| queue.submit(command));
        let deadline = self.context.options.writes.deadline;
        let superseded = self.context.superseded.lock().unpoisoned().clone();
        Box::pin(async move {
            match R::timeout(deadline, superseded.run_until_cancelled(submitted?)).await {
                Ok(Some(Ok(outcome))) => outcome,
                Ok(Some(Err(_))) => Err(stopped()),
                Ok(None) => Err(Error::Unavailable("the disk of this replica is not responding".to_owned())),
                Err(_) => Err(Error::Timeout(deadline)),
            }
        })
    }

    fn read_barrier(&self) -> BoxFuture<'static, Result<()>> {
        let failed = self.context.has_failed();
        Box::pin(async move { if failed { Err(stopped()) } else { Ok(()) } })
    }

    fn view(&self) -> ObjectView {
        self.views.view()
    }

    /// Returns the wall-clock time, the only time that the replicas share. After a clock step, returns 0
    /// until the deadlines have been adjusted.
    fn log_time(&self) -> LogTime {
        let (wall, uptime) = R::clocks();
        let is_unsettled = self.context.steps.lock().unpoisoned().has_stepped(wall, uptime)
            || self.context.moves_deadlines.load(Ordering::SeqCst);
        if is_unsettled { LogTime::default() } else { LogTime::steady(wall) }
    }

    fn status(&self) -> watch::Receiver<ShardStatus> {
        self.status.clone()
    }

    fn allow_formats(&self, formats: u32) {
        let may_hand_over = formats >= DIVERGENT_HAND_OVER;
        if self.context.may_hand_over.swap(may_hand_over, Ordering::Relaxed) != may_hand_over {
            self.context.update_role();
        }
    }

    fn is_stale(&self, arrived: Duration) -> bool {
        self.context.is_stale(arrived)
    }

    fn has_unjudged_pause(&self, now: Duration) -> bool {
        self.context.is_resuming(now)
    }

    fn has_successor(&self) -> bool {
        self.successor().is_some()
    }

    fn can_write_alone(&self, node: NodeId) -> bool {
        let router = &self.context.router;
        let is_leaving = router.liveness.statuses().valid().any(|(id, status)| id == node && status.leaving);
        router.sees(node) && !router.is_withdrawn(node, self.context.group) && !is_leaving
    }

    fn last_cut_off(&self) -> Option<Duration> {
        self.context.cut_off.lock().unpoisoned().last((self.context.uptime)())
    }

    fn report_skipped(&self, sink: SkipSink) {
        *self.context.skipped.lock().unpoisoned() = sink;
    }

    fn is_yielding(&self) -> bool {
        let tenure = self.context.tenure.lock().unpoisoned();
        matches!(tenure.server, Server::Yielding { .. }) && !tenure.is_closed
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { linearizable: false, object_numbers: false, maintained_by: MaintainedBy::EachReplica }
    }

    fn close(&self) -> BoxFuture<'static, ()> {
        drop(self.queue.lock().unpoisoned().take());
        self.stop.cancel();
        self.context.router.unregister(self.context.group);
        let (context, tasks) = (self.context.clone(), self.tasks.clone());
        Box::pin(async move {
            let tasks = std::mem::take(&mut *tasks.lock().unpoisoned());
            for task in tasks {
                if let Err(error) = task.await {
                    tracing::error!(group = %context.group, %error, "replica task failed");
                }
            }
            context.set_stopped(None);
        })
    }
}
