//! A consistent view of the objects of a partition: point reads and lazy, ordered listings.

use std::fmt;
use std::sync::Arc;

use odgm_shard_protocol::object::{ObjectId, ObjectKey};
use odgm_storage::data::index::IndexValue;
use odgm_storage::data::{ApplicationDataStorage, DataView, Direction};

use super::counters::{Counters, read_counters, read_without_past};
use super::history::{self, HistoryBounds};
use super::index::{self, Found, IndexQuery, Progress, read_settings};
use super::layout::{
    self, HeadRow, RowFormat, Stored, read_head, read_head_row, read_summary, read_value_beside,
};
use super::listing::Listing;
use super::requests::Places;
use super::visibility::{Remaining, Visibility};
use super::{change_row, coordination, expiry, plan, requests, usage};
use crate::state::{
    Change, Command, Due, Filter, Gate, Held, Horizon, IndexSource, Selection, Settings, Usage,
};
use crate::{Error, Result};

pub use super::Record;
pub use super::layout::Head;

/// Maximum number of entries read to determine whether all entries of an object have expired.
const EXPIRED_ENTRIES: usize = 1000;

/// Keys with their records, in key order.
pub type Records<'a> = Box<dyn Iterator<Item = Result<(ObjectKey, Record)>> + Send + 'a>;

/// Creates views without locking the table. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ViewSource {
    storage: Arc<dyn ApplicationDataStorage>,
    places: Option<Places>,
}

impl ViewSource {
    pub fn new(storage: Arc<dyn ApplicationDataStorage>) -> Self {
        ViewSource { storage, places: None }
    }

    /// Lets the views find the [remembered](ObjectView::remembers) commands.
    #[must_use]
    pub fn with_places(self, places: Places) -> Self {
        ViewSource { places: Some(places), ..self }
    }

    /// Returns a view of the current state, which includes everything applied before this call.
    pub fn view(&self) -> ObjectView {
        ObjectView { places: self.places.clone(), ..ObjectView::new(self.storage.view()) }
    }
}

/// The objects of a partition at one point in time. Drop it promptly, because it pins old versions on disk.
pub struct ObjectView {
    view: Box<dyn DataView>,
    /// Read eagerly, so that every read reports a failure instead of treating it as revision 0.
    revision: Result<u64>,
    gate: Gate,
    pub(super) visibility: Visibility,
    places: Option<Places>,
}

impl ObjectView {
    /// Wraps a view of the data layer, such as that of a checkpoint.
    pub fn new(view: Box<dyn DataView>) -> Self {
        let counters = read_without_past(view.as_ref());
        let has_deletions = counters.as_ref().is_ok_and(Counters::has_deletions);
        let gate = counters.as_ref().map(|counters| counters.gate).unwrap_or_default();
        let revision = counters.map(|counters| counters.revision);
        let visibility = Visibility { has_deletions, ..Visibility::default() };
        ObjectView { view, revision, gate, visibility, places: None }
    }

    /// Wraps the rows of an earlier revision, which have no counters.
    pub(super) fn of_rows(view: Box<dyn DataView>, revision: u64) -> Self {
        let visibility = Visibility { has_deletions: true, ..Visibility::default() };
        ObjectView { view, revision: Ok(revision), gate: Gate::default(), visibility, places: None }
    }

    /// Returns this view with the keys hidden that have expired at `horizon` but are not yet deleted.
    #[must_use]
    pub fn hiding_expired(mut self, horizon: Option<Horizon>) -> Self {
        self.visibility.horizon = horizon;
        self
    }

    /// Returns this view without hiding the samples of a series by their own deadlines.
    pub fn sparing_samples(mut self) -> Self {
        self.visibility.spares_samples = true;
        self
    }

    /// Returns the recorded steps of the clock, oldest first.
    pub fn steps(&self) -> Result<Vec<expiry::ClockStep>> {
        expiry::read_steps(self.healthy()?)
    }

    /// Returns the number of objects, keys and bytes in this view. Expired keys count until they are deleted.
    /// Reads one row, except in a checkpoint of an earlier version, where all objects are scanned.
    ///
    /// # Errors
    /// See [`ObjectView::get`].
    pub fn usage(&self) -> Result<Usage> {
        let view = self.healthy()?;
        usage::read(view, self.revision())?.map_or_else(|| usage::count(view), Ok)
    }

    /// Returns the objects and bytes of [`ObjectView::usage`], or `None` if that fails.
    pub fn held(&self) -> Option<Held> {
        self.usage().ok().map(|Usage { objects, bytes, .. }| Held { objects, bytes })
    }

    /// Returns whether entries of deleted objects are waiting for
    /// [`Upkeep::RemoveEntries`](crate::state::Upkeep::RemoveEntries).
    pub fn has_deletions(&self) -> bool {
        self.visibility.has_deletions
    }

    /// Returns whether [`Upkeep::Limit`](crate::state::Upkeep::Limit) was applied.
    ///
    /// # Errors
    /// See [`ObjectView::get`].
    pub fn is_limited(&self) -> Result<bool> {
        Ok(read_counters(self.healthy()?)?.limits.is_some())
    }

    /// Returns whether [`Upkeep::Upgrade`](crate::state::Upkeep::Upgrade) was applied.
    ///
    /// # Errors
    /// Fails if the counters cannot be read.
    pub fn is_upgraded(&self) -> Result<bool> {
        Ok(read_counters(self.healthy()?)?.upgraded.is_some())
    }

    /// Returns a commit time after which all changes are retained, or `None` if none was ever dropped.
    pub fn dropped_until(&self) -> Result<Option<u64>> {
        let Counters { history, upgraded, commit_time, .. } = read_counters(self.healthy()?)?;
        Ok((history.start > 1).then_some(if upgraded.is_some() {
            history.dropped_until
        } else {
            commit_time
        }))
    }

    /// Returns `false` if a claim with this request id would certainly find nothing at the given log time.
    pub fn has_work(&self, rid: Option<&[u8]>, now_ms: u64) -> Result<bool> {
        let view = self.healthy()?;
        Ok(coordination::has_unclaimed(view, now_ms)?
            || rid.map_or(Ok(false), |rid| requests::has_claimed(view, rid))?)
    }

    /// Returns whether the outcome of this command is remembered under its request id. Always `false` unless the view
    /// comes from a table.
    pub fn remembers(&self, command: &Command) -> Result<bool> {
        let view = self.healthy()?;
        self.places.as_ref().map_or(Ok(false), |places| places.remembers(view, command))
    }

    /// Returns the last revision in this view. Returns 0 if nothing was ever changed, or if the data layer
    /// failed, which every other call then reports.
    pub fn revision(&self) -> u64 {
        self.revision.as_ref().copied().unwrap_or(0)
    }

    /// Returns the gate of the partition.
    pub fn gate(&self) -> Gate {
        self.gate
    }

    pub fn healthy(&self) -> Result<&dyn DataView> {
        self.revision.as_ref().map_err(Error::clone)?;
        Ok(self.view.as_ref())
    }

    /// Returns the value of a key.
    ///
    /// # Errors
    /// Fails if the data layer fails or holds a record that this build cannot read.
    pub fn get(&self, key: &ObjectKey) -> Result<Option<Record>> {
        self.read(key, |view, row| read_value_beside(view, row, key))
    }

    /// Like [`ObjectView::get`], but the payload is empty if it would take a further read.
    pub fn describe(&self, key: &ObjectKey) -> Result<Option<Record>> {
        self.read(key, |view, _| {
            layout::read_start(view, key)?.map(|start| layout::decode_stored(&start.bytes)).transpose()
        })
    }

    /// Returns what a key adds to the usage. Its record may lack the payload.
    pub fn key_bytes(&self, key: &ObjectKey, record: &Record) -> Result<u64> {
        let unread = if record.value.payload.is_empty() { read_summary(self.healthy()?, key)? } else { None };
        Ok(usage::key_bytes(key, unread.map_or_else(|| record.value.size() as u64, |summary| summary.bytes)))
    }

    fn read(
        &self,
        key: &ObjectKey,
        value: impl FnOnce(&dyn DataView, &HeadRow) -> Result<Option<Stored>>,
    ) -> Result<Option<Record>> {
        let view = self.healthy()?;
        let Some(row) = read_head_row(view, &key.object)? else { return Ok(None) };
        let Some(stored) = value(view, &row)? else { return Ok(None) };
        let is_hidden = match key.entry {
            None => self.visibility.has_expired(key, stored.summary()),
            Some(_) => {
                self.visibility.hides(
                    self.visibility.deletion(view, &key.object)?.as_ref(),
                    key,
                    stored.summary(),
                ) || self.visibility.object_has_expired(view, &key.object, &row)?
            }
        };
        Ok((!is_hidden).then(|| row.head.record(stored)))
    }

    /// Returns the metadata of an object, or `None` if it does not exist.
    ///
    /// # Errors
    /// See [`ObjectView::get`].
    pub fn head(&self, object: &ObjectId) -> Result<Option<Head>> {
        let view = self.healthy()?;
        let Some(row) = read_head_row(view, object)? else { return Ok(None) };
        let is_hidden = self.visibility.object_has_expired(view, object, &row)?
            || self.visibility.remaining(view, (object, &row.head), EXPIRED_ENTRIES, drop)?
                == Remaining::None;
        Ok((!is_hidden).then_some(row.head))
    }

    /// Returns the expired key that must be deleted so that a command sees `key` as this view does: `key`
    /// itself, or its object's own value.
    ///
    /// # Errors
    /// See [`ObjectView::get`].
    pub fn expired(&self, key: &ObjectKey) -> Result<Option<Due>> {
        let view = self.healthy()?;
        let Some(row) = read_head_row(view, &key.object)? else { return Ok(None) };
        if self.visibility.object_has_expired(view, &key.object, &row)? {
            let key = ObjectKey { object: key.object.clone(), entry: None };
            return Ok(Some(Due { key, expires_unix_ms: row.head.expires_unix_ms }));
        }
        if key.entry.is_none() || row.head.expiring_entries == 0 {
            return Ok(None);
        }
        let stored = read_summary(view, key)?.filter(|stored| self.visibility.has_expired(key, *stored));
        Ok(stored.map(|stored| Due { key: key.clone(), expires_unix_ms: stored.expires_unix_ms }))
    }

    /// Returns the entries of an object that consists only of expired entries, and an empty list for any
    /// other object.
    ///
    /// # Errors
    /// See [`ObjectView::get`]. Returns [`Error::Busy`] if there are too many entries for one command.
    pub fn expired_entries(&self, object: &ObjectId) -> Result<Vec<Due>> {
        let (view, mut due) = (self.healthy()?, Vec::new());
        let Some(head) = read_head(view, object)? else { return Ok(due) };
        match self.visibility.remaining(view, (object, &head), EXPIRED_ENTRIES, |entry| due.push(entry))? {
            Remaining::Some => Ok(Vec::new()),
            Remaining::None => Ok(due),
            Remaining::Unknown => Err(Error::Busy("the expired entries of the object are being deleted")),
        }
    }

    /// Returns at most `limit` keys with a deadline from `from_unix_ms` to `now_unix_ms`, earliest first.
    ///
    /// # Errors
    /// See [`ObjectView::get`].
    pub fn due(&self, from_unix_ms: u64, now_unix_ms: u64, limit: usize) -> Result<Vec<Due>> {
        expiry::due(self.healthy()?, from_unix_ms, now_unix_ms, limit)
    }

    /// Returns the next page of [`ObjectView::due`], after the last key of the previous page.
    ///
    /// # Errors
    /// See [`ObjectView::get`].
    pub fn due_after(&self, after: &Due, now_unix_ms: u64, limit: usize) -> Result<Vec<Due>> {
        expiry::due_after(self.healthy()?, after, now_unix_ms, limit)
    }

    /// Returns the most recently applied settings of the collection.
    ///
    /// # Errors
    /// See [`ObjectView::get`].
    pub fn settings(&self) -> Result<Settings> {
        Ok(read_settings(self.healthy()?)?.applied())
    }

    /// Returns whether [`Upkeep::CombineRows`](crate::state::Upkeep::CombineRows) was applied.
    ///
    /// # Errors
    /// See [`ObjectView::get`].
    pub fn combines_rows(&self) -> Result<bool> {
        Ok(read_counters(self.healthy()?)?.format == RowFormat::Combined)
    }

    /// Returns whether an index is ready, or `None` if no index has this name.
    ///
    /// # Errors
    /// See [`ObjectView::get`].
    pub fn index_ready(&self, name: &str) -> Result<Option<bool>> {
        let settings = read_settings(self.healthy()?)?;
        let known = settings.indexes.iter().find(|index| index.is_named(name));
        Ok(known.map(|index| index.progress == Progress::Ready))
    }

    /// Returns whether no index is being built or dropped.
    ///
    /// # Errors
    /// See [`ObjectView::get`].
    pub fn indexes_settled(&self) -> Result<bool> {
        Ok(read_settings(self.healthy()?)?.is_settled())
    }

    /// Iterates lazily over the selected keys of the objects that an index finds after `after`, ordered by
    /// value, object and key. Stops after an error.
    ///
    /// # Errors
    /// See [`ObjectView::get`]. Returns [`Error::Busy`] if the index is not ready, and [`Error::Invalid`] if
    /// it does not exist.
    pub fn find<'a>(
        &'a self,
        query: &'a IndexQuery,
        selection: &'a Selection,
        after: Option<(IndexValue, ObjectKey)>,
    ) -> Result<impl Iterator<Item = Result<(IndexValue, ObjectKey, Record)>> + Send + 'a> {
        let view = self.healthy()?;
        let settings = read_settings(view)?;
        let index = settings.indexes.iter().find(|index| index.is_named(&query.name));
        let index = index.ok_or_else(|| Error::Invalid(format!("there is no index {:?}", query.name)))?;
        if index.progress != Progress::Ready {
            return Err(Error::Busy("the index is being built"));
        }
        let query = settings.numbers.query(query).ok_or(Error::Busy("the index is being converted"))?;
        let found =
            after.as_ref().map(|(value, key)| Found { value: value.clone(), object: key.object.clone() });
        // Resume with the object in which the previous page ended, in case it has more keys.
        let first = found.clone().map(Ok);
        let (source, visibility) = (index.spec.source.clone(), &self.visibility);
        let hits = first.into_iter().chain(index::find(view, index.id, query, found));
        // An expired entry stays in the index until it is deleted, but must not match its object.
        let hits = hits.filter_map(move |hit| match hit {
            Ok(hit) if visibility.horizon.is_some() && matches!(source, IndexSource::Entry(_)) => {
                let expired = self.expired(&source.key(&hit.object));
                expired.map(|expired| expired.is_none().then_some(hit)).transpose()
            }
            other => Some(other),
        });
        let rows = hits.flat_map(move |hit| {
            let (hit, failed) = match hit {
                Ok(hit) => (Some(hit), None),
                Err(error) => (None, Some(Err(error))),
            };
            let after = after.clone().map(|(_, key)| key);
            let rows = hit.into_iter().flat_map(move |Found { value, object }| {
                let after = after.clone().filter(|after| after.object == object);
                let rows = Listing::of_object(view, visibility, selection, &object, after.as_ref());
                rows.map(move |row| row.map(|(key, record)| (value.clone(), key, record)))
            });
            failed.into_iter().chain(rows)
        });
        Ok(rows)
    }

    /// Returns the bounds of the retained history.
    ///
    /// # Errors
    /// See [`ObjectView::get`].
    pub fn history(&self) -> Result<HistoryBounds> {
        let view = self.healthy()?;
        history::bounds(view, &read_counters(view)?, read_settings(view)?.history.as_ref())
    }

    /// Iterates lazily over the retained changes from revision `from` to `to`, in ascending or descending
    /// order. Changes older than [`HistoryBounds::oldest`] may or may not be present.
    pub fn changes(
        &self,
        from: u64,
        to: u64,
        direction: Direction,
    ) -> impl Iterator<Item = Result<Change>> + Send + '_ {
        self.changes_reading(from, to, direction, |_| true)
    }

    /// Like [`ObjectView::changes`], but a large payload is empty unless `reads` selects its key.
    pub fn changes_reading<'a>(
        &'a self,
        from: u64,
        to: u64,
        direction: Direction,
        reads: impl Fn(&ObjectKey) -> bool + Send + 'a,
    ) -> impl Iterator<Item = Result<Change>> + Send + 'a {
        let view = self.view.as_ref();
        let rows = change_row::read(view, from, to, direction);
        rows.map(move |row| {
            row.and_then(|row| if reads(&row.change.key) { row.into_change(view) } else { Ok(row.change) })
        })
    }

    /// Returns the size of the history, as its retention counts it.
    pub fn history_bytes(&self) -> Result<u64> {
        history::bytes(self.healthy()?, &read_counters(self.healthy()?)?)
    }

    /// Iterates lazily over the selected keys after `after`, in key order: objects by id, each with its own
    /// value first and then its entries by name. An object that has entries but no value is listed with
    /// [`Value::NONE_ENCODING`](odgm_shard_protocol::object::Value::NONE_ENCODING) if a wildcard selects it but none of its
    /// entries. Stops after an error.
    pub fn list<'a>(
        &'a self,
        selection: &'a Selection,
        after: Option<&ObjectKey>,
    ) -> impl Iterator<Item = Result<(ObjectKey, Record)>> + Send + 'a {
        let listing = self.healthy().map(|view| Listing::new(view, &self.visibility, selection, after));
        let (listing, failed) = match listing {
            Ok(listing) => (Some(listing), None),
            Err(error) => (None, Some(Err(error))),
        };
        failed.into_iter().chain(listing.into_iter().flatten())
    }

    /// Like [`ObjectView::list`], but may omit keys that an index proves not to match `filter`. The caller
    /// evaluates the filter on the rest. `limit` is the number of matches that the caller wants.
    ///
    /// # Errors
    /// See [`ObjectView::get`].
    pub fn candidates<'a>(
        &'a self,
        selection: &'a Selection,
        filter: &Filter,
        after: Option<&ObjectKey>,
        limit: Option<u64>,
    ) -> Result<Records<'a>> {
        let view = self.healthy()?;
        let Some(keys) = plan::candidates(view, selection, filter, after, limit)? else {
            return Ok(Box::new(Listing::new(view, &self.visibility, selection, after)));
        };
        let read = |key: ObjectKey| Ok(self.get(&key)?.map(|record| (key, record)));
        Ok(Box::new(keys.filter_map(move |key| key.and_then(read).transpose())))
    }

    /// Returns the number of selected keys if the counters provide it: all objects or all keys are selected,
    /// and none is hidden.
    ///
    /// # Errors
    /// See [`ObjectView::get`].
    pub fn counted(&self, selection: &Selection) -> Result<Option<u64>> {
        let count: fn(Usage) -> u64 = match selection {
            _ if self.has_deletions() => return Ok(None),
            selection if selection.is_all_objects() => |usage| usage.objects,
            selection if selection.is_all_keys() => |usage| usage.keys,
            _ => return Ok(None),
        };
        if let Some(horizon) = &self.visibility.horizon
            && !self.due(0, horizon.unix_ms(), 1)?.is_empty()
        {
            return Ok(None);
        }
        Ok(usage::read(self.healthy()?, self.revision())?.map(count))
    }

    /// Returns the number of selected keys after `after`, by a scan.
    ///
    /// # Errors
    /// See [`ObjectView::get`].
    pub fn count(&self, selection: &Selection, after: Option<&ObjectKey>) -> Result<u64> {
        let names = selection.clone().without_payloads();
        self.list(&names, after).try_fold(0, |count, row| row.map(|_| count + 1))
    }
}

impl fmt::Debug for ObjectView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ObjectView").field("revision", &self.revision).finish_non_exhaustive()
    }
}
