//! Rejoins the replicas of a restored directory to their groups, and detects that a replica's group has
//! forked.
//!
//! Futures are boxed where the compiler cannot prove that they are `Send`, because they await the runtime's
//! futures.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_storage::data::ApplicationDataStorage;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::PeerId;
use odgm_transport::timer::BoxFuture;

use super::guard::VolumeGuard;
use super::message::{Probe, ReplicaState};
use crate::cluster::ReplicaRecord;
use crate::replication::ShardState;
use crate::replication::mst::{MstRouter, RestoredTable};
use crate::replication::raft::{Fork, RaftShard};
use crate::runtime::Runtime;
use crate::state::Position;
use crate::{Error, Result};

/// Delay between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of attempts to obtain the leader's entry for comparison.
const ENTRY_ATTEMPTS: u32 = 10;

/// The disposition of the data of a restored `mst` or `eventual` replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Salvage {
    /// Another replica has all of its valid entries. Delete the data, because it may contain keys whose
    /// tombstones have been removed.
    Discard {
        /// The replica that has the entries.
        heir: ReplicaRecord,
    },
    /// No replica has a more recent state. The replica continues with its existing data.
    Keep,
}

impl VolumeGuard {
    /// Completes when a restored Raft replica has caught up.
    ///
    /// The replica may have lost votes that it cast and entries that it acknowledged. So it replies to no
    /// leader until a quorum that excludes it confirms one, and votes again only once it has that leader's
    /// complete log.
    pub fn rejoin<'a, R: Runtime>(&'a self, raft: &'a RaftShard<R>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            while raft.is_incomplete() {
                if raft.awaits_leader()
                    && let Some((_, last)) = self.find_leader(raft.group()).await
                {
                    raft.follow_from(last);
                }
                R::sleep(RETRY_INTERVAL).await;
            }
        })
    }

    /// Returns the confirmed leader of a group and the end of its log. Queries all nodes, because all members
    /// that a restored replica knows may have been replaced.
    pub(crate) async fn find_leader(&self, group: GroupId) -> Option<(Option<ReplicaId>, Position)> {
        let connected = self.links.peers();
        let probe = Probe::Leader { group };
        let mut answers: FuturesUnordered<_> =
            connected.keys().map(|peer| self.probe(*peer, probe)).collect();
        while let Some(answer) = answers.next().await {
            if let Some(ReplicaState::Leader { replica, last }) = answer {
                return Some((Some(replica), last));
            }
        }
        // A leader running an earlier version cannot be queried, so it is trusted as that version would trust
        // it.
        connected.keys().any(|peer| self.is_legacy(*peer)).then_some((None, Position { term: 0, index: 0 }))
    }

    /// Completes when a Raft replica is found to hold committed entries that its group has abandoned. The
    /// replica must then be deleted. Call it immediately after starting the replica.
    pub fn forked<'a, R: Runtime>(&'a self, raft: &'a RaftShard<R>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            tokio::select! {
                biased;
                () = self.contradicted(raft) => {}
                true = self.differs_from_leader(raft) => {}
            }
            raft.set_forked();
        })
    }

    /// Completes when the group's leader contradicts what the replica has committed.
    async fn contradicted<R: Runtime>(&self, raft: &RaftShard<R>) {
        loop {
            match raft.next_fork().await {
                Fork::Abandoned => return,
                // The sender may be the stale replica. Only a quorum can decide.
                Fork::Disputed { leader, term } => {
                    let confirmed = self.find_leader(raft.group()).await;
                    if confirmed.is_some_and(|(replica, last)| replica == Some(leader) && last.term == term) {
                        return;
                    }
                    R::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Compares the replica's last entry at startup with the leader's entry at that index. A restored voter
    /// can elect a second leader in the same term, and Raft assumes that entries with the same term and index
    /// are identical.
    async fn differs_from_leader<R: Runtime>(&self, raft: &RaftShard<R>) -> bool {
        let Some(Position { index, .. }) = raft.last_entry_at_start() else { return false };
        raft.wait_for_commit(index).await;
        let Some(own) = raft.entry_hash(index).await else { return false };
        for _ in 0..ENTRY_ATTEMPTS {
            let leader = raft.status().borrow().serving.map(|node| PeerId(node.0));
            if leader == Some(self.links.me()) {
                break;
            }
            if let Some(leader) = leader
                && let Some(ReplicaState::Entry { hash }) =
                    self.probe(leader, Probe::Entry { group: raft.group(), index }).await
            {
                return hash != own;
            }
            R::sleep(RETRY_INTERVAL).await;
        }
        false
    }

    /// Hands the entries of a stopped, restored `mst` or `eventual` replica to another replica. The recipient
    /// accepts only entries that are newer than the tombstones it has removed.
    ///
    /// `quorum` is the number of other replicas that must reply.
    ///
    /// # Errors
    /// [`Error::Unavailable`] while too few replicas reply, or a more recent replica has not started. The
    /// caller should retry.
    pub fn salvage<'a, R: Runtime>(
        &'a self,
        router: &'a MstRouter,
        (group, me): (GroupId, ReplicaId),
        data: Arc<dyn ApplicationDataStorage>,
        others: &'a [ReplicaRecord],
        quorum: usize,
    ) -> BoxFuture<'a, Result<Salvage>> {
        Box::pin(async move {
            let table = RestoredTable::open::<R>(data, group, me).await?;
            self.state().waiting.insert(group, table.clock());
            let mut states = BTreeMap::new();
            for other in others {
                let peer = PeerId(other.node.0);
                let legacy = self.is_legacy(peer).then_some(ReplicaState::Running { retired: 0 });
                let state = self.probe(peer, Probe::Heir { group }).await.or(legacy);
                states.extend(
                    state.filter(|state| *state != ReplicaState::Unknown).map(|state| (*other, state)),
                );
            }
            let salvage = match choose_heir((table.clock(), me), &states, others.len(), quorum) {
                Heir::Replica(heir) => {
                    table.hand_over::<R>(router, heir).await.map(|()| Salvage::Discard { heir })?
                }
                Heir::Itself => Salvage::Keep,
                Heir::NotYet => return Err(Error::Unavailable("waiting for the other replicas".to_owned())),
            };
            self.state().waiting.remove(&group);
            Ok(salvage)
        })
    }

    /// Fills the empty data layer of a discarded replica from `heir`, so that the replica does not serve
    /// before it has the keys.
    ///
    /// # Errors
    /// Fails if `heir` does not reply, or the data layer fails or lacks space. Start over with [`VolumeGuard::salvage`].
    pub fn refill<'a, R: Runtime>(
        &'a self,
        router: &'a MstRouter,
        (group, me): (GroupId, ReplicaId),
        data: Arc<dyn ApplicationDataStorage>,
        heir: ReplicaRecord,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            RestoredTable::open::<R>(data, group, me).await?.copy_to_disk::<R>(router, heir).await
        })
    }

    async fn probe(&self, peer: PeerId, probe: Probe) -> Option<ReplicaState> {
        self.links.ask(peer, &probe).await.ok()
    }

    fn is_legacy(&self, peer: PeerId) -> bool {
        self.peers.read().unpoisoned().get(&peer).is_some_and(|peer| peer.is_legacy)
    }
}

/// The recipient of the entries of a restored replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Heir {
    Replica(ReplicaRecord),
    Itself,
    NotYet,
}

/// Chooses the running replica that knows of the most deletions. If all replicas were restored, the most
/// recent copy starts first.
fn choose_heir(
    own: (u64, ReplicaId),
    states: &BTreeMap<ReplicaRecord, ReplicaState>,
    others: usize,
    quorum: usize,
) -> Heir {
    let running = states.iter().filter_map(|(record, state)| match state {
        ReplicaState::Running { retired } => Some((*retired, *record)),
        _ => None,
    });
    let is_older = |(record, state): (&ReplicaRecord, &ReplicaState)| matches!(state, ReplicaState::Restored { clock } if (*clock, record.replica) < own);
    match running.max() {
        Some((_, record)) if states.len() >= quorum => Heir::Replica(record),
        None if states.len() == others && states.iter().all(is_older) => Heir::Itself,
        _ => Heir::NotYet,
    }
}

#[cfg(test)]
mod tests {
    use odgm_shard_protocol::object::NodeId;

    use super::ReplicaState::{Restored, Running};
    use super::*;

    fn record(id: u64) -> ReplicaRecord {
        ReplicaRecord { replica: ReplicaId(id), node: NodeId(id) }
    }

    #[test]
    fn a_restored_replica_keeps_its_data_only_if_no_other_is_more_recent() {
        let table: [(&[ReplicaState], usize, Heir); 7] = [
            (&[Running { retired: 9 }, Running { retired: 0 }], 2, Heir::Replica(record(2))),
            (&[Restored { clock: 99 }, Running { retired: 0 }], 2, Heir::Replica(record(3))),
            (&[Running { retired: 0 }], 2, Heir::NotYet),
            (&[Running { retired: 0 }], 1, Heir::Replica(record(2))),
            (&[Restored { clock: 4 }, Restored { clock: 3 }], 2, Heir::Itself),
            (&[Restored { clock: 4 }, Restored { clock: 5 }], 2, Heir::NotYet),
            (&[Restored { clock: 4 }], 1, Heir::NotYet),
        ];
        for (states, quorum, heir) in table {
            let states = (2..).map(record).zip(states.iter().copied()).collect();
            assert_eq!(choose_heir((5, ReplicaId(1)), &states, 2, quorum), heir, "{states:?}");
        }
        assert_eq!(choose_heir((5, ReplicaId(1)), &BTreeMap::new(), 0, 0), Heir::Itself);
    }
}
