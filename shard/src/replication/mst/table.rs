//! The table of a divergent replica: runs clients' commands, merges the entries of other replicas, and keeps the tree by
//! which replicas compare what they hold.
//!
//! Synchronous, without a clock: wall time comes in with each call. Merging is commutative, associative and idempotent:
//! for each key the greatest (time, replica) wins, and the deletion of an object covers all older writes to it. So replicas
//! that have merged the same writes hold the same, in whatever order and however often the writes came.

mod deadlines;
mod items;
mod ranges;
mod tombstones;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use odgm_storage::data::{ApplicationDataStorage, DataView, Durability, Keyspace, WriteBatch};

use self::items::{items, read_fingerprint};
use super::agreement::Agreement;
use super::edit::{Edit, EditResult, EditTimes, Tombstones, read_entry, read_item};
use super::item::{self, AGREEMENT, Entry};
use super::tree::{Delta, Fingerprint, Range, Tree};
use crate::object::{ObjectKey, ReplicaId};
use crate::runtime::ntp64;
use crate::state::index::StoredSettings;
use crate::state::layout::{self, Counters};
use crate::state::table::{Derived, load_counters, store_counters};
use crate::state::view::{ViewSource, read_settings};
use crate::state::{Change, Command, ObjectView, Outcome, Position};
use crate::{Error, Result};

/// What clients' commands did.
#[derive(Debug, Default)]
pub struct Written {
    /// One for each command.
    pub outcomes: Vec<Outcome>,
    /// The changes, by revision.
    pub changes: Vec<Change>,
    /// The entries to send to the other replicas.
    pub entries: Vec<Entry>,
}

/// What merging did.
#[derive(Debug, Default)]
pub struct Merged {
    /// The changes, by revision.
    pub changes: Vec<Change>,
    /// Entries that were newer than what was here.
    pub taken: u64,
    /// Values that were left out for lack of room.
    pub left_out: u64,
}

/// Deadlines to be moved.
#[derive(Debug, Clone, Copy)]
struct Move {
    by_ms: i64,
    /// Those of own writes with stamps up to here.
    upto: u64,
    /// From this deadline on.
    from: u64,
    limit: usize,
}

/// The objects of one replica of a divergent shard.
#[derive(Debug)]
pub struct MstTable {
    storage: Arc<dyn ApplicationDataStorage>,
    me: ReplicaId,
    counters: Counters,
    settings: StoredSettings,
    /// `None` after a call that failed half-way: read anew by the next one.
    derived: Option<Derived>,
    tree: Tree,
    agreed: Agreement,
    tombstones: u64,
    /// The greatest stamp that it holds, or held since it was opened.
    newest: u64,
    /// Deadlines that have to be moved after steps of the wall clock, in order.
    moves: Vec<Move>,
    /// See [`MstTable::set_has_room`].
    has_room: bool,
    /// Memory and disk may differ: every call fails from now on.
    broken: bool,
}

impl MstTable {
    /// Opens what the data layer holds for this replica; reads all items, but no values.
    ///
    /// # Errors
    /// When the data layer fails, or holds records that this build does not read.
    pub fn open(storage: Arc<dyn ApplicationDataStorage>, me: ReplicaId) -> Result<Self> {
        let counters = load_counters(storage.as_ref())?;
        let view = storage.view();
        let settings = read_settings(view.as_ref())?;
        let derived = Some(Derived::load(view.as_ref(), &counters)?);
        let row = view.get(Keyspace::Meta, AGREEMENT)?;
        let agreed: Agreement =
            row.map_or_else(|| Ok(Agreement::default()), |row| layout::decode_record("agreement", &row))?;
        let (mut tree, mut tombstones, mut newest) = (Tree::new(), 0, 0);
        for found in items(view.as_ref(), &Range::all()) {
            let (slot, item) = found?;
            tombstones += u64::from(!item.is_value());
            newest = item.stamp.time.max(newest);
            if item.tombstone_time().is_none_or(|time| time > agreed.retired) {
                tree.push(&slot, item.digest(&slot));
            }
        }
        drop(view);
        Ok(MstTable {
            storage,
            me,
            counters,
            settings,
            derived,
            tree,
            agreed,
            tombstones,
            newest,
            moves: Vec::new(),
            has_room: true,
            broken: false,
        })
    }

    /// This replica.
    pub fn replica(&self) -> ReplicaId {
        self.me
    }

    /// How many changes this replica applied.
    pub fn revision(&self) -> u64 {
        self.counters.revision
    }

    /// How many tombstones it keeps.
    pub fn tombstones(&self) -> u64 {
        self.tombstones
    }

    /// How many pages its tree has.
    pub fn pages(&self) -> usize {
        self.tree.pages()
    }

    /// What it holds, for comparison with another replica.
    pub fn root(&self) -> Fingerprint {
        self.tree.root()
    }

    /// The present state.
    pub fn view(&self) -> ObjectView {
        self.views().view()
    }

    /// A source of views that needs no access to the table.
    pub fn views(&self) -> ViewSource {
        ViewSource::new(self.storage.clone())
    }

    /// Every stamp that is given from now on is above this.
    pub(super) fn clock(&self) -> u64 {
        let Agreement { promised, retired, .. } = self.agreed;
        self.counters.commit_time.max(self.counters.log_time).max(promised).max(retired)
    }

    /// Moves the clock up to this time, also when the wall clock was set back.
    pub(super) fn advance_clock(&mut self, time: u64) {
        self.counters.log_time = self.counters.log_time.max(time);
    }

    /// Advances the clock: the result is above every time it gave before.
    pub(super) fn tick(&mut self, now: u64) -> u64 {
        let time = now.max(self.clock() + 1);
        self.counters.log_time = time;
        self.counters.commit_time = time;
        time
    }

    /// A time of the clock, made durable: no stamp at or below it is given later, not even after a restart.
    pub(super) fn promise(&mut self, now: u64) -> Result<u64> {
        let time = self.tick(now);
        let mut agreed = self.agreed.clone();
        agreed.promised = time;
        self.agree(agreed, WriteBatch::default(), Durability::Now)?;
        Ok(time)
    }

    /// Runs clients' commands in order, in one batch.
    ///
    /// # Errors
    /// After a failure of the data layer the replica must stop.
    pub fn write(
        &mut self,
        commands: Vec<Command>,
        now: u64,
        rid_window_ms: u64,
        durability: Durability,
    ) -> Result<Written> {
        self.check()?;
        let storage = self.storage.clone();
        let view = storage.view();
        let mut edit = self.edit(view.as_ref(), now)?;
        edit.counters.log_time = now.max(self.clock() + 1);
        let (mut written, mut slots) = (Written::default(), BTreeSet::new());
        for command in commands {
            let (outcome, changed) = edit.command(self.me, command, rid_window_ms)?;
            written.outcomes.push(outcome);
            slots.extend(changed);
        }
        written.changes = self.commit(edit, durability)?;
        written.entries = self.read(slots)?;
        Ok(written)
    }

    /// Without room, [`MstTable::merge`] takes deletions and leaves values out.
    pub(super) fn set_has_room(&mut self, has_room: bool) {
        self.has_room = has_room;
    }

    /// Merges the entries that another replica sent at a time of its clock. A message from before the last exchange with its
    /// sender is ignored: it holds nothing new, and may hold keys whose tombstones are gone.
    ///
    /// # Errors
    /// When an entry is malformed: nothing was taken. After a failure of the data layer the replica must stop.
    pub fn merge(
        &mut self,
        sender: (ReplicaId, u64),
        mut entries: Vec<Entry>,
        now: u64,
        durability: Durability,
    ) -> Result<Merged> {
        self.check()?;
        if self.agreed.is_stale(sender.0, sender.1) {
            return Ok(Merged::default());
        }
        let sent = entries.len();
        entries.retain(|entry| self.has_room || entry.value().is_none());
        let left_out = (sent - entries.len()) as u64;
        Ok(Merged { left_out, ..self.take(entries, now, durability)? })
    }

    /// Merges the entries of a replica that left the placement. The others may have removed tombstones without it, so only
    /// entries that are newer than those are taken.
    ///
    /// # Errors
    /// As [`MstTable::merge`].
    pub fn inherit(&mut self, mut entries: Vec<Entry>, now: u64, durability: Durability) -> Result<Merged> {
        self.check()?;
        entries.retain(|entry| entry.stamp.time > self.agreed.dropped);
        self.take(entries, now, durability)
    }

    fn take(&mut self, entries: Vec<Entry>, now: u64, durability: Durability) -> Result<Merged> {
        for entry in &entries {
            item::Slot::parse(&entry.slot)?;
        }
        let mut merged = Merged::default();
        if entries.is_empty() {
            return Ok(merged);
        }
        let storage = self.storage.clone();
        let view = storage.view();
        let mut edit = self.edit(view.as_ref(), now)?;
        edit.counters.log_time = edit.counters.log_time.max(now);
        for entry in entries {
            merged.taken += u64::from(edit.merge(entry)?);
        }
        merged.changes = self.commit(edit, durability)?;
        Ok(merged)
    }

    /// Deletes keys whose deadline has passed.
    ///
    /// # Errors
    /// After a failure of the data layer the replica must stop.
    pub fn expire(&mut self, keys: &[ObjectKey], now: u64, durability: Durability) -> Result<Written> {
        self.check()?;
        let storage = self.storage.clone();
        let view = storage.view();
        let mut edit = self.edit(view.as_ref(), now)?;
        edit.counters.log_time = now.max(self.clock() + 1);
        let mut slots = BTreeSet::new();
        for key in keys {
            let record = self.view().get(key)?;
            let is_due = record.is_some_and(|record| {
                record.expires_unix_ms > 0 && ntp64_of_ms(record.expires_unix_ms) <= now
            });
            if is_due {
                slots.extend(edit.expire(key)?);
            }
        }
        let changes = self.commit(edit, durability)?;
        Ok(Written { outcomes: Vec::new(), changes, entries: self.read(slots)? })
    }

    fn read(&self, slots: BTreeSet<Bytes>) -> Result<Vec<Entry>> {
        let view = self.storage.view();
        let mut entries = Vec::with_capacity(slots.len());
        for slot in slots {
            if let Some(item) = read_item(view.as_ref(), &slot)? {
                entries.push(read_entry(view.as_ref(), slot, item)?);
            }
        }
        Ok(entries)
    }

    fn check(&self) -> Result<()> {
        if self.broken {
            return Err(Error::Internal("an earlier write of this replica failed".to_owned()));
        }
        Ok(())
    }

    fn edit<'a>(&mut self, view: &'a dyn DataView, now: u64) -> Result<Edit<'a>> {
        let derived = match self.derived.take() {
            Some(derived) => derived,
            None => Derived::load(view, &self.counters)?,
        };
        let (newest, unmoved) = (self.newest, self.unmoved());
        let times = EditTimes { now, newest, unmoved, retired: self.agreed.retired };
        Ok(Edit::new(view, self.counters, self.settings.clone(), derived, times))
    }

    /// Writes a batch of changes, and updates the tree.
    fn commit(&mut self, edit: Edit<'_>, durability: Durability) -> Result<Vec<Change>> {
        let mut edit = edit;
        let changes = std::mem::take(&mut edit.changes);
        let mut counters = edit.counters;
        let index = counters.applied.map_or(1, |position| position.index + 1);
        counters.applied = Some(Position { term: 0, index });
        let EditResult { mut batch, deltas, tombstones, newest, settings, derived } = edit.finish()?;
        let Tombstones { added, removed } = tombstones;
        store_counters(&mut batch, &self.counters, &counters);
        self.storage.write(batch, durability)?;
        self.counters = counters;
        self.newest = newest;
        (self.settings, self.derived) = (settings, Some(derived));
        self.tombstones = self.tombstones + added - removed;
        self.apply_to_tree(&deltas)?;
        Ok(changes)
    }

    fn apply_to_tree(&mut self, deltas: &[Delta]) -> Result<()> {
        if deltas.is_empty() {
            return Ok(());
        }
        let (view, retired) = (self.storage.view(), self.agreed.retired);
        let applied = self.tree.apply(deltas, &mut |part| read_fingerprint(view.as_ref(), part, retired));
        self.broken |= applied.is_err();
        applied
    }
}

fn ntp64_of_ms(unix_ms: u64) -> u64 {
    ntp64(std::time::Duration::from_millis(unix_ms))
}
