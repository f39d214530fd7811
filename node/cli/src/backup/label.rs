//! The label of a backup: which data it holds, and its place among the backups of its directory. A label is
//! readable without the key of an encrypted backup, so it has hashes instead of names.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::contents::{Header, Memory};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Label {
    /// See [`Header::order`].
    pub(super) order: u64,
    /// See [`Header::lineage`].
    pub(super) lineage: Option<String>,
    /// `None` if the file is unreadable.
    pub(super) collections: Option<Vec<Held>>,
}

/// A collection in a backup. The fields are those of its [`Source`](super::contents::Source).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Held {
    pub(super) name: u64,
    /// `None` if the backup does not record its sources.
    pub(super) origin: Option<u64>,
    pub(super) incarnation: u64,
    pub(super) revisions: u64,
    pub(super) has_objects: bool,
    /// See [`Header::refilling`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) refilling: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) memory: Option<Memory>,
}

impl Held {
    /// Returns whether this [later state](Label::successor_of) may lack objects of `earlier` that no client deleted.
    pub(super) fn may_have_lost(&self, earlier: &Held) -> bool {
        // The id also changes when a refill ends.
        let is_emptied = self.memory_id() != earlier.memory_id()
            && (!earlier.refilling || self.keys_in_memory() < earlier.keys_in_memory());
        earlier.has_objects && (is_emptied || self.began_refill(earlier))
    }

    pub(super) fn began_refill(&self, earlier: &Held) -> bool {
        self.refilling && !earlier.refilling
    }

    /// Earlier versions recorded none, so they count as a state of their own.
    pub(super) fn memory_id(&self) -> Option<u64> {
        self.memory.map(|memory| memory.id)
    }

    pub(super) fn keys_in_memory(&self) -> u64 {
        self.memory.map_or(0, |memory| memory.keys)
    }
}

impl Label {
    pub(super) fn of(header: &Header) -> Self {
        let collections = header.collections.iter().map(|collection| {
            let source = header.sources.get(&collection.name);
            Held {
                name: hash(&collection.name),
                origin: source.map(|source| hash(&source.origin)),
                incarnation: source.map_or(0, |source| hash(&source.incarnation)),
                revisions: source.map_or(0, |source| source.revisions),
                has_objects: source.is_none_or(|source| source.has_objects),
                refilling: header.refilling.contains_key(&collection.name),
                memory: source.and_then(|source| source.memory),
            }
        });
        Label {
            order: header.order.max(header.created_unix_ms),
            lineage: header.lineage.clone(),
            collections: Some(collections.collect()),
        }
    }

    /// Gives the collections other origins, because they come from another copy of the same data directory.
    pub(super) fn set_apart(&mut self) {
        self.collections
            .iter_mut()
            .flatten()
            .for_each(|held| held.origin = held.origin.map(|origin| !origin));
    }

    pub(super) fn held(&self) -> &[Held] {
        self.collections.as_deref().unwrap_or_default()
    }

    /// Returns the collection of this backup that is known to be the same or a later state of `earlier`. Origins are
    /// random, so equal origins imply the same cluster.
    pub(super) fn successor_of(&self, earlier: &Held) -> Option<&Held> {
        self.held().iter().find(|held| {
            let is_rewound = held.incarnation == earlier.incarnation && held.revisions < earlier.revisions;
            held.name == earlier.name && held.origin.is_some() && held.origin == earlier.origin && !is_rewound
        })
    }
}

pub(super) fn hash(text: &str) -> u64 {
    xxh3_64(text.as_bytes())
}
