//! The request handler, which holds the state needed to serve a shard's requests. Each kind of request is
//! implemented in its own file.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock};

use odgm_shard_protocol::protocol::refusal::repartitioning;
use odgm_shard_protocol::protocol::{Code, Plane, Refusal, ReplyEncoder};
use odgm_storage::data::spill::MemoryBudget;
use odgm_transport::session::{Query, ReplyStream};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::budget::{Budget, Limits};
use super::deadline::EarliestDeadline;
use super::files::FileUse;
use super::held_views::HeldViews;
use super::horizon::ReadHorizon;
use super::metrics::ShardMetrics;
use super::order::WriteOrder;
use super::quota::WriteRate;
use super::recent_objects::RecentObjects;
use super::repeats::OpenAttempts;
use super::series::Series;
use super::share::ShareProposer;
use super::waiters::Waiters;
use crate::replication::{ShardState, ShardStatus};
use crate::runtime::Runtime;
use crate::state::{Horizon, Mode, ObjectView, Settings};

/// The work on one or more requests, driven by the worker.
pub(super) type Task = Pin<Box<dyn Future<Output = Finished> + Send>>;

/// The follow-up work of a finished task.
#[derive(Default)]
pub(super) struct Finished {
    /// Whether the task waited for a read barrier.
    pub(super) barrier: bool,
    /// The follow-up tasks.
    pub(super) next: Vec<Task>,
}

/// Serves the requests of one shard.
#[derive(Debug)]
pub(super) struct RequestHandler<R: Runtime> {
    pub(super) encoder: Arc<ReplyEncoder>,
    pub(super) state: Arc<dyn ShardState>,
    pub(super) status: watch::Receiver<ShardStatus>,
    pub(super) budget: Arc<Budget>,
    pub(super) metrics: Arc<ShardMetrics>,
    pub(super) limits: watch::Receiver<Limits>,
    pub(super) settings: watch::Receiver<Settings>,
    pub(super) full_replicas: Mutex<FullReplicas>,
    pub(super) attempts: Mutex<OpenAttempts>,
    /// The budget that the data counts against, if the collection is in memory.
    pub(super) memory: OnceLock<Arc<MemoryBudget>>,
    pub(super) write_rate: WriteRate<R::Instant>,
    pub(super) share: Arc<ShareProposer>,
    pub(super) series: Arc<Series>,
    pub(super) deadlines: Arc<EarliestDeadline>,
    pub(super) waiters: Arc<Waiters>,
    pub(super) files: Arc<FileUse>,
    pub(super) recent: Arc<RecentObjects>,
    pub(super) order: WriteOrder,
    pub(super) views: Arc<HeldViews>,
    /// The formats that all nodes can read.
    pub(super) formats: Arc<AtomicU32>,
    pub(super) horizon: ReadHorizon,
    /// The plain puts and deletes that this replica has accepted while it was [yielding](ShardState::is_yielding).
    pub(super) shared_puts: AtomicU64,
    /// Cancelled when the shard closes, which ends all streams.
    pub(super) stop: CancellationToken,
    pub(super) runtime: std::marker::PhantomData<fn() -> R>,
}

/// The reasons for rejecting commands because of the disks of other replicas.
#[derive(Debug, Clone, Default)]
pub(super) struct FullReplicas {
    pub(super) refuses_adds: Option<Arc<str>>,
    pub(super) refuses_all: Option<Arc<str>>,
}

impl<R: Runtime> RequestHandler<R> {
    /// Rejects a query and counts the rejection.
    pub(super) fn refuse(&self, plane: Plane, query: Query, refused: Refusal) {
        self.metrics.refused(plane.name(), refused.code.name());
        if plane == Plane::Command {
            self.metrics.command_refused(&refused);
        }
        if refused.code.is_failure() {
            self.budget.traffic().count_failure();
        }
        let reply = refused.reply_to(&query.parameters, Uuid::new_v4);
        query.respond(reply);
    }

    /// Answers a query with the replies of `send`. If that fails, the refusal is counted and becomes the last reply.
    pub(super) fn answer_with(
        &self,
        plane: Plane,
        query: Query,
        send: impl FnOnce(&ReplyStream) -> Result<(), Refusal>,
    ) {
        let replies = query.stream();
        if let Err(refused) = send(&replies) {
            self.metrics.refused(plane.name(), refused.code.name());
            // The caller may be gone.
            let _ = replies.send(refused.reply_to("", Uuid::new_v4));
        }
    }

    /// Returns the view for reads, unless new partitions have taken over.
    pub(super) fn view(&self, horizon: Option<Horizon>) -> Result<ObjectView, Refusal> {
        let view = self.state.view();
        if view.gate().mode == Mode::Retired {
            Err(repartitioning())
        } else {
            Ok(self.series.hiding_expired(view, horizon))
        }
    }

    /// Returns the refusal for a request that is outside the retained history.
    pub(super) fn compacted(&self, message: impl Into<String>, oldest: u64) -> Refusal {
        let incarnation = format!("{:032x}", u128::from_be_bytes(self.encoder.incarnation()));
        Refusal::new(Code::Compacted, message).with("oldest", oldest).with("incarnation", incarnation)
    }
}
