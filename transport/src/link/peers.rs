//! Tracks the present peers and their supported frame versions through liveliness tokens.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use tokio::sync::watch;

use super::PeerId;
use crate::unpoisoned::Unpoisoned;

/// The present epochs of each peer, newest last. A restarted node may appear before its predecessor times
/// out.
type Present = BTreeMap<PeerId, Vec<(u64, String)>>;

#[derive(Debug)]
pub(super) struct Peers {
    present: Mutex<Present>,
    /// The highest version that each epoch of a peer has announced. It never changes for a process, which may reappear
    /// after a network partition.
    versions: Mutex<BTreeMap<(PeerId, u64), u8>>,
    names: watch::Sender<BTreeMap<PeerId, String>>,
}

impl Default for Peers {
    fn default() -> Self {
        Peers {
            present: Mutex::default(),
            versions: Mutex::default(),
            names: watch::Sender::new(BTreeMap::new()),
        }
    }
}

impl Peers {
    fn lock(&self) -> MutexGuard<'_, Present> {
        self.present.lock().unpoisoned()
    }

    /// Returns the newest epoch of a peer, or `None` if the peer is not present.
    pub(super) fn epoch(&self, peer: PeerId) -> Option<u64> {
        self.lock().get(&peer).and_then(|starts| starts.last()).map(|(epoch, _)| *epoch)
    }

    pub(super) fn has(&self, peer: PeerId, epoch: u64) -> bool {
        self.lock().get(&peer).is_some_and(|starts| starts.iter().any(|start| start.0 == epoch))
    }

    pub(super) fn note_version(&self, peer: PeerId, epoch: u64, version: u8) {
        let mut versions = self.versions.lock().unpoisoned();
        let known = versions.entry((peer, epoch)).or_default();
        *known = version.max(*known);
    }

    /// Returns whether the newest epoch of a peer has announced this version or a later one.
    pub(super) fn reads(&self, peer: PeerId, version: u8) -> bool {
        let Some(epoch) = self.epoch(peer) else { return false };
        self.versions.lock().unpoisoned().get(&(peer, epoch)).is_some_and(|known| *known >= version)
    }

    pub(super) fn names(&self) -> watch::Receiver<BTreeMap<PeerId, String>> {
        self.names.subscribe()
    }

    pub(super) fn appeared(&self, peer: PeerId, epoch: u64, name: &str) {
        let mut present = self.lock();
        let starts = present.entry(peer).or_default();
        if !starts.iter().any(|start| start.0 == epoch) {
            starts.push((epoch, name.to_owned()));
        }
        self.publish(&present);
    }

    /// Removes an epoch of a peer and returns whether none is left.
    pub(super) fn vanished(&self, peer: PeerId, epoch: u64) -> bool {
        let mut present = self.lock();
        let Some(starts) = present.get_mut(&peer) else { return true };
        starts.retain(|start| start.0 != epoch);
        let gone = starts.is_empty();
        if gone {
            present.remove(&peer);
        }
        self.publish(&present);
        gone
    }

    pub(super) fn clear(&self) {
        let mut present = self.lock();
        present.clear();
        self.publish(&present);
    }

    /// Called under the lock, so that observers see the changes in order.
    fn publish(&self, present: &Present) {
        let names: BTreeMap<PeerId, String> = present
            .iter()
            .filter_map(|(peer, starts)| starts.last().map(|(_, name)| (*peer, name.clone())))
            .collect();
        self.names.send_if_modified(|shown| {
            let changed = *shown != names;
            *shown = names;
            changed
        });
    }
}
