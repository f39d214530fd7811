//! The captures of a simulated process.

use std::sync::Arc;

use odgm_shard_protocol::object::GroupId;
use odgm_shard_server::cluster::capture::{Capture, CaptureSpec};
use odgm_shard_server::liveness::Liveness;
use odgm_shard_server::shard::{CaptureRouter, CapturingReplica};
use odgm_transport::session::{
    Call, Congestion, Declaration, LivenessHandler, Priority, Publisher, QueryHandler, Replies, Sample,
    SampleHandler,
};
use odgm_transport::{KeyExpr, Result, Session};

use super::life::{self, Life};
use super::replica::partition;
use super::runtime::SimulatedRuntime;
use super::surroundings::Surroundings;

/// Subscribes all replicas of a process to `fleet/**`.
pub(super) fn subscribe(
    front: &Arc<dyn Session>,
    around: &Surroundings,
    liveness: Arc<Liveness>,
) -> Result<CaptureRouter> {
    liveness.set_forwards_samples(true);
    let session = Arc::new(InProcess(front.clone()));
    life::spawn(
        Life::current(),
        liveness.clone().measure_delays::<SimulatedRuntime>(session.clone(), "odgm"),
    );
    let router = CaptureRouter::on::<SimulatedRuntime>(session, 1 << 20).with_liveness(liveness);
    let replica = |group| CapturingReplica {
        group: GroupId(group),
        collection: around.collection.clone(),
        partition: partition(group),
        partitions: u32::try_from(around.plan.shards).unwrap_or(1),
        captures: Vec::from_iter(Capture::new(&CaptureSpec::new("fleet/**")).map(Arc::new)),
    };
    router.route(&Vec::from_iter((1..=around.plan.shards).map(replica)))?;
    Ok(router)
}

/// A session whose subscribers read the clocks of their process, because a sample is timed when it arrives.
#[derive(Debug)]
struct InProcess(Arc<dyn Session>);

impl Session for InProcess {
    fn subscribe(&self, key: &KeyExpr<'static>, handler: SampleHandler) -> Result<Box<dyn Declaration>> {
        let life = Life::current();
        self.0.subscribe(key, Arc::new(move |sample| life::within(life.clone(), || handler(sample))))
    }

    fn call(&self, call: Call) -> Result<Replies> {
        self.0.call(call)
    }

    fn serve(
        &self,
        key: &KeyExpr<'static>,
        complete: bool,
        handler: QueryHandler,
    ) -> Result<Box<dyn Declaration>> {
        self.0.serve(key, complete, handler)
    }

    fn publish(&self, sample: Sample, priority: Priority, congestion: Congestion) -> Result<()> {
        self.0.publish(sample, priority, congestion)
    }

    fn publisher(
        &self,
        key: &KeyExpr<'static>,
        priority: Priority,
        congestion: Congestion,
    ) -> Result<Box<dyn Publisher>> {
        self.0.publisher(key, priority, congestion)
    }

    fn announce(&self, key: &KeyExpr<'static>) -> Result<Box<dyn Declaration>> {
        self.0.announce(key)
    }

    fn watch(&self, key: &KeyExpr<'static>, handler: LivenessHandler) -> Result<Box<dyn Declaration>> {
        self.0.watch(key, handler)
    }

    fn close(&self) -> Result<()> {
        self.0.close()
    }
}
