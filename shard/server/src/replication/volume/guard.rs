//! A node's state for restore handling: the peers it has compared generations with, and the remaining
//! recovery work.
//!
//! This module runs no tasks; they are in `comparison.rs`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, RwLock};

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_storage::disk::Disk;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::{Incoming, Links, PeerId, ReplyToken};
use tokio::sync::{Notify, mpsc};

use super::generation::Generation;
use super::ledger::{Incident, Ledger, LedgerFiles, RecoveryState};
use super::message::{self, Compared, Generations, Probe, Request, VOLUME_MESSAGE};
use crate::Result;
use crate::planted::{Bug, planted};
use crate::replication::mst::MST_MESSAGE;
use crate::replication::raft::{RAFT_MESSAGE, RaftRouter, RestoredGroups};
use crate::runtime::{Runtime, unix_ms};

/// Maximum number of queued probes. Further probes are rejected, and their senders retry.
const PROBE_QUEUE: usize = 1024;
/// Number of epochs of a peer that remain admitted, because messages from an earlier epoch may still arrive.
const ADMITTED_STARTS: usize = 4;
/// Forks that are detected within this time of an incident belong to it.
const SAME_INCIDENT_MS: u64 = 10 * 60 * 1000;

/// Protects a node against a rollback of its own data directory or of a peer's. One per node.
///
/// The owner passes every incoming message through [`VolumeGuard::admit`], runs [`VolumeGuard::run`], and
/// calls [`VolumeGuard::quarantine`] at startup and after each [`VolumeGuard::changed`].
#[derive(Debug)]
pub struct VolumeGuard {
    pub(super) links: Arc<Links>,
    pub(super) groups: Arc<RestoredGroups>,
    /// The id of this process in the lineage.
    pub(super) run: u64,
    wall_clock: fn() -> u64,
    files: Mutex<LedgerFiles>,
    state: Mutex<State>,
    pub(super) peers: RwLock<BTreeMap<PeerId, Peer>>,
    /// Wakes the task that compares generations.
    pub(super) compare: Notify,
    changed: Notify,
    probes: mpsc::Sender<(Probe, ReplyToken)>,
    pub(super) queued_probes: Mutex<Option<mpsc::Receiver<(Probe, ReplyToken)>>>,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) ledger: Ledger,
    /// The persisted ledger. Only its generation is reported to peers.
    pub(super) saved: Ledger,
    /// Whether a restore was detected and the running replicas have not been notified yet.
    pub(super) exposed: bool,
    /// The clocks of the restored `mst` and `eventual` replicas that are waiting for another replica.
    pub(super) waiting: BTreeMap<GroupId, u64>,
}

/// The known state of a peer's process.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// The epochs whose replication messages are accepted, newest last.
    admitted: VecDeque<u64>,
    /// An epoch that has sent a message but is not yet admitted.
    pub(super) unchecked: Option<u64>,
    /// Whether the peer runs a version that does not track generations.
    pub(super) is_legacy: bool,
}

impl Peer {
    pub(super) fn admit(&mut self, epoch: u64) {
        self.unchecked.take_if(|unchecked| *unchecked == epoch);
        self.admitted.push_back(epoch);
        if self.admitted.len() > ADMITTED_STARTS {
            self.admitted.pop_front();
        }
    }
}

impl VolumeGuard {
    /// Reads the ledger in a node's data directory. Call it before any replica of `router` starts. Blocks on
    /// disk I/O.
    ///
    /// # Errors
    /// Fails on a disk error. A corrupt ledger is treated as empty, which peers then report as a restore.
    pub fn open<R: Runtime>(disk: Arc<dyn Disk>, dir: &Path, router: &RaftRouter<R>) -> Result<Arc<Self>> {
        let (links, groups) = (router.links().clone(), router.restored().clone());
        let (files, ledger) = LedgerFiles::open(disk, dir, NodeId(links.me().0))?;
        if ledger.recovery.restored {
            groups.insert_all();
        }
        ledger.recovery.rebuilding.iter().for_each(|group| groups.insert(*group));
        let state = State { saved: ledger.clone(), ledger, exposed: false, waiting: BTreeMap::new() };
        let (probes, queued_probes) = mpsc::channel(PROBE_QUEUE);
        Ok(Arc::new(VolumeGuard {
            links,
            groups,
            // 53 bits: the id appears in JSON.
            run: R::random() >> 11,
            wall_clock: R::wall_clock,
            files: Mutex::new(files),
            state: Mutex::new(state),
            peers: RwLock::default(),
            compare: Notify::new(),
            changed: Notify::new(),
            probes,
            queued_probes: Mutex::new(Some(queued_probes)),
        }))
    }

    /// Returns the message if the node may handle it. Consumes the messages of this module, and rejects
    /// replication messages from a process that has not yet compared generations with this one. Never blocks.
    pub fn admit(&self, incoming: Incoming) -> Option<Incoming> {
        let is_admitted = self.is_admitted(incoming.from, incoming.epoch);
        match incoming.payload.first() {
            Some(&VOLUME_MESSAGE) => self.receive(incoming, is_admitted),
            Some(&(RAFT_MESSAGE | MST_MESSAGE)) if !is_admitted => {
                if let Some(reply) = incoming.reply {
                    reply.refuse("the nodes have not compared their data directories yet".to_owned());
                }
            }
            _ => return Some(incoming),
        }
        None
    }

    fn is_admitted(&self, from: PeerId, epoch: u64) -> bool {
        if self.peers.read().unpoisoned().get(&from).is_some_and(|peer| peer.admitted.contains(&epoch)) {
            return true;
        }
        self.peers.write().unpoisoned().entry(from).or_default().unchecked = Some(epoch);
        self.compare.notify_one();
        false
    }

    /// Always replies, because a dropped request makes this node look like an earlier version.
    fn receive(&self, incoming: Incoming, is_admitted: bool) {
        let Some(reply) = incoming.reply else { return };
        match message::decode(&incoming.payload) {
            Some(Request::Compare(theirs)) => {
                let safe = self.check(incoming.from, theirs.yours);
                if is_admitted {
                    self.remember(incoming.from, theirs.mine);
                }
                reply.send(message::encode(&Compared { generations: self.generations(incoming.from), safe }));
            }
            Some(Request::Probe(probe)) => {
                if let Err(refused) = self.probes.try_send((probe, reply)) {
                    refused.into_inner().1.refuse("the node is busy".to_owned());
                }
            }
            None => reply.refuse("malformed message".to_owned()),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    pub(super) fn generations(&self, peer: PeerId) -> Generations {
        let state = self.state();
        Generations { mine: state.saved.lineage.current(), yours: state.ledger.peers.get(&peer.0).copied() }
    }

    pub(super) fn remember(&self, peer: PeerId, reported: Option<Generation>) {
        let Some(reported) = reported else { return };
        let mut state = self.state();
        let known = state.ledger.peers.entry(peer.0).or_insert(reported);
        if known.sequence < reported.sequence {
            *known = reported;
        }
    }

    /// Checks this directory against the generation that a peer has recorded. Returns whether the peer may
    /// rely on the local replicas.
    pub(super) fn check(&self, peer: PeerId, remembered: Option<Generation>) -> bool {
        let mut state = self.state();
        let lost = remembered.filter(|remembered| !state.ledger.lineage.contains(*remembered));
        if let Some(lost) = lost.filter(|_| !planted(Bug::TrustRestoredVolume)) {
            let name = self.links.peers().remove(&peer).unwrap_or_else(|| peer.to_string());
            self.set_restored(
                &mut state,
                lost.sequence,
                &format!("node {name} has seen a later state of the directory"),
            );
        }
        !state.exposed
    }

    /// Starts a generation that no earlier copy of the directory has. It counts from the next [`VolumeGuard::save`].
    pub fn advance(&self) {
        self.state().ledger.lineage.advance(self.run);
    }

    /// Returns the node and the saved generation of its directory, as a text for clients.
    pub fn lineage(&self) -> Option<String> {
        let Generation { sequence, run } = self.state().saved.lineage.current()?;
        Some(format!("{:x}.{sequence:x}.{run:x}", self.links.me().0))
    }

    /// Returns whether an earlier [`VolumeGuard::lineage`] of this node names a state that this directory never
    /// had, or `None` if the text is invalid.
    pub fn has_diverged_from(&self, lineage: &str) -> Option<bool> {
        let numbers: Option<Vec<_>> =
            lineage.split('.').map(|part| u64::from_str_radix(part, 16).ok()).collect();
        let [node, sequence, run] = numbers?[..] else { return None };
        Some(node == self.links.me().0 && !self.state().ledger.lineage.contains(Generation { sequence, run }))
    }

    /// Treats the directory as restored at an operator's request.
    pub fn declare_restored(&self) {
        self.set_restored(&mut self.state(), 0, "the operator has marked it as restored");
    }

    fn set_restored(&self, state: &mut State, lost: u64, evidence: &str) {
        let reason = format!("the data directory was restored from an earlier copy: {evidence}");
        tracing::warn!("{reason}; its replicas do not count until they have recovered from the other nodes");
        state.ledger.lineage.restart_after(lost, self.run);
        state.ledger.recovery.restored = true;
        state.ledger.recovery.incident = Some(self.incident(reason));
        state.exposed = true;
        self.changed.notify_one();
    }

    fn incident(&self, reason: String) -> Incident {
        Incident { unix_ms: unix_ms((self.wall_clock)()), reason, lost: BTreeSet::new() }
    }

    /// Completes when a restore or fork is detected, or a replica has recovered. Supports a single caller.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// If a restore was detected, marks all groups as restored and awaits `stop`, which must remove the
    /// running replicas from their groups. No further peer is admitted until then. Otherwise does nothing.
    pub async fn quarantine(&self, stop: impl Future<Output = ()>) {
        if self.state().exposed {
            self.groups.insert_all();
            stop.await;
            self.state().exposed = false;
            self.compare.notify_one();
        }
    }

    /// Returns whether the replica of a group must rejoin the group before it counts.
    pub fn is_restored(&self, group: GroupId) -> bool {
        self.groups.contains(group)
    }

    /// Returns whether the replica of a group holds an abandoned history.
    pub(crate) fn is_forked(&self, group: GroupId) -> bool {
        self.state().ledger.recovery.discard.contains(&group)
    }

    /// Returns the remaining recovery work and the last incident.
    pub fn recovery(&self) -> RecoveryState {
        self.state().ledger.recovery.clone()
    }

    /// Records that the replica of a group has rejoined.
    pub fn set_rejoined(&self, group: GroupId) {
        self.groups.remove(group);
        self.state().ledger.recovery.rebuilding.remove(&group);
        self.changed.notify_one();
    }

    /// Finishes the recovery from a restore once all groups in `placed` have rejoined. `placed` lists all
    /// groups with a local replica.
    pub fn finish_restore(&self, mut placed: impl Iterator<Item = GroupId>) {
        let mut state = self.state();
        if !state.ledger.recovery.restored || state.exposed || placed.any(|group| self.is_restored(group)) {
            return;
        }
        state.ledger.recovery.restored = false;
        self.groups.retain_only(state.ledger.recovery.rebuilding.clone());
    }

    /// Records that the replica of a group holds a history that the group has abandoned.
    pub fn set_forked(&self, group: GroupId) {
        let mut state = self.state();
        let recovery = &mut state.ledger.recovery;
        let reason = "the other nodes continued without writes that this node had committed, after a restore or \
                      a loss of unsynced writes";
        let incident = self.incident(reason.to_owned());
        let is_recent = |last: &Incident| incident.unix_ms.abs_diff(last.unix_ms) < SAME_INCIDENT_MS;
        if !recovery.incident.as_ref().is_some_and(is_recent) {
            recovery.incident = Some(incident);
        }
        recovery.discard.insert(group);
        recovery.rebuilding.insert(group);
        drop(state);
        self.set_lost(group);
    }

    /// Records that the forked replica of a group was deleted. Its replacement starts as restored.
    pub fn set_discarded(&self, group: GroupId) {
        self.groups.insert(group);
        let recovery = &mut self.state().ledger.recovery;
        recovery.discard.remove(&group);
        recovery.rebuilding.insert(group);
    }

    /// Records that a group may have lost acknowledged writes.
    pub fn set_lost(&self, group: GroupId) {
        if let Some(incident) = &mut self.state().ledger.recovery.incident {
            incident.lost.insert(group);
        }
        self.set_renumbered(group);
    }

    /// Records that revisions of a group will be reused, so its collection needs a new incarnation.
    pub fn set_renumbered(&self, group: GroupId) {
        self.state().ledger.recovery.renew.insert(group);
        self.changed.notify_one();
    }

    /// Records that the collection of a group has a new incarnation, or does not need one.
    pub fn set_renewed(&self, group: GroupId) {
        self.state().ledger.recovery.renew.remove(&group);
    }

    /// Returns the persisted sequence number of `node`, which is either this node or a peer.
    pub fn saved_sequence(&self, node: u64) -> u64 {
        let saved = &self.state().saved;
        let generation =
            if saved.node.0 == node { saved.lineage.current() } else { saved.peers.get(&node).copied() };
        generation.map_or(0, |generation| generation.sequence)
    }

    /// Returns whether a restart would find nothing left to recover.
    pub fn has_saved_recovery(&self) -> bool {
        let state = self.state();
        // A restore whose detection was not saved is detected again.
        state.saved.recovery.is_complete() && state.saved.recovery == state.ledger.recovery
    }

    /// Persists the ledger if it has changed. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails on a disk error. The previous generation is then still reported to peers.
    pub fn save(&self) -> Result<()> {
        let mut files = self.files.lock().unpoisoned();
        let state = self.state();
        if state.ledger == state.saved {
            return Ok(());
        }
        let ledger = state.ledger.clone();
        drop(state);
        files.save(&ledger)?;
        self.state().saved = ledger;
        self.compare.notify_one();
        Ok(())
    }
}
