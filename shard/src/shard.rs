//! The object shard: answers clients for one replica of one partition.
//!
//! It follows the role of its [`ShardState`] and declares the shard's keys accordingly, takes
//! requests within the node's [`Budget`], and turns them into commands, barriers and views; the
//! [`EventManager`] publishes what was committed. It knows nothing of how its shard replicates.
//!
//! # Life of a request
//! receiving thread → intake (a bounded queue) → worker → admission → read, list or command → reply.

mod admit;
pub mod budget;
mod cache;
mod deadline;
mod declarations;
pub mod events;
mod handler;
mod horizon;
mod intake;
mod list;
pub mod metrics;
mod point;
mod quota;
mod read_ahead;
mod reads;
mod refusal;
mod replay;
mod request;
mod share;
mod upkeep;
mod worker;
mod write;

use std::fmt::{self, Debug};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::Session;
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;

pub use budget::{Budget, Limits};
pub use events::EventManager;
pub use quota::Quota;

use self::declarations::KeyDeclarations;
use self::events::PublisherParts;
use self::handler::RequestHandler;
use self::horizon::ReadHorizon;
use self::intake::Intake;
use self::metrics::ShardMetrics;
use self::quota::WriteRate;
use self::share::ShareProposer;
use self::upkeep::UpkeepTask;
use self::worker::Worker;
use crate::object::{CollectionName, Partition};
use crate::protocol::{Keys, ReplyEncoder, ShardAddress};
use crate::replication::ShardState;
use crate::runtime::Runtime;
use crate::state::Settings;
use crate::{Error, Result};

/// How long closing waits for the answers under way.
const CLOSE: Duration = Duration::from_secs(5);

/// What an object shard is made of.
#[derive(Debug)]
pub struct ShardParts {
    /// `cluster.root`.
    pub root: String,
    /// The collection.
    pub collection: CollectionName,
    /// Which of its partitions.
    pub partition: Partition,
    /// How many it has.
    pub partitions: u32,
    /// The collection's incarnation; the replica's, for kinds whose replicas count alone.
    pub incarnation: [u8; 16],
    /// What the collection's description means for its state, as it changes.
    pub settings: watch::Receiver<Settings>,
    /// What one request may take, as it changes.
    pub limits: watch::Receiver<Limits>,
    /// What all requests of the node may take together.
    pub budget: Arc<Budget>,
    /// How long an election may take: after two of them without a leader the shard says so.
    pub election_timeout: Duration,
    /// The replica.
    pub state: Arc<dyn ShardState>,
    /// The event manager whose sink the replica was given.
    pub events: Arc<EventManager>,
    /// The clients' session.
    pub session: Arc<dyn Session>,
}

/// Answers clients for one replica of one partition.
pub struct ObjectShard<R: Runtime> {
    encoder: Arc<ReplyEncoder>,
    state: Arc<dyn ShardState>,
    /// Undeclares everything.
    stop: CancellationToken,
    /// Ends what is streamed.
    abort: CancellationToken,
    tasks: Mutex<Option<Tasks<R>>>,
    adds_refused: Arc<std::sync::Mutex<Option<Arc<str>>>>,
    answers: Arc<AtomicBool>,
    formats: Arc<AtomicU32>,
}

/// In the order in which they end.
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
    /// Starts to answer. The keys are declared as the role of the replica allows, soon after.
    ///
    /// # Errors
    /// When `root` is no key expression.
    pub fn start(parts: ShardParts) -> Result<Arc<Self>> {
        let ShardParts { collection, partition, partitions, state, events, session, .. } = parts;
        let metrics = Arc::new(ShardMetrics::new(&collection, partition));
        let keys = Keys::new(&parts.root).map_err(|refused| Error::Invalid(refused.to_string()))?;
        let shard = ShardAddress { collection, partition, partitions };
        let encoder = ReplyEncoder::new(keys, shard, parts.incarnation);
        let numbers = state.capabilities().object_numbers;
        let encoder = Arc::new(if numbers { encoder } else { encoder.without_object_numbers() });
        let (stop, abort) = (CancellationToken::new(), CancellationToken::new());
        let (intake, queue) = Intake::new(encoder.clone(), parts.budget.clone(), metrics.clone());
        let adds_refused = Arc::default();
        let formats = Arc::new(AtomicU32::new(1));
        let share =
            Arc::new(ShareProposer::new(state.clone(), parts.limits.clone(), partitions, formats.clone()));
        let handler = Arc::new(RequestHandler::<R> {
            encoder: encoder.clone(),
            state: state.clone(),
            status: state.status(),
            budget: parts.budget.clone(),
            metrics: metrics.clone(),
            limits: parts.limits,
            settings: parts.settings.clone(),
            adds_refused: Arc::clone(&adds_refused),
            write_rate: WriteRate::default(),
            share: share.clone(),
            deadlines: events.earliest_deadline(),
            horizon: ReadHorizon::default(),
            stop: abort.clone(),
            runtime: std::marker::PhantomData,
        });
        let upkeep = UpkeepTask::new(
            state.clone(),
            events.clone(),
            encoder.clone(),
            parts.settings,
            formats.clone(),
            share,
        );
        let publisher = PublisherParts {
            encoder: encoder.clone(),
            session: session.clone(),
            state: state.clone(),
            metrics: metrics.clone(),
        };
        let publisher = events.clone().run::<R>(publisher, abort.clone());
        let answers: Arc<AtomicBool> = Arc::default();
        let declarations = KeyDeclarations {
            encoder: encoder.clone(),
            session,
            state: state.clone(),
            intake,
            budget: parts.budget,
            events,
            metrics,
            election_timeout: parts.election_timeout,
            answers: Arc::clone(&answers),
        };
        let tasks = Tasks {
            declarations: R::spawn(declarations.run::<R>(stop.clone())),
            worker: R::spawn(Worker::new(handler, queue).run(abort.clone())),
            publisher: R::spawn(publisher),
            upkeep: R::spawn(upkeep.run::<R>(stop.clone())),
        };
        let tasks = Mutex::new(Some(tasks));
        Ok(Arc::new(ObjectShard { encoder, state, stop, abort, tasks, adds_refused, answers, formats }))
    }

    /// The replica behind it.
    pub fn state(&self) -> &Arc<dyn ShardState> {
        &self.state
    }

    /// Whether the keys are declared: a replica begins to serve a moment earlier, and a client that asks in between
    /// gets no reply.
    pub fn answers(&self) -> bool {
        self.answers.load(Ordering::Relaxed)
    }

    /// From now on commands that add are refused as `READ_ONLY` for this reason, or no longer: the other replicas of the
    /// shard have no room for them.
    pub fn refuse_adds(&self, reason: Option<&str>) {
        let mut refused = self.adds_refused.lock().unpoisoned();
        if refused.as_deref() != reason {
            *refused = reason.map(Into::into);
        }
    }

    /// Lets the shard use these [formats](crate::cluster::formats::common_formats), which all nodes read. One that it has
    /// begun to use stays in use.
    pub fn allow_formats(&self, formats: u32) {
        self.formats.store(formats, Ordering::Relaxed);
    }

    /// Undeclares the keys, answers what was taken, for seconds at most, and ends. The replica goes
    /// on: its owner closes it, afterwards.
    pub async fn close(&self) {
        self.stop.cancel();
        // Held to the end: whoever else closes waits for the same.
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
                tracing::error!(shard = ?self.encoder.shard(), %error, "a task of the shard failed");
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
