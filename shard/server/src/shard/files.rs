//! What the serving replica knows about the use of its files. Applied changes and reads update it, and the upkeep
//! acts on it. It is only in memory, because a reader may have no permission to write a lease.

pub(super) mod grace;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use odgm_shard_protocol::model::file::{FILE_ENCODING, Manifest, chunk_hash, chunk_pattern};
use odgm_shard_protocol::object::{ObjectId, ObjectKey};
use odgm_storage::unpoisoned::Unpoisoned;

use tokio::sync::Notify;

use self::grace::Grace;
use crate::state::{Change, ChangeKind, Selection};

/// The least time between two [hurried](FileUse::hurry) rounds.
const HURRIED_ROUND: Duration = Duration::from_millis(1_500);

#[derive(Debug, Default)]
pub(super) struct FileUse {
    files: Mutex<Files>,
    pub(super) hurried: Notify,
}

#[derive(Debug, Default)]
pub(super) struct Files {
    /// Whether this process has seen a file in the partition.
    pub(super) has_files: bool,
    /// `None` unless this replica is serving.
    pub(super) search: Option<Search>,
    /// The objects that may have chunks.
    pub(super) known: BTreeMap<ObjectId, Grace>,
    /// The uptime at the end of the last hurried round.
    pub(super) hurried_at: Option<Duration>,
    /// The chunks that could not be read since they were last written.
    damaged: BTreeSet<ObjectKey>,
}

/// The progress of the search for the files from before this replica was serving.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Search {
    NotStarted,
    /// Continues at this id, if the partition has files.
    From(ObjectId),
    Complete,
}

impl FileUse {
    pub(super) fn lock(&self) -> MutexGuard<'_, Files> {
        self.files.lock().unpoisoned()
    }

    /// Starts a round now that also removes the replaced versions that nobody downloads, because space is short.
    /// Returns `false` if one has just ended.
    pub(super) fn hurry(&self, uptime: Duration) -> bool {
        let is_due = self.lock().hurried_at.is_none_or(|ended| uptime >= ended + HURRIED_ROUND);
        if is_due {
            self.hurried.notify_one();
        }
        is_due
    }

    pub(super) fn set_serving(&self, serving: bool) {
        let mut files = self.lock();
        if serving != files.search.is_some() {
            files.search = serving.then_some(Search::NotStarted);
            files.known.clear();
        }
    }

    pub(super) fn note_changes(&self, changes: &[Change]) {
        let mut files = self.lock();
        for Change { key, kind, revision, .. } in changes {
            files.damaged.remove(key);
            let value = if let ChangeKind::Put(value) = kind { Some(value) } else { None };
            let chunk = value.and_then(|_| chunk_hash(key));
            if chunk.is_some() || value.is_some_and(|value| value.encoding == FILE_ENCODING) {
                files.has_files = true;
                // A new manifest replaces a version.
                files.hurried_at.take_if(|_| chunk.is_none());
                if files.search.is_some() {
                    files.known.entry(key.object.clone()).or_default();
                }
            }
            match (files.known.get_mut(&key.object), chunk) {
                (Some(grace), Some(chunk)) => grace.note_upload(chunk),
                (Some(grace), None) if key.entry.is_none() => {
                    grace.downloads.note_commit(*revision);
                    let manifest = value.and_then(|value| Manifest::of(key, value));
                    grace.note_commit(&manifest.map(|manifest| manifest.chunks).unwrap_or_default());
                }
                _ => {}
            }
        }
    }

    pub(super) fn note_damage(&self, key: &ObjectKey) {
        self.lock().damaged.extend(chunk_hash(key).map(|_| key.clone()));
    }

    /// Returns the chunks that the list of an upload omits, so that it sends them again.
    pub(super) fn damaged_among(&self, selection: &Selection) -> BTreeSet<ObjectKey> {
        let is_listed = |key: &&ObjectKey| {
            *selection == Selection::new([chunk_pattern(&key.object).split('/').collect()])
        };
        self.lock().damaged.iter().filter(is_listed).cloned().collect()
    }

    /// Returns the revision at which a download has read the manifest, which is the attachment of its query.
    pub(super) fn note_read(
        &self,
        key: &ObjectKey,
        attachment: Option<&[u8]>,
        uptime: fn() -> Duration,
    ) -> Option<u64> {
        let chunk = chunk_hash(key)?;
        let started_at = attachment.and_then(|text| str::from_utf8(text).ok()?.parse().ok());
        let mut files = self.lock();
        files.has_files = true;
        if let Some(grace) = files.known.get_mut(&key.object) {
            grace.note_read(chunk, started_at);
            grace.downloads.note_read(started_at, uptime());
        }
        started_at
    }
}
