//! Pulses: a single liveness message between two nodes on behalf of all hibernating groups.
//!
//! While a node has hibernating replicas, it sends pulses to the other nodes of their groups. When one of
//! those nodes goes silent, the affected replicas are woken.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::{Class, Links, PeerId};
use openraft_rt::Instant;

use super::message::{Header, Kind};
use crate::object::GroupId;
use crate::runtime::Runtime;

/// Number of missed pulses after which a node is considered silent.
const MISSED: u32 = 4;
/// Maximum number of replicas woken per pulse. The other node may just be slow, and waking all at once would
/// slow it further.
const WAKES: usize = 16;

/// Sends and receives the pulses of a node.
pub(crate) struct Pulses<R: Runtime> {
    links: Arc<Links>,
    sleepers: Mutex<Sleepers<R>>,
}

/// The hibernating replicas of this node, indexed by the other nodes of their groups.
struct Sleepers<R: Runtime> {
    /// Number of hibernating replicas.
    count: usize,
    /// Whether the task that sends pulses is running.
    sends: bool,
    peers: BTreeMap<PeerId, Peer<R>>,
}

/// Another node.
struct Peer<R: Runtime> {
    heard: R::Instant,
    sleepers: BTreeMap<GroupId, Sleeper>,
}

/// A hibernating replica.
#[derive(Clone)]
pub(crate) struct Sleeper {
    pub(crate) group: GroupId,
    /// How long another node of the group may be silent before the replica is woken.
    pub(crate) silence_timeout: Duration,
    pub(crate) wake: Arc<dyn Fn() + Send + Sync>,
}

/// The actions due at one pulse.
struct Due {
    /// The nodes to send a pulse to.
    nodes: Vec<PeerId>,
    /// The replicas to wake because a node is silent.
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

    /// Returns the number of hibernating replicas.
    pub(crate) fn asleep(&self) -> usize {
        self.lock().count
    }

    /// Registers a hibernating replica, to be woken when one of `nodes` goes silent.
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

    /// Unregisters the local replica of a group after it has woken.
    pub(crate) fn forget(&self, group: GroupId, nodes: &[PeerId]) {
        let mut sleepers = self.lock();
        for node in nodes {
            if let Some(peer) = sleepers.peers.get_mut(node) {
                peer.sleepers.remove(&group);
            }
        }
        sleepers.count -= 1;
    }

    /// Records a received pulse.
    pub(crate) fn hear(&self, from: PeerId) {
        if let Some(peer) = self.lock().peers.get_mut(&from) {
            peer.heard = R::Instant::now();
        }
    }

    /// Wakes the local replica of a group at the request of another node.
    pub(crate) fn wake(&self, group: GroupId) {
        let sleeper = self.lock().peers.values().find_map(|peer| peer.sleepers.get(&group).cloned());
        if let Some(sleeper) = sleeper {
            (sleeper.wake)();
        }
    }

    /// Returns whether a pulse from `node` arrived within the given time.
    pub(crate) fn hears(&self, node: PeerId, within: Duration) -> bool {
        let sleepers = self.lock();
        let peer = sleepers.peers.get(&node).filter(|peer| !peer.sleepers.is_empty());
        peer.is_some_and(|peer| peer.heard.elapsed() < within)
    }

    /// Returns `None` if no replica is hibernating. Pulses then stop until a replica hibernates.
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
                let late = peer.sleepers.values().filter(|sleeper| sleeper.silence_timeout <= silence);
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
            // An unreachable node misses the pulse and wakes its replicas.
            let _ = pulses.links.send(node, Class::Control, pulse.clone());
        }
        woken.iter().for_each(|sleeper| (sleeper.wake)());
        R::sleep(interval).await;
    }
}
