//! What a watch remembers of its lists, so that it neither repeats a change nor omits a delete.

use std::collections::BTreeMap;

use bytes::Bytes;
use odgm_shard_protocol::object::{ObjectKey, Partition};

use super::{Event, Found};

/// The revision of each page of a list. Later pages already reflect some of the changes that are replayed
/// from the revision of the first.
#[derive(Debug, Default)]
pub(super) struct PageRevisions {
    /// The last key and the revision of each page. The last page has no last key.
    pages: Vec<(Option<ObjectKey>, u64)>,
}

impl PageRevisions {
    pub(super) fn push(&mut self, last_key: Option<ObjectKey>, revision: u64) {
        self.pages.push((last_key, revision));
    }

    /// Returns whether the list already reflects a change.
    pub(super) fn cover(&self, event: &Event) -> bool {
        let page =
            self.pages.partition_point(|(last, _)| last.as_ref().is_some_and(|last| *last < event.key));
        self.pages.get(page).is_some_and(|(_, revision)| event.found.revision <= *revision)
    }
}

/// Identifies a version of a key: its incarnation, commit time and expiry time.
pub(super) type Version = ([u8; 16], Option<u64>, u64);

/// The keys of a partition that have a value according to the changes that a watch has returned.
#[derive(Debug, Default)]
pub(super) struct KnownKeys {
    current: BTreeMap<ObjectKey, Version>,
    /// The keys that a list in progress has not returned yet.
    unconfirmed: BTreeMap<ObjectKey, Version>,
}

impl KnownKeys {
    pub(super) fn into_all(mut self) -> BTreeMap<ObjectKey, Version> {
        self.start_list();
        self.unconfirmed
    }

    pub(super) fn add(&mut self, key: ObjectKey, version: Version) {
        self.current.insert(key, version);
    }

    /// Notes that a list starts.
    pub(super) fn start_list(&mut self) {
        self.unconfirmed.append(&mut self.current);
    }

    /// Notes a change or a listed key. Returns `false` if a list only confirms the known version.
    pub(super) fn note(&mut self, event: &Event) -> bool {
        if event.deleted {
            self.current.remove(&event.key);
            return true;
        }
        let found = &event.found;
        let version = (found.incarnation, found.timestamp.map(|at| at.time), found.expires_unix_ms);
        self.current.insert(event.key.clone(), version);
        self.unconfirmed.remove(&event.key) != Some(version)
    }

    /// Returns a delete for each key that the finished list lacks. It has the revision of the list, and no
    /// commit time.
    pub(super) fn end_list(
        &mut self,
        partition: Partition,
        revision: u64,
    ) -> impl Iterator<Item = Event> + use<> {
        std::mem::take(&mut self.unconfirmed).into_iter().map(move |(key, (incarnation, ..))| {
            let found = Found {
                value: Bytes::new(),
                encoding: String::new(),
                attachment: Bytes::new(),
                revision,
                created_revision: 0,
                version: 0,
                expires_unix_ms: 0,
                incarnation,
                timestamp: None,
            };
            Event { partition, key, deleted: true, found }
        })
    }
}
