//! Pulses: one sign of life between two nodes for all groups that hibernate.
//!
//! While replicas of a node hibernate, the node sends pulses to the nodes of their groups, and wakes the replicas whose
//! other node falls silent.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::{Class, Links, PeerId};
use openraft_rt::Instant;

use super::message::{Header, Kind};
use crate::object::GroupId;
use crate::runtime::Runtime;

/// A node counts as silent after so many missed pulses.
const MISSED: u32 = 4;
/// The most replicas that wake at one pulse: the other node may only be slow, and would get slower if all woke at once.
const WAKES: usize = 16;

/// Sends and hears the pulses of a node.
pub(crate) struct Pulses<R: Runtime> {
    links: Arc<Links>,
    sleepers: Mutex<Sleepers<R>>,
}

/// The replicas of this node that hibernate, by the other nodes of their groups.
struct Sleepers<R: Runtime> {
    /// How many hibernate.
    count: usize,
    /// Whether a task sends pulses.
    sends: bool,
    peers: BTreeMap<PeerId, Peer<R>>,
}

/// Another node.
struct Peer<R: Runtime> {
    heard: R::Instant,
    sleepers: BTreeMap<GroupId, Sleeper>,
}

/// A replica that hibernates.
#[derive(Clone)]
pub(crate) struct Sleeper {
    pub(crate) group: GroupId,
    /// For how long another node of its group may be silent.
    pub(crate) patience: Duration,
    pub(crate) wake: Arc<dyn Fn() + Send + Sync>,
}

/// What to do at one pulse.
struct Due {
    /// The nodes that get a pulse.
    nodes: Vec<PeerId>,
    /// The replicas that wake, since a node is silent.
    woken: Vec<Sleeper>,
}

impl<R: Runtime> Pulses<R> {
    pub(crate) fn new(links: Arc<Links>) -> Arc<Self> {
        let sleepers = Mutex::new(Sleepers { count: 0, sends: false, peers: BTreeMap::new() });
        Arc::new(Pulses { links, sleepers })
    }

    fn lock(&self) -> MutexGuard<'_, Sleepers<R>> {
        self.sleepers.lock().unpoisoned()
    }

    /// How many replicas hibernate.
    pub(crate) fn asleep(&self) -> usize {
        self.lock().count
    }

    /// Wakes a replica that hibernates from now on when one of these nodes falls silent.
    pub(crate) fn watch(self: &Arc<Self>, sleeper: &Sleeper, nodes: &[PeerId], interval: Duration) {
        let mut sleepers = self.lock();
        let now = R::Instant::now();
        for node in nodes {
            let fresh = || Peer { heard: now, sleepers: BTreeMap::new() };
            let peer = sleepers.peers.entry(*node).or_insert_with(fresh);
            if peer.sleepers.is_empty() {
                peer.heard = now;
            }
            peer.sleepers.insert(sleeper.group, sleeper.clone());
        }
        sleepers.count += 1;
        if !std::mem::replace(&mut sleepers.sends, true) {
            drop(R::spawn(send_pulses(self.clone(), interval)));
        }
    }

    /// The replica of a group here is awake again.
    pub(crate) fn forget(&self, group: GroupId, nodes: &[PeerId]) {
        let mut sleepers = self.lock();
        for node in nodes {
            if let Some(peer) = sleepers.peers.get_mut(node) {
                peer.sleepers.remove(&group);
            }
        }
        sleepers.count -= 1;
    }

    /// A pulse came.
    pub(crate) fn hear(&self, from: PeerId) {
        if let Some(peer) = self.lock().peers.get_mut(&from) {
            peer.heard = R::Instant::now();
        }
    }

    /// Another node says that the replica of a group here is to wake.
    pub(crate) fn wake(&self, group: GroupId) {
        let sleeper = self.lock().peers.values().find_map(|peer| peer.sleepers.get(&group).cloned());
        if let Some(sleeper) = sleeper {
            (sleeper.wake)();
        }
    }

    /// Whether a pulse of a node came within this time.
    pub(crate) fn hears(&self, node: PeerId, within: Duration) -> bool {
        let sleepers = self.lock();
        let peer = sleepers.peers.get(&node).filter(|peer| !peer.sleepers.is_empty());
        peer.is_some_and(|peer| peer.heard.elapsed() < within)
    }

    /// `None` when no replica hibernates: no pulse is sent until one does.
    fn due(&self, interval: Duration) -> Option<Due> {
        let mut sleepers = self.lock();
        if sleepers.count == 0 {
            sleepers.sends = false;
            return None;
        }
        let mut due = Due { nodes: Vec::new(), woken: Vec::new() };
        for (node, peer) in sleepers.peers.iter().filter(|(_, peer)| !peer.sleepers.is_empty()) {
            due.nodes.push(*node);
            let silence = peer.heard.elapsed();
            if silence >= interval * MISSED {
                let late = peer.sleepers.values().filter(|sleeper| sleeper.patience <= silence);
                due.woken.extend(late.cloned());
            }
        }
        due.woken.truncate(WAKES);
        Some(due)
    }
}

async fn send_pulses<R: Runtime>(pulses: Arc<Pulses<R>>, interval: Duration) {
    while let Some(Due { nodes, woken }) = pulses.due(interval) {
        let pulse = Header { kind: Kind::Pulse, group: GroupId(0), target: 0, sender: 0 }.alone();
        for node in nodes {
            // A node that can't be reached hears nothing, and wakes its replicas.
            let _ = pulses.links.send(node, Class::Control, pulse.clone());
        }
        woken.iter().for_each(|sleeper| (sleeper.wake)());
        R::sleep(interval).await;
    }
}
