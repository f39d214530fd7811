//! Deletes an object in bounded steps; see [`Deletion`].
//!
//! The delete itself performs the first step. If that removes all entries, as it does for most objects, the
//! changes are the same as for a single-step delete.

use odgm_shard_protocol::object::{ObjectId, ObjectKey};

use super::Executor;
use crate::Result;
use crate::state::deletion::{Deletion, RemovalBudget};
use crate::state::layout::{Head, Summary};
use crate::state::{ChangeKind, Done, expiry, usage};

impl Executor<'_, '_> {
    /// Deletes an object that has entries, and removes as many of them as the budget allows, but at least
    /// one. Returns the result of the last change.
    pub(super) fn delete_in_steps(
        &mut self,
        object: &ObjectId,
        head: Head,
        budget: &mut RemovalBudget,
    ) -> Result<Option<Done>> {
        for index in &self.settings.indexes {
            let key = index.spec.source.key(object);
            let before = self.overlay.value(&key)?.cloned();
            index.update(self.overlay.derived(), &self.settings.numbers, &key, before.as_ref(), None)?;
        }
        if head.has_value {
            let own = ObjectKey { object: object.clone(), entry: None };
            let summary = self.overlay.summary(&own)?;
            self.park(&own)?;
            self.discard(&own, summary)?;
        }
        self.overlay.set_head(object, None, self.counters.format)?;
        let usage = &mut self.counters.usage;
        usage.objects = usage.objects.saturating_sub(1);
        usage.keys = usage.keys.saturating_sub(head.entries + u64::from(head.has_value));
        // This replaces the deletion of an earlier object with the same id, and also covers its entries.
        let deletion = Deletion {
            time: self.counters.commit_time,
            after: None,
            created_revision: head.created_revision,
            version: head.version,
            owes_value_event: head.has_value,
            is_in_head: false,
        };
        let first = self.overlay.trail.notes.len();
        let last = self.remove_next(object, deletion, budget)?;
        // The removal of the head belongs to the first change.
        if let Some(note) = self.overlay.trail.notes.get_mut(first) {
            note.head = Some(head);
        }
        Ok(last)
    }

    /// Advances the first unfinished deletions by one step.
    pub(super) fn continue_deletions(&mut self) -> Result<()> {
        let (mut budget, mut last) = (RemovalBudget::STEP, None);
        while !budget.is_spent()
            && let Some((object, deletion)) = self.overlay.deletion_after(last.as_ref())?
        {
            // The object itself also counts, because other commands may have removed its last entries.
            budget.spend(0);
            self.remove_next(&object, deletion, &mut budget)?;
            last = Some(object);
        }
        Ok(())
    }

    /// Emits the delete events that must precede a new value of `key`: one for the deleted entry of the same
    /// name, and one for the deleted object's own value.
    pub(super) fn settle_deletion(&mut self, key: &ObjectKey) -> Result<()> {
        self.remove_if_deleted(key)?;
        if let Some(mut deletion) = self.overlay.deletion(&key.object)?
            && self.announce_value(&key.object, &mut deletion)?.is_some()
        {
            self.store_deletion(&key.object, Some(deletion))?;
        }
        Ok(())
    }

    /// Removes an entry early if it belongs to a deleted object.
    pub(super) fn remove_if_deleted(&mut self, key: &ObjectKey) -> Result<()> {
        if key.entry.is_some()
            && let Some(mut deletion) = self.overlay.deletion(&key.object)?
            && let Some(summary) = self.overlay.row_summary(key)?
            && deletion.has_detached(summary.time)
        {
            self.note_replaced(key, Some(summary))?;
            self.discard(key, Some(summary))?;
            self.announce(key.clone(), &mut deletion);
            self.store_deletion(&key.object, Some(deletion))?;
        }
        Ok(())
    }

    fn remove_next(
        &mut self,
        object: &ObjectId,
        mut deletion: Deletion,
        budget: &mut RemovalBudget,
    ) -> Result<Option<Done>> {
        let (rows, is_last) = self.overlay.entry_rows(object, deletion.after.as_ref(), budget)?;
        let mut last = None;
        for (key, summary) in rows {
            deletion.after.clone_from(&key.entry);
            if deletion.covers(summary.time) {
                self.note_replaced(&key, Some(summary))?;
                self.discard(&key, Some(summary))?;
                last = Some(self.announce(key, &mut deletion));
            }
        }
        if is_last {
            last = self.announce_value(object, &mut deletion)?.or(last);
        }
        self.store_deletion(object, (!is_last).then_some(deletion))?;
        Ok(last)
    }

    /// Removes the row of a key and its deadline, without an event.
    fn discard(&mut self, key: &ObjectKey, summary: Option<Summary>) -> Result<()> {
        let Some(summary) = summary else { return Ok(()) };
        self.end_hold(key)?;
        expiry::change(self.overlay.derived(), key, summary.expires_unix_ms, 0)?;
        self.overlay.set_value(key, None);
        let usage = &mut self.counters.usage;
        usage.bytes = usage.bytes.saturating_sub(usage::key_bytes(key, summary.bytes));
        Ok(())
    }

    fn announce_value(&mut self, object: &ObjectId, deletion: &mut Deletion) -> Result<Option<Done>> {
        if !std::mem::take(&mut deletion.owes_value_event) {
            return Ok(None);
        }
        let own = ObjectKey { object: object.clone(), entry: None };
        self.note_parked(&own)?;
        Ok(Some(self.announce(own, deletion)))
    }

    /// Emits the delete event for a key of the deleted object.
    fn announce(&mut self, key: ObjectKey, deletion: &mut Deletion) -> Done {
        let (revision, time) = self.next();
        deletion.version += 1;
        let Deletion { created_revision, version, .. } = *deletion;
        let done = Done { revision, created_revision, version, time, ..Done::default() };
        self.change(key, ChangeKind::Delete, done)
    }

    pub fn store_deletion(&mut self, object: &ObjectId, deletion: Option<Deletion>) -> Result<()> {
        let (existed, exists) = (self.overlay.deletion(object)?.is_some(), deletion.is_some());
        if let Some(limits) = &mut self.counters.limits {
            limits.deletions = (limits.deletions + u64::from(exists)).saturating_sub(u64::from(existed));
        }
        if existed || exists {
            self.overlay.set_deletion(object, deletion);
        }
        Ok(())
    }
}
