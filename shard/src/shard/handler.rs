//! The request handler: what the requests of a shard are answered from. Each kind of request has a file of its own that
//! answers it.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex};

use odgm_transport::session::Query;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::budget::{Budget, Limits};
use super::deadline::EarliestDeadline;
use super::horizon::ReadHorizon;
use super::metrics::ShardMetrics;
use super::quota::WriteRate;
use super::share::ShareProposer;
use crate::protocol::{Code, Plane, Refusal, ReplyEncoder};
use crate::replication::{ShardState, ShardStatus};
use crate::runtime::Runtime;
use crate::state::Settings;

/// The work on one or more requests, driven by the worker.
pub(super) type Task = Pin<Box<dyn Future<Output = Finished> + Send>>;

/// What a task leaves to do.
#[derive(Default)]
pub(super) struct Finished {
    /// It waited for a read barrier.
    pub(super) barrier: bool,
    /// The tasks that follow from it.
    pub(super) next: Vec<Task>,
}

/// Answers the requests of one shard.
#[derive(Debug)]
pub(super) struct RequestHandler<R: Runtime> {
    pub(super) encoder: Arc<ReplyEncoder>,
    pub(super) state: Arc<dyn ShardState>,
    pub(super) status: watch::Receiver<ShardStatus>,
    pub(super) budget: Arc<Budget>,
    pub(super) metrics: Arc<ShardMetrics>,
    pub(super) limits: watch::Receiver<Limits>,
    pub(super) settings: watch::Receiver<Settings>,
    /// Why commands that add are refused, whatever this node has room for.
    pub(super) adds_refused: Arc<Mutex<Option<Arc<str>>>>,
    pub(super) write_rate: WriteRate<R::Instant>,
    pub(super) share: Arc<ShareProposer>,
    pub(super) deadlines: Arc<EarliestDeadline>,
    pub(super) horizon: ReadHorizon,
    /// The shard closes: streams end.
    pub(super) stop: CancellationToken,
    pub(super) runtime: std::marker::PhantomData<fn() -> R>,
}

impl<R: Runtime> RequestHandler<R> {
    /// Refuses a query, and counts it.
    pub(super) fn refuse(&self, plane: Plane, query: Query, refused: Refusal) {
        self.metrics.refused(plane.name(), refused.code.name());
        let reply = refused.reply_to(&query.parameters, Uuid::new_v4);
        query.respond(reply);
    }

    /// The refusal when the history no longer reaches back to what was asked for.
    pub(super) fn compacted(&self, message: impl Into<String>, oldest: u64) -> Refusal {
        let incarnation = format!("{:032x}", u128::from_be_bytes(self.encoder.incarnation()));
        Refusal::new(Code::Compacted, message).with("oldest", oldest).with("incarnation", incarnation)
    }
}
