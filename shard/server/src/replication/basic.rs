//! Unreplicated shards. [`BasicShard`] runs commands like the Raft state machine, is linearizable on its
//! single replica, and acknowledges writes after fsync.
//!
//! A batch is durable before it is visible, so a read never returns data that a power loss could undo, and
//! needs no barrier.

use std::fmt;
use std::sync::{Arc, Mutex};

use odgm_shard_protocol::object::{NodeId, ReplicaId};
use odgm_storage::data::ApplicationDataStorage;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::timer::BoxFuture;
use openraft_rt::Instant;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::log_clock::{LogClock, LogTime};
use super::queue::{self, Pending, Queue, WriteOptions, stopped};
use super::rid_window::RidWindow;
use super::{Capabilities, ChangeSink, MaintainedBy, Role, ShardState, ShardStatus};
use crate::runtime::Runtime;
use crate::state::view::ViewSource;
use crate::state::{Applied, Batch, Command, Input, ObjectTable, ObjectView, Outcome, Position};
use crate::{Error, Result};

/// While log time is ahead of the wall clock, it runs slower by one part in this number. Keys expire
/// correspondingly later.
const SLOWDOWN: u32 = 1024;

/// The components of an unreplicated shard's replica.
#[derive(Clone)]
pub struct BasicParts {
    /// This replica.
    pub replica: ReplicaId,
    /// This node.
    pub node: NodeId,
    /// The replica's data.
    pub data: Arc<dyn ApplicationDataStorage>,
    /// Receives the changes, in order.
    pub sink: ChangeSink,
}

impl fmt::Debug for BasicParts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BasicParts").field("replica", &self.replica).finish_non_exhaustive()
    }
}

/// The single replica of an unreplicated shard. Close it before closing its data.
pub struct BasicShard<R: Runtime> {
    options: WriteOptions,
    queue: Mutex<Option<Queue>>,
    views: ViewSource,
    clock: Arc<LogClock>,
    status: watch::Receiver<ShardStatus>,
    stop: CancellationToken,
    writer: Arc<Mutex<Option<R::JoinHandle<()>>>>,
}

impl<R: Runtime> BasicShard<R> {
    /// Opens the existing data and starts serving.
    ///
    /// # Errors
    /// Fails if the data layer fails or holds records that this build cannot read.
    pub async fn start(parts: BasicParts, options: WriteOptions) -> Result<Arc<Self>> {
        let BasicParts { replica, node, data, sink } = parts;
        let table = R::blocking(move || ObjectTable::open(data)).await?;
        let status = ShardStatus {
            role: Role::Serving,
            serving: Some(node),
            voters: vec![(replica, node)],
            // An empty shard also has a valid state.
            applied: table.applied().or(Some(Position { term: 0, index: 0 })),
            ..ShardStatus::unknown()
        };
        let views = table.views();
        let clock = Arc::new(LogClock::new(table.log_time(), table.steps(), R::uptime(), SLOWDOWN));
        let (status_sender, status) = watch::channel(status);
        let (queue, commands) = queue::channel(options.inflight_bytes);
        let stop = CancellationToken::new();
        let writer = Writer {
            table: Some(table),
            commands,
            options: options.clone(),
            clock: clock.clone(),
            status: status_sender,
            sink,
        };
        let writer = R::spawn(writer.run::<R>(stop.clone()));
        Ok(Arc::new(BasicShard {
            options,
            queue: Mutex::new(Some(queue)),
            views,
            clock,
            status,
            stop,
            writer: Arc::new(Mutex::new(Some(writer))),
        }))
    }
}

/// The single writer task.
struct Writer {
    /// `None` while a batch is being written.
    table: Option<ObjectTable>,
    commands: mpsc::UnboundedReceiver<Pending>,
    options: WriteOptions,
    clock: Arc<LogClock>,
    status: watch::Sender<ShardStatus>,
    sink: ChangeSink,
}

impl Writer {
    /// Writes queued commands until the queue is closed, `stop` is cancelled, or the data layer fails.
    async fn run<R: Runtime>(mut self, stop: CancellationToken) {
        let mut batch = Vec::new();
        let mut window = RidWindow::<R::Instant>::new(self.options.rid_window);
        loop {
            let taken = self.commands.recv_many(&mut batch, self.options.batch_commands);
            if stop.run_until_cancelled(taken).await.unwrap_or(0) == 0 {
                break;
            }
            batch.retain(|pending| !pending.waiter.is_gone());
            if batch.is_empty() {
                continue;
            }
            let (commands, waiters): (Vec<_>, Vec<_>) =
                batch.drain(..).map(|pending| (pending.command, pending.waiter)).unzip();
            match self.apply::<R>(commands, &mut window).await {
                Ok(Applied { mut outcomes, changes }) => {
                    (self.sink)(changes);
                    queue::answer_all(waiters, outcomes.pop().unwrap_or_default());
                }
                Err(error) => {
                    tracing::error!(%error, "failed to write shard data; stopping the shard");
                    let failure = error.to_string();
                    for waiter in waiters {
                        waiter.answer(Err(Error::Unavailable(failure.clone())));
                    }
                    self.status.send_modify(|status| status.failure = Some(failure));
                    break;
                }
            }
        }
        self.status.send_modify(|status| (status.role, status.serving) = (Role::Stopped, None));
        self.commands.close();
        while let Ok(pending) = self.commands.try_recv() {
            pending.waiter.answer(Err(stopped()));
        }
    }

    async fn apply<R: Runtime>(
        &mut self,
        mut commands: Vec<Command>,
        window: &mut RidWindow<R::Instant>,
    ) -> Result<Applied> {
        let mut table = self.table.take().ok_or_else(stopped)?;
        let index = table.applied().map_or(1, |position| position.index + 1);
        let position = Position { term: 0, index };
        let (wall, uptime) = R::clocks();
        let (time, steps) = self.clock.stamp(wall, uptime);
        commands.splice(..0, steps);
        let batch = Batch { time, rid_window_ms: window.ms(R::Instant::now(), time), commands };
        let durability = self.options.durability;
        let (table, applied) = R::blocking(move || {
            let applied = table.apply_as(vec![(position, Input::Batch(batch))], durability);
            (table, applied)
        })
        .await;
        self.clock.confirm(table.log_time(), table.steps());
        self.table = Some(table);
        if applied.is_ok() {
            self.status.send_modify(|status| status.applied = Some(position));
        }
        applied
    }
}

impl<R: Runtime> fmt::Debug for BasicShard<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BasicShard").field("status", &*self.status.borrow()).finish_non_exhaustive()
    }
}

impl<R: Runtime> ShardState for BasicShard<R> {
    fn write(&self, command: Command) -> BoxFuture<'static, Result<Outcome>> {
        let queue = self.queue.lock().unpoisoned();
        let submitted = queue.as_ref().ok_or_else(stopped).and_then(|queue| queue.submit(command));
        drop(queue);
        let deadline = self.options.deadline;
        Box::pin(async move {
            match R::timeout(deadline, submitted?).await {
                Ok(Ok(outcome)) => outcome,
                Ok(Err(_)) => Err(stopped()),
                Err(_) => Err(Error::Timeout(deadline)),
            }
        })
    }

    fn read_barrier(&self) -> BoxFuture<'static, Result<()>> {
        let serves = self.status.borrow().role == Role::Serving;
        Box::pin(async move { if serves { Ok(()) } else { Err(stopped()) } })
    }

    fn view(&self) -> ObjectView {
        self.views.view()
    }

    fn log_time(&self) -> LogTime {
        let (wall, uptime) = R::clocks();
        self.clock.log_time(wall, wall, uptime)
    }

    fn allow_formats(&self, formats: u32) {
        self.clock.allow_formats(formats);
    }

    fn status(&self) -> watch::Receiver<ShardStatus> {
        self.status.clone()
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities {
            linearizable: true,
            object_numbers: false,
            maintained_by: MaintainedBy::ServingReplica,
        }
    }

    fn close(&self) -> BoxFuture<'static, ()> {
        drop(self.queue.lock().unpoisoned().take());
        self.stop.cancel();
        let writer = self.writer.lock().unpoisoned().take();
        Box::pin(async move {
            if let Some(writer) = writer
                && let Err(error) = writer.await
            {
                tracing::error!(%error, "shard writer task failed");
            }
        })
    }
}
