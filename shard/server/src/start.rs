//! Starts shards on the runtime of a node.
//!
//! Generic code is compiled in the crate that instantiates it. These functions instantiate it here, so
//! openraft and the shard tasks are compiled with this crate and its optimization level, not with each
//! program that starts a shard.

use std::sync::Arc;

use odgm_shard_protocol::object::Partitioner;
use odgm_transport::link::Incoming;
use odgm_transport::timer::BoxFuture;
use openraft_rt::AsyncRuntime;
use tokio_util::sync::CancellationToken;

use crate::Result;
use crate::cluster::{Replication, ShardRecord};
use crate::replication::raft::{RaftRouter, RaftShard, RaftShardOptions};
use crate::replication::{Opened, ReplicaParts, ShardFactory};
use crate::runtime::CoreRuntime;
use crate::shard::{CaptureInbox, ObjectShard, ShardParts};
use crate::supervision::{Request, Supervisor};

/// Calls [`ShardFactory::open`].
#[inline(never)]
pub fn replica(
    factory: &ShardFactory<CoreRuntime>,
    kind: Replication,
    parts: ReplicaParts,
    shard: ShardRecord,
) -> BoxFuture<'static, Result<Opened<CoreRuntime>>> {
    factory.open(kind, parts, shard)
}

/// Calls [`RaftShard::start`].
#[inline(never)]
pub fn raft_shard(
    parts: ReplicaParts,
    router: Arc<RaftRouter<CoreRuntime>>,
    options: RaftShardOptions,
) -> BoxFuture<'static, Result<Arc<RaftShard<CoreRuntime>>>> {
    RaftShard::start(parts, router, options)
}

/// Calls [`ObjectShard::start`].
///
/// # Errors
/// See [`ObjectShard::start`].
#[inline(never)]
pub fn object_shard(parts: ShardParts) -> Result<Arc<ObjectShard<CoreRuntime>>> {
    ObjectShard::start(parts)
}

/// Calls [`ObjectShard::start_partitioned`].
///
/// # Errors
/// See [`ObjectShard::start`].
#[inline(never)]
pub fn partitioned_shard(
    parts: ShardParts,
    partitioner: Partitioner,
) -> Result<Arc<ObjectShard<CoreRuntime>>> {
    ObjectShard::start_partitioned(parts, partitioner)
}

/// Calls [`ObjectShard::capture`].
#[inline(never)]
pub fn capture(
    shard: &ObjectShard<CoreRuntime>,
    inbox: Arc<CaptureInbox>,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    shard.capture(inbox, stop)
}

/// Runs the tasks of a supervisor until `stop` is cancelled. They run on the core threads, which a hung disk cannot
/// exhaust.
#[inline(never)]
pub fn supervision(
    supervisor: Arc<Supervisor<CoreRuntime>>,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let watching =
        CoreRuntime::spawn(stop.clone().run_until_cancelled_owned(supervisor.clone().watch_disks()));
    let repairing = CoreRuntime::spawn(async move { stop.run_until_cancelled(supervisor.repair()).await });
    Box::pin(async move {
        for error in [watching.await, repairing.await].into_iter().filter_map(Result::err) {
            tracing::error!(%error, "supervision task failed");
        }
    })
}

/// Calls [`Supervisor::answer`] on the core threads.
#[inline(never)]
pub fn answer(supervisor: Arc<Supervisor<CoreRuntime>>, request: Request, incoming: Incoming) {
    drop(CoreRuntime::spawn(supervisor.answer(request, incoming)));
}
