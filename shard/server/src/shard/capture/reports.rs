//! Lists the [keys of unknown order](super::unordered) of a node, including those of the replicas that it has given up
//! in a drain or a repartition. Their values stay in the collection.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_storage::unpoisoned::Unpoisoned;

use super::inbox::CaptureInbox;
use super::unordered::{REPORTED, Unordered};
use crate::cluster::capture::Capture;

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

/// The keys of one replica.
#[derive(Debug, Clone)]
pub(super) struct Doubted {
    collection: CollectionName,
    captures: Vec<Arc<Capture>>,
    keys: Arc<Unordered>,
    /// When another replica was last unreachable, or this one ended.
    cut_off: Option<Duration>,
}

impl Doubted {
    pub(super) fn of(inbox: &CaptureInbox, cut_off: Option<Duration>) -> Self {
        let (collection, captures) = (inbox.collection.clone(), inbox.captures.borrow().clone());
        Doubted { collection, captures, keys: inbox.unordered.clone(), cut_off }
    }

    fn name(&self, key: &ObjectKey) -> String {
        let name = self.captures.iter().find_map(|capture| capture.original_key(key));
        name.map_or_else(|| key.to_string(), |name| name.to_string())
    }
}

#[derive(Debug, Default)]
pub(super) struct FormerReplicas(Mutex<Vec<Doubted>>);

impl FormerReplicas {
    pub(super) fn add(&self, inbox: &CaptureInbox, now: Duration) {
        self.0.lock().unpoisoned().push(Doubted::of(inbox, Some(now)));
    }

    pub(super) fn retain(&self, exists: impl Fn(&CollectionName) -> bool) {
        self.0.lock().unpoisoned().retain(|replica| exists(&replica.collection));
    }

    /// Returns the keys of these replicas and the `present` ones, by collection.
    pub(super) fn list(&self, present: impl Iterator<Item = Doubted>, now: Duration) -> Vec<UnorderedKeys> {
        let (mut all, mut former) = (BTreeMap::new(), self.0.lock().unpoisoned());
        former.retain(|replica| replica.cut_off.is_some_and(|ended| now < ended + REPORTED));
        let mut left = MAX_NAMES;
        for replica in present.chain(former.iter().cloned()) {
            let (first, count) = replica.keys.first(left.max(1), now, replica.cut_off);
            let Some(key) = first.first().map(|key| replica.name(key)) else { continue };
            let collection = replica.collection.clone();
            let none = UnorderedKeys { collection: collection.clone(), key, names: Vec::new(), keys: 0 };
            let UnorderedKeys { names, keys, .. } = all.entry(collection).or_insert(none);
            names.extend(first.iter().take(left).map(|key| replica.name(key)));
            (*keys, left) = (*keys + count, left.saturating_sub(first.len()));
        }
        all.into_values().collect()
    }
}
