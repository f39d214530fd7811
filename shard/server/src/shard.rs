//! The object shard, which serves clients for one replica of one partition.
//!
//! It declares the shard's keys according to the role of its [`ShardState`], accepts requests within the
//! node's [`Budget`], and turns them into commands, barriers and views. The [`EventManager`] publishes the
//! committed changes. The object shard is independent of the kind of replication.
//!
//! # Life of a request
//! receiving thread → intake (a bounded queue) → worker → admission → read, list or command → reply.

mod admit;
mod batch;
pub mod budget;
mod cache;
mod capture;
mod checks;
mod deadline;
mod declarations;
mod disk_allowance;
mod event_packer;
pub mod events;
mod files;
mod handler;
mod handover;
mod held_deltas;
mod held_views;
mod horizon;
mod intake;
mod list;
pub mod metrics;
mod near;
mod order;
mod packed_list;
mod past;
pub mod peer_space;
mod point;
mod quota;
mod read_ahead;
mod reads;
mod recent_objects;
mod refusal;
mod repeats;
mod replay;
mod request;
mod retention;
mod rows;
mod series;
mod series_keys;
mod serving;
mod share;
mod succession;
mod tally;
pub mod traffic;
mod transfer;
mod undo;
mod upkeep;
pub mod upload_space;
mod uploads;
mod wait;
mod waiters;
mod worker;
mod write;
pub mod write_counts;

use std::fmt::{self, Debug};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use odgm_storage::data::spill::MemoryBudget;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::Session;
use odgm_transport::timer::BoxFuture;
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;

pub use budget::{Budget, Limits};
pub use capture::{CaptureInbox, CaptureRouter, CapturingReplica, UnorderedKeys, Withdrawal};
pub use events::EventManager;
pub(crate) use handover::DRAIN;
pub use quota::Quota;
pub use retention::Retention;
pub use succession::Departure;

use odgm_shard_protocol::object::{CollectionName, Partition, Partitioner};
use odgm_shard_protocol::protocol::{Keys, ReplyEncoder, ShardAddress};

use self::declarations::{CapturedKeys, KeyDeclarations};
use self::events::PublisherParts;
use self::handler::RequestHandler;
use self::horizon::ReadHorizon;
use self::intake::Intake;
use self::metrics::ShardMetrics;
use self::quota::WriteRate;
use self::series::Series;
use self::share::ShareProposer;
use self::upkeep::UpkeepTask;
use self::worker::Worker;
use crate::replication::ShardState;
use crate::runtime::Runtime;
use crate::state::{Command, Handoff, Operation, Outcome, Settings, Upkeep};
use crate::{Error, Result};

/// How long closing waits for in-flight requests.
const CLOSE: Duration = Duration::from_secs(5);

/// The components of an object shard.
#[derive(Debug)]
pub struct ShardParts {
    /// `cluster.root`.
    pub root: String,
    /// The collection.
    pub collection: CollectionName,
    /// The partition of the collection.
    pub partition: Partition,
    /// The number of partitions in the collection.
    pub partitions: u32,
    /// The incarnation of the collection, or of the replica for kinds whose replicas count revisions
    /// independently.
    pub incarnation: [u8; 16],
    /// The current state settings, derived from the collection's description.
    pub settings: watch::Receiver<Settings>,
    /// The current per-request limits.
    pub limits: watch::Receiver<Limits>,
    /// The budget shared by all requests of the node.
    pub budget: Arc<Budget>,
    /// The election timeout. After two timeouts without a leader, the shard reports that it is unavailable.
    pub election_timeout: Duration,
    /// The replica.
    pub state: Arc<dyn ShardState>,
    /// The event manager whose sink was passed to the replica.
    pub events: Arc<EventManager>,
    /// The clients' session.
    pub session: Arc<dyn Session>,
}

/// Serves clients for one replica of one partition.
pub struct ObjectShard<R: Runtime> {
    encoder: Arc<ReplyEncoder>,
    state: Arc<dyn ShardState>,
    handler: Arc<RequestHandler<R>>,
    session: Arc<dyn Session>,
    /// The worker stops when the declarations have dropped it.
    intake: Weak<Intake>,
    captured: watch::Sender<CapturedKeys>,
    /// Undeclares all keys when cancelled.
    stop: CancellationToken,
    /// Aborts streamed replies when cancelled.
    abort: CancellationToken,
    tasks: Mutex<Option<Tasks<R>>>,
    answers: Arc<AtomicBool>,
    formats: Arc<AtomicU32>,
}

/// The tasks of a shard, in the order in which they finish.
struct Tasks<R: Runtime> {
    declarations: R::JoinHandle<()>,
    worker: R::JoinHandle<()>,
    publisher: R::JoinHandle<()>,
    upkeep: R::JoinHandle<()>,
}

impl<R: Runtime> Debug for ObjectShard<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ObjectShard").field("shard", self.encoder.shard()).finish_non_exhaustive()
    }
}

impl<R: Runtime> ObjectShard<R> {
    /// Starts serving. The keys are declared shortly afterwards, as the replica's role allows.
    ///
    /// # Errors
    /// Fails if `root` is not a valid key expression.
    pub fn start(parts: ShardParts) -> Result<Arc<Self>> {
        Self::start_partitioned(parts, Partitioner::default())
    }

    /// Like [`ObjectShard::start`], with the `partition_by` of the collection.
    ///
    /// # Errors
    /// See [`ObjectShard::start`].
    pub fn start_partitioned(parts: ShardParts, partitioner: Partitioner) -> Result<Arc<Self>> {
        let ShardParts { collection, partition, partitions, state, events, session, .. } = parts;
        let metrics =
            Arc::new(ShardMetrics::new(parts.budget.traffic().write_counts().of(&collection), partition));
        let keys = Keys::new(&parts.root).map_err(|refused| Error::Invalid(refused.to_string()))?;
        let shard = ShardAddress { collection, partition, partitions };
        let series = Arc::new(Series {
            limits: parts.limits.clone(),
            metrics: metrics.clone(),
            named: Default::default(),
        });
        let encoder = ReplyEncoder::new(keys.partitioned_by(partitioner), shard, parts.incarnation)
            .with_series(series.clone());
        let numbers = state.capabilities().object_numbers;
        let encoder = Arc::new(if numbers { encoder } else { encoder.without_object_numbers() });
        let (stop, abort) = (CancellationToken::new(), CancellationToken::new());
        let (intake, queue) = Intake::new(encoder.clone(), parts.budget.clone(), metrics.clone());
        let formats = Arc::new(AtomicU32::new(1));
        let share = Arc::new(ShareProposer::new(
            state.clone(),
            parts.limits.clone(),
            partitions,
            formats.clone(),
            parts.budget.clone(),
        ));
        let handler = Arc::new(RequestHandler::<R> {
            encoder: encoder.clone(),
            state: state.clone(),
            status: state.status(),
            budget: parts.budget.clone(),
            metrics: metrics.clone(),
            limits: parts.limits.clone(),
            settings: parts.settings,
            full_replicas: Default::default(),
            shared_puts: Default::default(),
            attempts: Default::default(),
            memory: std::sync::OnceLock::new(),
            write_rate: WriteRate::default(),
            share,
            series,
            deadlines: events.earliest_deadline(),
            waiters: events.waiters(),
            files: events.files(),
            recent: events.recent_objects(),
            order: order::WriteOrder::default(),
            views: Arc::default(),
            formats: formats.clone(),
            horizon: ReadHorizon::default(),
            stop: abort.clone(),
            runtime: std::marker::PhantomData,
        });
        let upkeep = UpkeepTask::new::<R>(&handler, events.clone());
        let publisher = PublisherParts {
            encoder: encoder.clone(),
            session: session.clone(),
            state: state.clone(),
            metrics: metrics.clone(),
        };
        let publisher = events.clone().run::<R>(publisher, abort.clone());
        let answers: Arc<AtomicBool> = Arc::default();
        let captured = watch::Sender::default();
        let declarations = KeyDeclarations {
            encoder: encoder.clone(),
            session: session.clone(),
            state: state.clone(),
            intake: intake.clone(),
            budget: parts.budget,
            limits: parts.limits,
            captured: captured.subscribe(),
            events,
            metrics,
            election_timeout: parts.election_timeout,
            answers: Arc::clone(&answers),
        };
        let tasks = Tasks {
            declarations: R::spawn(declarations.run::<R>(stop.clone())),
            worker: R::spawn(Worker::new(handler.clone(), queue).run(abort.clone())),
            publisher: R::spawn(publisher),
            upkeep: R::spawn(upkeep.run::<R>(stop.clone())),
        };
        let tasks = Mutex::new(Some(tasks));
        Ok(Arc::new(ObjectShard {
            encoder,
            state,
            handler,
            session,
            intake: Arc::downgrade(&intake),
            captured,
            stop,
            abort,
            tasks,
            answers,
            formats,
        }))
    }

    /// Returns the `partition_by` of the collection.
    pub fn partitioner(&self) -> Partitioner {
        self.encoder.keys().partitioner()
    }

    /// Returns the underlying replica.
    pub fn state(&self) -> &Arc<dyn ShardState> {
        &self.state
    }

    /// Returns whether the keys are declared. A replica starts serving slightly earlier, and a client request
    /// in between gets no reply.
    pub fn answers(&self) -> bool {
        self.answers.load(Ordering::Relaxed)
    }

    /// Sets or clears the reason for rejecting commands that add data as `READ_ONLY`. Used when the shard's
    /// other replicas are out of disk space.
    pub fn refuse_adds(&self, reason: Option<&str>) {
        self.handler.full_replicas.lock().unpoisoned().refuses_adds = reason.map(Into::into);
    }

    /// Sets or clears the reason for rejecting all commands as `UNAVAILABLE`. Used when the majority needs a replica
    /// that has no space to catch up.
    pub fn refuse_commands(&self, reason: Option<&str>) {
        self.handler.full_replicas.lock().unpoisoned().refuses_all = reason.map(Into::into);
    }

    /// Ends the grace period of the replaced versions of files that nobody downloads, because disk space is short.
    pub fn remove_replaced_files(&self) {
        self.handler.files.hurry(R::uptime());
    }

    /// Makes the shard of a collection in memory reject commands that add data while `budget` is used up.
    pub fn share_memory(&self, budget: Arc<MemoryBudget>) {
        self.handler.memory.get_or_init(|| budget);
    }

    /// Allows the shard to use these [formats](crate::cluster::formats::common_formats), which all nodes can
    /// read. A format that is already in use stays in use.
    pub fn allow_formats(&self, formats: u32) {
        self.formats.store(formats, Ordering::Relaxed);
        self.state.allow_formats(formats);
    }

    /// Proposes a handoff from an old partition.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the disk is nearly full; otherwise as [`ShardState::write`].
    pub fn adopt(&self, handoff: Handoff) -> Result<BoxFuture<'static, Result<Outcome>>> {
        let command = Command { rid: None, operation: Operation::Upkeep(Upkeep::Adopt(Box::new(handoff))) };
        self.handler.check_disk_space(&command).map_err(|refused| Error::Unavailable(refused.message))?;
        let handler = self.handler.clone();
        Ok(Box::pin(async move {
            let claim = handler.claim_disk_space(&command).await;
            let _claim = claim.map_err(|refused| Error::Unavailable(refused.message))?;
            handler.state.write(command).await
        }))
    }

    /// Returns the task that stores the captured samples of `inbox` and answers gets on their keys. Cancel `stop`
    /// and wait for the task before closing the shard.
    pub fn capture(&self, inbox: Arc<CaptureInbox>, stop: CancellationToken) -> BoxFuture<'static, ()> {
        self.handler.order.follow(&inbox);
        let queries = capture::Queries { declared: self.captured.clone(), intake: self.intake.clone() };
        let task = capture::run(self.handler.clone(), self.session.clone(), inbox, queries, stop);
        Box::pin(async move {
            if let Err(error) = R::spawn(task).await {
                tracing::error!(%error, "capture task failed");
            }
        })
    }

    /// Has a serving replica store the captured samples that `every` delays. Waits up to a second for that.
    pub async fn store_delayed_samples(&self) {
        if let Some(inbox) = self.handler.order.inbox() {
            self.handler.store_delayed(inbox).await;
        }
    }

    /// Undeclares the keys, waits a few seconds at most for accepted requests to complete, and stops. The
    /// replica keeps running; its owner closes it afterwards.
    pub async fn close(&self) {
        self.stop.cancel();
        // Hold the lock until the end, so that concurrent callers also wait for completion.
        let mut tasks = self.tasks.lock().await;
        let Some(Tasks { declarations, mut worker, publisher, upkeep }) = tasks.take() else { return };
        let ended = declarations.await;
        let answered = R::timeout(CLOSE, &mut worker).await;
        self.abort.cancel();
        let answered = match answered {
            Ok(ended) => ended,
            Err(_) => worker.await,
        };
        for ended in [ended, answered, publisher.await, upkeep.await] {
            if let Err(error) = ended {
                tracing::error!(shard = ?self.encoder.shard(), %error, "shard task failed");
            }
        }
    }
}

impl<R: Runtime> Drop for ObjectShard<R> {
    fn drop(&mut self) {
        self.stop.cancel();
        self.abort.cancel();
    }
}
