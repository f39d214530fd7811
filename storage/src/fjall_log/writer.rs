//! The committer: writes queued changes as one batch, marks it durable and notifies the waiters.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use super::database;
use super::group::Group;
use super::mark::Mark;
use super::queue::{Change, Queued, batch_of};
use super::rows::{GroupRow, encode_entry, entry_key, group_key};
use super::shared::FjallLogShared;
use crate::log::GroupId;
use crate::log::commit::{IDLE, Taken, Waiting, refuse};
use crate::log::eviction::Evictable;
use crate::log::options::SyncPolicy;
use crate::{Error, Result};

/// The single writer of a log.
pub(super) struct Writer {
    mark: Mark,
    mark_synced: Instant,
    /// The number of the last batch.
    batch: u64,
    /// Batches after this one were not synced.
    synced: u64,
    rows: BTreeMap<GroupId, GroupRow>,
    evictable: Evictable<Group>,
}

/// A change and its group.
type GroupChange = (Option<Arc<Group>>, Change);
/// Entry rows, one change per key, because Fjall does not order changes within a batch.
type EntryChanges = BTreeMap<[u8; 16], database::Change>;

impl Writer {
    /// `batch` is the number of the last batch, and all batches must be synced. `rows` are the current group
    /// rows.
    pub(super) fn new(mark: Mark, batch: u64, rows: BTreeMap<GroupId, GroupRow>) -> Self {
        Writer { mark, mark_synced: Instant::now(), batch, synced: batch, rows, evictable: Evictable::new() }
    }

    /// Main loop of the committer thread.
    pub(super) fn run(mut self, shared: &FjallLogShared) {
        let mut backlog = VecDeque::new();
        let mut idle = false;
        loop {
            let Taken { items, abandoned, .. } = shared.queue.take();
            backlog.extend(items);
            if abandoned {
                return refuse(backlog, &Error::Closed);
            }
            if idle || !backlog.is_empty() {
                let count = batch_of(&backlog, shared.options.sync);
                let batch: Vec<Queued> = backlog.drain(..count).collect();
                let closes = batch.iter().any(Waiting::closes);
                let (changes, callbacks): (Vec<_>, Vec<_>) =
                    batch.into_iter().map(|item| ((item.group, item.change), item.durable)).unzip();
                if let Err(error) = self.write(shared, changes, closes) {
                    let error = shared.queue.fail(error);
                    callbacks.into_iter().flatten().for_each(|durable| durable(Err(error.clone())));
                    backlog.extend(shared.queue.take().items);
                    return refuse(backlog, &error);
                }
                callbacks.into_iter().flatten().for_each(|durable| durable(Ok(())));
                if closes {
                    return;
                }
            }
            idle = backlog.is_empty() && shared.queue.rest(self.is_unmarked());
        }
    }

    /// Returns whether a written batch or its marker is not yet synced.
    fn is_unmarked(&self) -> bool {
        self.mark.is_unsynced() || self.mark.batch < self.batch
    }

    /// Writes one batch. Without changes, syncs whatever the idle log has left unsynced.
    fn write(&mut self, shared: &FjallLogShared, changes: Vec<GroupChange>, closes: bool) -> Result<()> {
        if self.mark.closed && !changes.is_empty() && !closes {
            // Durably clear the clean-close flag first, so that it is cleared whatever a power loss discards.
            self.mark.write(self.mark.batch, false)?;
            self.mark.sync()?;
        }
        let idle = changes.is_empty();
        let sync = idle
            || shared.options.sync != SyncPolicy::None
            || changes
                .iter()
                .any(|(group, change)| change.always_synced(group.as_ref().map(|group| group.id)));
        let mut entries = EntryChanges::new();
        let mut touched = BTreeSet::new();
        for (group, change) in &changes {
            if let Some(group) = group {
                touched.insert(group.id);
                if matches!(change, Change::Remove) && group.lock().own.found {
                    self.find_rows(shared, group.id, &mut entries);
                }
                self.apply(group, change, &mut entries);
            }
        }
        if !touched.is_empty() {
            let rows = touched.iter().map(|id| (group_key(*id), self.rows.get(id).map(GroupRow::encode)));
            self.batch += 1;
            shared.database.write(self.batch, entries, rows, sync)?;
        } else if sync && self.synced < self.batch {
            shared.database.sync()?;
        }
        if sync {
            self.synced = self.batch;
            if self.mark.batch < self.synced || closes {
                self.mark.write(self.synced, closes)?;
            }
        }
        if idle || closes || self.mark_synced.elapsed() >= IDLE {
            self.mark.sync()?;
            self.mark_synced = Instant::now();
        }
        self.complete(changes);
        self.evictable.evict(&shared.cached_bytes, shared.options.cache_bytes);
        shared.database.rotate_at(shared.options.memtable_bytes)
    }

    /// Schedules the removal of all rows found for a damaged group, since its group row may not cover all of
    /// them.
    fn find_rows(&self, shared: &FjallLogShared, id: GroupId, entries: &mut EntryChanges) {
        for row in shared.database.entries(id, 0, u64::MAX) {
            match row.map(|(key, _)| <[u8; 16]>::try_from(&*key).ok()) {
                Ok(key) => entries.extend(key.map(|key| (key, None))),
                Err(error) => {
                    tracing::warn!(%error, group = id.0, "failed to read the rows of a removed group");
                    return;
                }
            }
        }
    }

    /// Updates the row of a group and collects the entries to write and remove.
    fn apply(&mut self, group: &Arc<Group>, change: &Change, entries: &mut EntryChanges) {
        let id = group.id;
        let row = self.rows.entry(id).or_default();
        let mut remove = |indexes: std::ops::Range<u64>| {
            entries.extend(indexes.map(|index| (entry_key(id, index), None)));
        };
        match change {
            Change::Append { entries: new, .. } => {
                for entry in new.iter() {
                    let index = entry.position.index;
                    if row.first == row.end {
                        row.first = index;
                    }
                    entries.insert(entry_key(id, index), Some(encode_entry(entry)));
                    row.end = index + 1;
                }
            }
            Change::Vote(vote) => row.vote = Some(vote.to_vec()),
            Change::Truncate(last) => {
                let end = last.map_or(0, |last| last.saturating_add(1)).clamp(row.first, row.end);
                remove(end..row.end);
                row.end = end;
            }
            Change::Purge(upto) => {
                let next = upto.index.saturating_add(1);
                remove(row.first..next.clamp(row.first, row.end));
                row.first = row.first.max(next);
                row.end = row.end.max(row.first);
                row.purged = Some(*upto);
            }
            Change::Committed => {
                let mut state = group.lock();
                state.committed_queued = false;
                row.committed = state.committed;
            }
            Change::Remove => {
                remove(row.first..row.end);
                self.rows.remove(&id);
            }
            Change::Sync | Change::Close => {}
        }
    }

    /// Marks the appended entries as written.
    fn complete(&mut self, changes: Vec<GroupChange>) {
        for (group, change) in changes {
            let (Some(group), Change::Append { entries, stamp }) = (group, change) else { continue };
            let mut state = group.lock();
            for entry in entries.iter() {
                state.window.written(entry.position.index, stamp, ());
            }
            drop(state);
            if let Some(last) = entries.last() {
                self.evictable.push(group, last.position.index);
            }
        }
    }
}
