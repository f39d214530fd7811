//! The table of a divergent replica: runs client commands, merges entries from other replicas, and maintains
//! the tree that replicas use to compare their contents.
//!
//! It is synchronous and has no clock: wall time is passed to each call. Merging is commutative, associative
//! and idempotent: for each key the greatest (time, replica) wins, and the deletion of an object covers all
//! older writes to it. Replicas that have merged the same writes therefore hold the same data, regardless of
//! order or duplication.

mod deadlines;
mod items;
mod ranges;
mod tombstones;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use odgm_shard_protocol::model::{MarkedTopic, Operation, Upkeep};
use odgm_shard_protocol::object::{ObjectKey, ReplicaId, Value};
use odgm_storage::data::{ApplicationDataStorage, DataView, Durability, Keyspace, WriteBatch};

use self::items::{items, read_fingerprint};
use super::agreement::Agreement;
use super::edit::{Edit, EditResult, EditTimes, Tombstones, is_superseded, read_entry, read_item};
use super::item::{self, AGREEMENT, Entry};
use super::old_values::OldValues;
use super::tree::{Delta, Fingerprint, Range, Tree};
use crate::replication::SkipSink;
use crate::runtime::ntp64;
use crate::state::counters::Counters;
use crate::state::index::{StoredSettings, read_settings};
use crate::state::requests::Places;
use crate::state::table::{Derived, load_counters, store_counters};
use crate::state::view::ViewSource;
use crate::state::{Change, Command, ObjectView, Outcome, Position, layout};
use crate::{Error, Result};

/// The result of client commands.
#[derive(Debug, Default)]
pub struct Written {
    /// One outcome per command.
    pub outcomes: Vec<Outcome>,
    /// The changes, in revision order.
    pub changes: Vec<Change>,
    /// The entries to send to the other replicas.
    pub entries: Vec<Entry>,
}

/// The result of a merge.
#[derive(Debug, Default)]
pub struct Merged {
    /// The changes, in revision order.
    pub changes: Vec<Change>,
    /// The number of entries that were newer than the local ones.
    pub taken: u64,
    /// The number of values skipped for lack of disk space.
    pub left_out: u64,
}

/// The conditions under which [`MstTable::merge`] takes the entries of a message.
pub(super) struct Reception {
    /// Without free disk space, it applies deletions and skips values.
    pub(super) has_space: bool,
    pub(super) skipped: SkipSink,
}

impl std::fmt::Debug for Reception {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reception").field("has_space", &self.has_space).finish_non_exhaustive()
    }
}

impl Reception {
    fn report(&self, slot: &[u8], value: Option<&Value>, time: u64) -> Result<()> {
        let key = match item::Slot::parse(slot)? {
            item::Slot::Key(key) => key,
            item::Slot::Object(object) => ObjectKey { object, entry: None },
        };
        (self.skipped)(&key, value, time);
        Ok(())
    }
}

/// A pending adjustment of deadlines.
#[derive(Debug, Clone, Copy)]
struct Move {
    by_ms: i64,
    /// Applies to local writes stamped up to this time.
    upto: u64,
    /// The deadline at which the scan resumes.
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
    /// `None` after a call that failed midway; the next call reloads it.
    derived: Option<Derived>,
    places: Places,
    tree: Tree,
    agreed: Agreement,
    tombstones: u64,
    /// The greatest stamp that the table holds, or has held since it was opened.
    newest: u64,
    /// Deadline adjustments pending after wall-clock steps, in order.
    moves: Vec<Move>,
    reception: Reception,
    old_values: OldValues,
    /// Set when memory and disk may have diverged; every later call fails.
    broken: bool,
}

impl MstTable {
    /// Opens this replica's existing data; reads all items but no values.
    ///
    /// # Errors
    /// Fails if the data layer fails or holds records that this build cannot read.
    pub fn open(storage: Arc<dyn ApplicationDataStorage>, me: ReplicaId) -> Result<Self> {
        let counters = load_counters(storage.as_ref())?;
        let view = storage.view();
        let settings = read_settings(view.as_ref())?;
        let places = Places::default();
        let derived = Some(Derived::load(view.as_ref(), &counters)?.sharing(&places));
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
            places,
            tree,
            agreed,
            tombstones,
            newest,
            moves: Vec::new(),
            reception: Reception { has_space: true, skipped: Arc::new(|_, _, _| {}) },
            old_values: OldValues::default(),
            broken: false,
        })
    }

    /// Returns the id of this replica.
    pub fn replica(&self) -> ReplicaId {
        self.me
    }

    /// Returns the number of changes that this replica has applied.
    pub fn revision(&self) -> u64 {
        self.counters.revision
    }

    /// Returns the number of tombstones.
    pub fn tombstones(&self) -> u64 {
        self.tombstones
    }

    /// Returns the number of pages in the tree.
    pub fn pages(&self) -> usize {
        self.tree.pages()
    }

    /// Returns the root fingerprint, for comparison with another replica.
    pub fn root(&self) -> Fingerprint {
        self.tree.root()
    }

    /// Returns a view of the current state.
    pub fn view(&self) -> ObjectView {
        self.views().view()
    }

    /// Returns a source of views that needs no access to the table.
    pub fn views(&self) -> ViewSource {
        ViewSource::new(self.storage.clone()).with_places(self.places.clone())
    }

    /// Returns the clock; every future stamp is greater.
    pub(super) fn clock(&self) -> u64 {
        let Agreement { promised, retired, .. } = self.agreed;
        self.counters.commit_time.max(self.counters.log_time).max(promised).max(retired)
    }

    /// Advances the clock to this time, even if the wall clock was set back.
    pub(super) fn advance_clock(&mut self, time: u64) {
        self.counters.log_time = self.counters.log_time.max(time);
    }

    /// Advances the clock and returns a time greater than all earlier ones.
    pub(super) fn tick(&mut self, now: u64) -> u64 {
        let time = now.max(self.clock() + 1);
        self.counters.log_time = time;
        self.counters.commit_time = time;
        time
    }

    /// Returns a clock time and makes it durable: no stamp at or below it is issued later, even after a
    /// restart.
    pub(super) fn promise(&mut self, now: u64) -> Result<u64> {
        let time = self.tick(now);
        let mut agreed = self.agreed.clone();
        agreed.promised = time;
        self.agree(agreed, WriteBatch::default(), Durability::Now)?;
        Ok(time)
    }

    /// Runs client commands in order, in one batch.
    ///
    /// # Errors
    /// Fails if the data layer fails; the replica must then stop.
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

    pub(super) fn set_reception(&mut self, reception: Reception) {
        self.reception = reception;
    }

    /// Merges the entries that another replica sent at the given time of its clock. A message sent before the
    /// last exchange with its sender is ignored: it holds nothing new, and may hold keys whose tombstones
    /// have been removed.
    ///
    /// # Errors
    /// Fails without effect if an entry is malformed. After a failure of the data layer the replica must
    /// stop.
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
        for entry in entries.extract_if(.., |entry| !self.reception.has_space && entry.value().is_some()) {
            self.reception.report(&entry.slot, entry.value(), entry.stamp.time)?;
        }
        let left_out = (sent - entries.len()) as u64;
        Ok(Merged { left_out, ..self.take(entries, now, durability)? })
    }

    /// Merges the entries of a discarded replica, or of an `mst` replica that left the placement. The other replicas may have
    /// removed tombstones without it, so only entries newer than those tombstones are applied.
    ///
    /// # Errors
    /// Same as [`MstTable::merge`].
    pub fn inherit(&mut self, mut entries: Vec<Entry>, now: u64, durability: Durability) -> Result<Merged> {
        let view = self.storage.view();
        for old in entries.extract_if(.., |entry| entry.stamp.time <= self.agreed.dropped) {
            if old.value().is_some() && !is_superseded(view.as_ref(), &old)? {
                self.old_values.refused += 1;
            }
        }
        drop(view);
        self.take(entries, now, durability)
    }

    /// Returns the time of the newest tombstone that may have been removed, NTP64.
    pub(super) fn forgotten(&self) -> u64 {
        self.agreed.dropped
    }

    /// Returns the old values since the last call.
    pub(super) fn old_values(&mut self) -> OldValues {
        std::mem::take(&mut self.old_values)
    }

    /// Merges entries, however old they are.
    pub(super) fn take(&mut self, entries: Vec<Entry>, now: u64, durability: Durability) -> Result<Merged> {
        self.check()?;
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
            let deletion = entry.value().is_none().then(|| (entry.slot.clone(), entry.stamp.time));
            let is_old_value = deletion.is_none() && entry.stamp.time <= self.agreed.dropped;
            let is_taken = edit.merge(entry)?;
            self.old_values.taken += usize::from(is_taken && is_old_value);
            merged.taken += u64::from(is_taken);
            if let Some((slot, time)) = deletion.filter(|_| is_taken) {
                self.reception.report(&slot, None, time)?;
            }
        }
        merged.changes = self.commit(edit, durability)?;
        Ok(merged)
    }

    /// Stores those marks of another replica that are later than the own ones.
    pub(super) fn adopt_topics(&mut self, mut marks: Vec<MarkedTopic>, now: u64) -> Result<()> {
        let view = self.view();
        marks.retain(|it| {
            it.is_valid() && view.topic_mark(it.mark, &it.key).is_ok_and(|own| own < Some(it.time))
        });
        if self.reception.has_space && !marks.is_empty() {
            let command = Command { rid: None, operation: Operation::Upkeep(Upkeep::AdoptTopics(marks)) };
            // This command must not make the table forget a request id.
            self.write(vec![command], now, u64::MAX, Durability::Now)?;
        }
        Ok(())
    }

    /// Deletes keys whose deadline has passed.
    ///
    /// # Errors
    /// Fails if the data layer fails; the replica must then stop.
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
            None => Derived::load(view, &self.counters)?.sharing(&self.places),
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
