//! Lists the [keys of unknown order](super::unordered) of a node.
//!
//! The values of a replica that ends in a drain or a repartition stay in the collection. Its keys are therefore listed
//! until another replica has adopted them, which sees when they are written again.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_storage::unpoisoned::Unpoisoned;

use super::inbox::CaptureInbox;
use super::unordered::REPORTED;

/// Maximum number of keys that a node lists.
const MAX_NAMES: usize = 1000;

/// The keys of a collection on one node whose values may be outdated.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnorderedKeys {
    /// The collection.
    pub collection: CollectionName,
    /// The own name of one of the keys.
    pub key: String,
    /// The own names of the keys, up to 1,000 in all collections together.
    pub names: Vec<String>,
    /// The number of keys, up to 16,384 for each partition.
    pub keys: usize,
}

/// For each collection, when its last replica here has ended, and the keys with their own names.
type Orphaned = BTreeMap<CollectionName, (Duration, BTreeMap<ObjectKey, String>)>;

/// The keys of the replicas that have ended.
#[derive(Debug, Default)]
pub(super) struct OrphanedKeys(Mutex<Orphaned>);

impl OrphanedKeys {
    pub(super) fn add(&self, inbox: &CaptureInbox, now: Duration) {
        let mut all = self.current(now);
        for key in inbox.unordered.take_guessed() {
            let (ended, keys) = all.entry(inbox.collection.clone()).or_default();
            *ended = now;
            keys.insert(key.clone(), own_name(inbox, &key));
        }
    }

    /// Returns the keys that wait for a replica to [adopt](CaptureInbox::adopt_unordered) them.
    pub(super) fn all(&self, now: Duration) -> Vec<(CollectionName, Vec<ObjectKey>)> {
        self.current(now)
            .iter()
            .map(|(name, (_, keys))| (name.clone(), keys.keys().cloned().collect()))
            .collect()
    }

    /// Forgets keys that were adopted, or whose collection no longer exists.
    pub(super) fn forget(&self, collection: &CollectionName, forgotten: &[ObjectKey]) {
        if let Some((_, keys)) = self.0.lock().unpoisoned().get_mut(collection) {
            forgotten.iter().for_each(|key| drop(keys.remove(key)));
        }
    }

    /// Returns these keys and those of the `present` replicas, by collection.
    pub(super) fn list<'a>(
        &self,
        present: impl Iterator<Item = &'a Arc<CaptureInbox>>,
        now: Duration,
    ) -> Vec<UnorderedKeys> {
        let (mut all, mut left) = (BTreeMap::new(), MAX_NAMES);
        let mut add = |collection: &CollectionName, count: usize, first: &mut dyn Iterator<Item = String>| {
            let Some(key) = first.next() else { return };
            let none = UnorderedKeys {
                collection: collection.clone(),
                key: key.clone(),
                names: Vec::new(),
                keys: 0,
            };
            let UnorderedKeys { names, keys, .. } = all.entry(collection.clone()).or_insert(none);
            names.extend([key].into_iter().chain(first).take(left));
            (*keys, left) = (*keys + count, left.saturating_sub(count));
        };
        for inbox in present {
            let (first, count) = inbox.unordered.first(MAX_NAMES, now, inbox.last_cut_off());
            add(&inbox.collection, count, &mut first.iter().map(|key| own_name(inbox, key)));
        }
        for (collection, (_, keys)) in self.current(now).iter() {
            add(collection, keys.len(), &mut keys.values().cloned());
        }
        all.into_values().collect()
    }

    /// Nodes of earlier versions adopt nothing, so the keys expire here too.
    fn current(&self, now: Duration) -> MutexGuard<'_, Orphaned> {
        let mut all = self.0.lock().unpoisoned();
        all.retain(|_, (ended, keys)| !keys.is_empty() && now < *ended + REPORTED);
        all
    }
}

fn own_name(inbox: &CaptureInbox, key: &ObjectKey) -> String {
    inbox.capture_of(key).map_or_else(|| key.to_string(), |(_, name)| name.to_string())
}
