//! Plans an undo: compares each changed key at the start of a period, at its end and now.
//!
//! The plan writes nothing, and omits a key that has its earlier value again, so a second run completes an
//! interrupted one. The entries of an object precede its own value, which makes a job claimable and a file readable.

use std::collections::BTreeSet;

use bytes::Bytes;
use odgm_shard_protocol::model::file::{Manifest, Sha256, chunk_hash};
use odgm_shard_protocol::model::series::Mark;
use odgm_shard_protocol::object::{ObjectId, ObjectKey};
use odgm_shard_protocol::protocol::past::{Action, Base64, UndoStep};

use super::expiry::Horizon;
use super::layout::{self, Head, Row};
use super::past::Past;
use super::past_rows::{END, Earlier, object_of, own_key, successor};
use super::view::ObjectView;
use crate::state::{ClaimEntry, Record, Selection, claim_key};
use crate::{Error, Result};

/// Deadlines that are closer count as equal, because a put can only approximate one.
const SAME_DEADLINE_MS: u64 = 5_000;

/// The inputs of a plan.
pub struct Undo<'a> {
    /// The state at the start of the period.
    pub start: &'a Past,
    /// The state at its end.
    pub end: &'a Past,
    /// The view from which both are derived.
    pub present: &'a ObjectView,
    /// The keys.
    pub selection: &'a Selection,
    /// The current time.
    pub now: Horizon,
    /// Tells whether the retention has passed, if a key is a sample of a series.
    pub sample_has_expired: &'a dyn Fn(&ObjectKey) -> Option<bool>,
}

impl std::fmt::Debug for Undo<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Undo").field("start", self.start).field("end", self.end).finish_non_exhaustive()
    }
}

/// One key in the three states.
struct Versions {
    start: Option<Record>,
    end: Option<Record>,
    present: Option<Record>,
    is_put_later: bool,
}

/// What the steps for all keys of an object depend on.
struct Object {
    own: Versions,
    revision: u64,
    /// The reason to leave all its keys.
    veto: Option<Action>,
    own_action: Option<Action>,
    /// The chunks of the file that the object is after the undo.
    chunks: BTreeSet<Sha256>,
}

impl Undo<'_> {
    /// Passes the changed keys after `after` to `take`, each with its step if it has one, until that returns `false`.
    /// Returns the key at which it did.
    ///
    /// # Errors
    /// See [`ObjectView::get`]. [`Error::Busy`] while a selected object is being deleted in steps.
    pub fn plan(
        &self,
        after: Option<&ObjectKey>,
        mut take: impl FnMut(Option<UndoStep>) -> bool,
    ) -> Result<Option<ObjectKey>> {
        let (mut from, to) = self.range();
        if let Some(after) = after {
            let resume = if after.entry.is_some() { layout::head_key } else { layout::object_end };
            from = from.max(resume(&after.object));
        }
        while let Some((row, _)) = self.start.rows.first_changed(from, &to)? {
            let id = object_of(&row)?;
            from = layout::object_end(&id);
            if !self.selection.contains_own(&id) && self.selection.entry_head(&id).is_none() {
                continue;
            }
            let (own, object) = (own_key(&id), self.object(&id, &to)?);
            let mut last = layout::value_key(after.filter(|after| after.object == id).unwrap_or(&own));
            while let Some((row, _)) = self.start.rows.first_changed(successor(&last), &from)? {
                if let Row::Key(key) = layout::parse_row(&row)?
                    && !take(self.entry_step(&object, &key, &to)?)
                {
                    return Ok(Some(key));
                }
                last = row;
            }
            if !take(object.own_action.map(|action| self.step(&own, &object.own, object.revision, action))) {
                return Ok(Some(own));
            }
        }
        Ok(None)
    }

    /// Returns the bounds of the selected rows.
    fn range(&self) -> (Bytes, Bytes) {
        let Some(prefix) = self.selection.object_head().map(str::as_bytes) else { return (END, END) };
        (Bytes::copy_from_slice(prefix), layout::prefix_end(prefix).unwrap_or(END))
    }

    fn object(&self, id: &ObjectId, to: &Bytes) -> Result<Object> {
        // The remaining entries have no changes yet.
        if self.present.visibility.deletion(self.present.healthy()?, id)?.is_some() {
            return Err(Error::Busy("the entries of a large object are still being deleted"));
        }
        // One scan of the history then serves the following objects too.
        self.end.rows.changed(&layout::head_key(id), to)?;
        let key = own_key(id);
        let own = self.versions(&key, to)?;
        let (earlier, head) = (self.start.view().head(id)?, self.present.head(id)?);
        let is_claimed =
            head.is_some_and(|head| head.expiring_entries > 0) && self.present.get(&claim_key(id))?.is_some();
        let veto = if is_claimed || earlier.iter().chain(&head).any(|head| head.is_lock) {
            Some(Action::Held)
        } else if own.present.is_none() && self.has_expired(&key, own.start.as_ref()) {
            Some(Action::Expired)
        } else {
            self.was_deleted_later(&key, &own, head)?.then_some(Action::Changed)
        };
        let own_action = match self.action(&key, &own, veto) {
            Some(Action::Delete) if earlier.is_some() || self.keeps_entries(id)? => Some(Action::HasEntries),
            action => action,
        };
        let value = if own_action.is_some_and(Action::writes) { &own.start } else { &own.present };
        let chunks = value
            .as_ref()
            .and_then(|it| Manifest::of(&key, &it.value))
            .map(|it| it.hashes())
            .unwrap_or_default();
        Ok(Object { chunks, own, revision: head.map_or(0, |head| head.revision), veto, own_action })
    }

    fn was_deleted_later(&self, key: &ObjectKey, own: &Versions, head: Option<Head>) -> Result<bool> {
        let (start, end) = (self.start.view(), self.end.view());
        let is_same =
            end.head(&key.object)?.map(|it| it.created_revision) == head.map(|it| it.created_revision);
        if is_same || self.has_expired(key, own.end.as_ref()) {
            return Ok(own.present.is_none() && own.is_put_later);
        }
        // An object without a value also disappears when an undo or an expiry removes its last entry.
        for row in end.list(&Selection::new([vec![key.object.as_str(), "**"]]), None) {
            let (key, record) = row?;
            if key.entry.is_none() || (!self.has_expired(&key, Some(&record)) && start.get(&key)?.is_some()) {
                return Ok(true);
            }
        }
        Ok(own.present.is_none() && own.is_put_later)
    }

    /// Returns whether an object has entries that are not selected, or newer than the period.
    fn keeps_entries(&self, id: &ObjectId) -> Result<bool> {
        for row in
            layout::summaries(self.present.healthy()?, layout::entries_from(id, ""), layout::object_end(id))
        {
            let (key, value) = row?;
            let is_newer = value.time >= self.end.time && !self.present.visibility.has_expired(&key, value);
            if is_newer || !self.selection.contains(&key) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn entry_step(&self, object: &Object, key: &ObjectKey, to: &Bytes) -> Result<Option<UndoStep>> {
        if !self.selection.contains(key) {
            return Ok(None);
        }
        let mut versions = self.versions(key, to)?;
        // A deadline from within the period has deleted the entries too, if only afterwards.
        if object.own_action == Some(Action::Restore) && object.own.end.is_some() {
            versions.end = None;
        }
        let [start, present] = [&versions.start, &versions.present].map(|it| it.as_ref().map(|it| &it.value));
        let mut values = versions.start.iter().chain(&versions.present);
        let action = if let Some(chunk) = chunk_hash(key) {
            // A chunk follows its manifest, whenever it was removed. The upkeep removes those that are not needed.
            let is_needed = object.chunks.contains(&chunk) && start.is_some() && start != present;
            is_needed.then_some(if present.is_some() { Action::Revert } else { Action::Restore })
        } else if ClaimEntry::of(key) == Some(ClaimEntry::Held)
            && values.any(|record| record.expires_unix_ms > 0)
        {
            None
        } else {
            self.action(key, &versions, object.veto)
        };
        Ok(action.map(|action| self.step(key, &versions, object.revision, action)))
    }

    fn versions(&self, key: &ObjectKey, to: &Bytes) -> Result<Versions> {
        let later = self.end.rows.changed(&layout::value_key(key), to)?;
        let is_sample = (self.sample_has_expired)(key).is_some();
        let get = |past: &Past| if is_sample { past.view().sparing_samples() } else { past.view() }.get(key);
        Ok(Versions {
            start: get(self.start)?,
            end: get(self.end)?,
            present: self.present.get(key)?,
            is_put_later: matches!(later, Some(Earlier::Value { was_put: true, .. })),
        })
    }

    fn action(&self, key: &ObjectKey, versions: &Versions, veto: Option<Action>) -> Option<Action> {
        let Versions { start, end, present, .. } = versions;
        let is_as_at_start = |other: &Option<Record>| match (start, other) {
            (Some(start), Some(other)) => {
                let [one, another] = [start, other].map(|it| self.deadline(key, it).unwrap_or(u64::MAX));
                start.value == other.value && one.abs_diff(another) < SAME_DEADLINE_MS
            }
            _ => start.is_none() && other.is_none(),
        };
        if !self.selection.contains(key) || is_as_at_start(end) || is_as_at_start(present) {
            return None;
        }
        Some(veto.unwrap_or_else(|| match (start, present) {
            _ if self.has_expired(key, start.as_ref()) => Action::Expired,
            _ if self.has_changed_later(key, versions) => Action::Changed,
            (None, _) => Action::Delete,
            (Some(_), None) => Action::Restore,
            (Some(_), Some(_)) => Action::Revert,
        }))
    }

    /// An expiry is no later work, but a consequence of the write that set the deadline.
    fn has_changed_later(&self, key: &ObjectKey, versions: &Versions) -> bool {
        let is_gone = versions.end.is_some() && versions.present.is_none();
        versions.is_put_later || (is_gone && !self.has_expired(key, versions.end.as_ref()))
    }

    fn has_expired(&self, key: &ObjectKey, record: Option<&Record>) -> bool {
        record.is_some_and(|record| {
            (self.sample_has_expired)(key) == Some(true)
                || self.deadline(key, record).is_some_and(|deadline| deadline <= self.now.unix_ms)
        })
    }

    /// Returns the deadline on the current clock.
    fn deadline(&self, key: &ObjectKey, record: &Record) -> Option<u64> {
        let stored = record.expires_unix_ms;
        let has_deadline =
            stored > 0 && Mark::decode(key, stored).is_none() && (self.sample_has_expired)(key).is_none();
        has_deadline.then(|| self.now.deadline(record.time, stored))
    }

    fn step(&self, key: &ObjectKey, versions: &Versions, revision: u64, action: Action) -> UndoStep {
        let put = versions.start.as_ref().filter(|_| action.writes());
        let value = put.map(|record| record.value.clone()).unwrap_or_default();
        let deadline = put.and_then(|record| self.deadline(key, record));
        UndoStep {
            object: key.object.clone(),
            entry: key.entry.clone(),
            action,
            revision,
            committed: versions.present.as_ref().map_or(0, |record| record.time),
            payload: Base64(value.payload),
            encoding: value.encoding,
            attachment: value.attachment.map(Base64),
            ttl_ms: deadline.map(|deadline| deadline.saturating_sub(self.now.unix_ms)),
        }
    }
}
