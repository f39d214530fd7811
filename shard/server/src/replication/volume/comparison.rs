//! The tasks of a [`VolumeGuard`]. They advance the generation while the node writes, compare it with every
//! peer, and reply to probes. An idle node writes and sends nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{join_all, join3};
use futures_util::stream::FuturesUnordered;
use odgm_shard_protocol::object::GroupId;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::{PeerId, RpcError};
use odgm_transport::timer::BoxFuture;
use openraft_rt::Instant as _;

use super::generation::Generation;
use super::guard::VolumeGuard;
use super::message::{self, Compared, Probe, ReplicaState, TIMEOUT};
use crate::replication::ShardState;
use crate::replication::mst::MstShard;
use crate::replication::raft::RaftShard;
use crate::runtime::{Runtime, until_next_second};

/// Interval at which the generation advances while the node writes. A copy more recent than this may go
/// undetected.
const INTERVAL: Duration = Duration::from_millis(250);
/// Delay after a comparison that did not admit the peer. It grows linearly with each further failure.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Number of failures after which the delay stops growing. A node of another cluster never replies.
const MAX_BACKOFF: u32 = 20;
/// Maximum number of probes handled concurrently.
const CONCURRENT_PROBES: usize = 256;

/// The interface through which a [`VolumeGuard`] inspects its node.
pub trait VolumeHost<R: Runtime>: Send + Sync {
    /// Returns a number that changes whenever the node writes to its log or data.
    fn writes(&self) -> u64;

    /// Returns whether the node has no peer and has not written for a while, so that its tasks can poll less often.
    fn is_resting(&self) -> bool {
        false
    }

    /// Returns the Raft replica of a group, if it is running.
    fn raft(&self, group: GroupId) -> Option<Arc<RaftShard<R>>>;

    /// Returns the `mst` or `eventual` replica of a group, if it is running.
    fn mst(&self, group: GroupId) -> Option<Arc<MstShard<R>>>;
}

impl VolumeGuard {
    /// Runs the tasks and never completes. Call it only once.
    pub fn run<'a, R: Runtime>(self: &'a Arc<Self>, host: &'a dyn VolumeHost<R>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            join3(self.advance_while_writing(host), self.compare_with_peers::<R>(), self.answer_probes(host))
                .await;
        })
    }

    /// Compares generations once with every connected peer.
    pub async fn compare_with_all(&self) {
        join_all(self.links.peers().into_keys().map(|peer| self.compare_with(peer))).await;
    }

    /// Advances the generation, and exchanges it with the connected peers. A node calls this before it stops, so that its
    /// last writes are covered too.
    pub async fn flush<R: Runtime>(self: &Arc<Self>) {
        if self.links.peers().is_empty() {
            return;
        }
        self.state().ledger.lineage.advance(self.run);
        self.save_changes::<R>().await;
        let _ = R::timeout(INTERVAL, self.compare_with_all()).await;
        self.save_changes::<R>().await;
    }

    async fn advance_while_writing<R: Runtime>(self: &Arc<Self>, host: &dyn VolumeHost<R>) {
        let mut covered = None;
        loop {
            let present = (host.writes(), self.links.peers());
            // Without a peer, no node could record the generation.
            if !present.1.is_empty() && covered.as_ref() != Some(&present) {
                self.state().ledger.lineage.advance(self.run);
            }
            covered = Some(present);
            self.save_changes::<R>().await;
            R::sleep(if host.is_resting() { until_next_second::<R>() } else { INTERVAL }).await;
        }
    }

    async fn save_changes<R: Runtime>(self: &Arc<Self>) {
        let has_changed = {
            let state = self.state();
            state.ledger != state.saved
        };
        let guard = self.clone();
        if has_changed && let Err(error) = R::blocking(move || guard.save()).await {
            // The log and the data layer report a full or failing disk.
            tracing::debug!(%error, "failed to save the generation of the data directory");
        }
    }

    /// Compares generations with each peer that is not yet admitted or has not received the current
    /// generation. An unresponsive peer does not delay the others.
    async fn compare_with_peers<R: Runtime>(&self) {
        let mut told: BTreeMap<PeerId, Option<Generation>> = BTreeMap::new();
        let mut failures: BTreeMap<PeerId, u32> = BTreeMap::new();
        let (mut asked, mut comparisons) = (BTreeSet::new(), FuturesUnordered::new());
        loop {
            let current = self.state().saved.lineage.current();
            let mut is_waiting = false;
            let connected = self.links.peers();
            failures.retain(|peer, _| connected.contains_key(peer));
            for (id, peer) in self.peers.read().unpoisoned().iter() {
                // A message can arrive before the presence of its sender.
                is_waiting |= peer.unchecked.is_some() && !connected.contains_key(id);
                if peer.unchecked.is_some() {
                    told.remove(id);
                } else if peer.is_legacy {
                    told.insert(*id, current);
                }
            }
            for peer in connected.into_keys() {
                if told.get(&peer) != Some(&current) && asked.insert(peer) {
                    let failed = failures.entry(peer).or_default();
                    *failed = MAX_BACKOFF.min(*failed + 1);
                    let pause = RETRY_INTERVAL * *failed;
                    comparisons.push(async move {
                        let is_done = self.compare_with(peer).await;
                        if !is_done {
                            R::sleep(pause).await;
                        }
                        (peer, is_done.then_some(current))
                    });
                }
            }
            tokio::select! {
                biased;
                Some((peer, reported)) = comparisons.next() => {
                    asked.remove(&peer);
                    if let Some(reported) = reported {
                        told.insert(peer, reported);
                        failures.remove(&peer);
                    }
                }
                () = self.compare.notified() => {}
                () = R::sleep(INTERVAL), if is_waiting => {}
            }
        }
    }

    /// Returns whether both nodes found their directories current, or have quarantined their replicas.
    async fn compare_with(&self, peer: PeerId) -> bool {
        // The reply can only vouch for an epoch that was seen before the request was sent.
        let unchecked = self.peers.read().unpoisoned().get(&peer).and_then(|peer| peer.unchecked);
        let is_legacy = match self.links.ask(peer, &self.generations(peer)).await {
            Ok(Compared { generations, safe }) => {
                if !(self.check(peer, generations.yours) && safe) {
                    return false;
                }
                self.remember(peer, generations.mine);
                false
            }
            // An earlier version does not know this family of messages.
            Err(RpcError::Dropped) if self.check(peer, None) => true,
            Err(_) => return false,
        };
        let mut peers = self.peers.write().unpoisoned();
        let peer = peers.entry(peer).or_default();
        peer.is_legacy = is_legacy;
        if let Some(epoch) = unchecked {
            peer.admit(epoch);
        }
        true
    }

    async fn answer_probes<R: Runtime>(&self, host: &dyn VolumeHost<R>) {
        let Some(mut queued) = self.queued_probes.lock().unpoisoned().take() else { return };
        let mut answers = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(()) = answers.next() => {}
                Some((probe, reply)) = queued.recv(), if answers.len() < CONCURRENT_PROBES => {
                    answers.push(async move { reply.send(message::encode(&self.answer(host, probe).await)) });
                }
                else => return,
            }
        }
    }

    async fn answer<R: Runtime>(&self, host: &dyn VolumeHost<R>, probe: Probe) -> ReplicaState {
        match probe {
            Probe::Leader { group } => {
                let Some(raft) = host.raft(group) else { return ReplicaState::Unknown };
                match R::timeout_at(R::Instant::now() + TIMEOUT / 2, raft.confirmed_end()).await {
                    Ok(Some(last)) => ReplicaState::Leader { replica: raft.replica(), last },
                    _ => ReplicaState::NotLeader,
                }
            }
            Probe::Entry { group, index } => {
                let raft = host.raft(group).filter(|raft| raft.applied().is_some_and(|at| at.index >= index));
                let Some(raft) = raft else { return ReplicaState::Unknown };
                raft.entry_hash(index)
                    .await
                    .map_or(ReplicaState::Unknown, |hash| ReplicaState::Entry { hash })
            }
            Probe::Heir { group } => match (host.mst(group), self.state().waiting.get(&group)) {
                (Some(mst), _) if mst.status().borrow().failure.is_some() => ReplicaState::Unknown,
                (Some(mst), _) => ReplicaState::Running { retired: mst.retired() },
                (None, Some(clock)) => ReplicaState::Restored { clock: *clock },
                (None, None) => ReplicaState::Unknown,
            },
        }
    }
}
