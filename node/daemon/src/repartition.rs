//! Carries out the [repartitions](odgm_shard_server::cluster::repartition) in the cluster's records.
//!
//! Every node sets the gates of its replicas as the records prescribe, and copies the old partitions that it
//! serves. The node that serves the system shard decides on each next phase. None of these tasks keeps anything
//! on disk, so each can start again on any node.

pub(crate) mod driver;
mod former;
pub(crate) mod messages;
mod sender;
pub(crate) mod state;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::GroupId;
use odgm_shard_server::cluster::ClusterMap;
use odgm_shard_server::cluster::map::PlacedShard;
use odgm_shard_server::cluster::repartition::Phase;
use odgm_shard_server::replication::Role;
use odgm_shard_server::state::{Command, Gate, Mode, Operation, Upkeep};
use tokio_util::task::AbortOnDropHandle;

use self::former::FormerPartitions;
use crate::member::table::RunningReplica;
use crate::repartition::state::Repartitions;

/// Interval between passes while the gate of a replica may have to change soon.
const ACTIVE_INTERVAL: Duration = Duration::from_millis(20);
/// Interval at other times. A new leader may find a gate that its predecessor failed to open.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const GATE_TIMEOUT: Duration = Duration::from_secs(2);

/// The tasks of this node's replicas.
#[derive(Default)]
struct Work {
    gates: BTreeMap<GroupId, AbortOnDropHandle<()>>,
    /// By old group, term and incarnation of the new layout.
    senders: BTreeMap<(GroupId, u64, String), AbortOnDropHandle<()>>,
    former: FormerPartitions,
}

/// Does this node's part of all repartitions, until the node stops.
pub(crate) async fn follow(repartitions: Arc<Repartitions>) {
    let Some(system) = repartitions.member.system() else { return };
    let (mut records, mut work) = (system.map(), Work::default());
    loop {
        let map = records.borrow_and_update().clone();
        let mut pause = Duration::MAX;
        if map.collections.values().any(|collection| collection.record.repartition.is_some())
            || work.is_busy()
        {
            let repartitions = repartitions.clone();
            // Reads the state of the replicas, and declares keys.
            let pass = tokio::task::spawn_blocking(move || (work.pass(&repartitions, &map), work));
            let Ok(passed) = pass.await else { return };
            (pause, work) = passed;
        }
        tokio::select! {
            () = repartitions.member.stop.cancelled() => return,
            changed = records.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(pause) => {}
        }
    }
}

impl Work {
    fn is_busy(&self) -> bool {
        !self.senders.is_empty() || !self.former.is_empty()
    }

    /// Returns the time until the next pass.
    fn pass(&mut self, repartitions: &Arc<Repartitions>, map: &ClusterMap) -> Duration {
        self.gates.retain(|_, proposal| !proposal.is_finished());
        let (mut earlier, mut is_active) = (std::mem::take(&mut self.senders), false);
        for placed in map.placed().filter(|placed| placed.collection.record.repartition.is_some()) {
            let repartition = placed.collection.record.repartitioning();
            is_active |= repartition.is_some();
            let Some(running) = repartitions.member.shards.get(placed.shard.group) else { continue };
            let (role, term) = {
                let status = running.replica.state.status();
                let status = status.borrow();
                (status.role, status.term)
            };
            let is_divergent = running.replica.mst.is_some();
            if is_divergent || role == Role::Serving {
                self.set_gate(repartitions, &placed, &running);
            }
            // Each divergent replica has its own revisions, so the sender of such a partition never changes.
            let sends = if is_divergent {
                placed.shard.replicas.first() == Some(&running.record)
            } else {
                role == Role::Serving
            };
            let target = repartition.filter(|it| it.phase < Phase::Switched && placed.mode != Mode::Filling);
            if let Some(target) = target.filter(|_| sends) {
                let id = (running.group, term, target.incarnation.clone());
                let sending = earlier.remove(&id).unwrap_or_else(|| {
                    let copy = sender::run(repartitions.clone(), running, placed.partitions, target.clone());
                    AbortOnDropHandle::new(tokio::spawn(copy))
                });
                self.senders.insert(id, sending);
            }
        }
        self.former.update(repartitions, map);
        if is_active || !self.gates.is_empty() { ACTIVE_INTERVAL } else { IDLE_INTERVAL }
    }

    fn set_gate(&mut self, repartitions: &Repartitions, placed: &PlacedShard<'_>, running: &RunningReplica) {
        let cluster = repartitions.member.links.cluster().as_u128();
        let wanted = Gate { mode: placed.mode, cluster, revision: placed.collection.revision };
        let present = running.replica.state.view().gate();
        // A seal must name the present record, or a delayed command could still open the partition.
        let differs = present.mode != wanted.mode || wanted.mode == Mode::Sealed;
        if differs && wanted.supersedes(&present) && !self.gates.contains_key(&running.group) {
            let command = Command { rid: None, operation: Operation::Upkeep(Upkeep::Gate(wanted)) };
            // The next pass repeats a proposal that failed.
            let proposal = tokio::time::timeout(GATE_TIMEOUT, running.replica.state.write(command));
            self.gates.insert(
                running.group,
                AbortOnDropHandle::new(tokio::spawn(async move { drop(proposal.await) })),
            );
        }
    }
}
