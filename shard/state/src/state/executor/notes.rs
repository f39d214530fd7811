//! Adds to the [trail](crate::state::trail), if the partition keeps replaced values.

use odgm_shard_protocol::object::ObjectKey;

use super::Executor;
use crate::Result;
use crate::state::layout::{self, Summary};
use crate::state::trail::{COPIED_BYTES, Note, Noted, parked_key};

impl Executor<'_, '_> {
    /// Call this before the change of a key gets its revision, and before its rows change.
    pub(super) fn note_replaced(&mut self, key: &ObjectKey, value: Option<Summary>) -> Result<()> {
        if !self.takes_notes() {
            return Ok(());
        }
        let value = value.map_or(Noted::Absent, |summary| {
            self.overlay.changed_value(key).cloned().map_or(Noted::InView(summary), Noted::Value)
        });
        self.note(key, value)
    }

    /// Keeps the own value of an object that is deleted in steps, because its event follows those of the entries.
    pub(super) fn park(&mut self, own: &ObjectKey) -> Result<()> {
        let Some(past) = self.counters.history.past.filter(|_| self.takes_notes()) else { return Ok(()) };
        if !past.rule.copies || self.overlay.trail.parked_bytes >= COPIED_BYTES {
            let deleted = self.counters.log_time.max(self.counters.commit_time.saturating_add(1));
            self.counters.history.forget_past_until(deleted);
        } else if let Some(row) = self.overlay.value(own)?.map(layout::encode_stored) {
            self.overlay.trail.parked_bytes += row.len() as u64;
            self.overlay.set_index_row(parked_key(&own.object), Some(row));
        }
        Ok(())
    }

    /// Like [`Executor::note_replaced`], for the event of such a value.
    pub(super) fn note_parked(&mut self, own: &ObjectKey) -> Result<()> {
        if self.counters.history.past.is_none() {
            return Ok(());
        }
        let Some(row) = self.overlay.index_row(&parked_key(&own.object))? else {
            return self.note(own, Noted::Lost);
        };
        self.overlay.set_index_row(parked_key(&own.object), None);
        self.note(own, Noted::Value(layout::decode_stored(&row)?))
    }

    fn takes_notes(&self) -> bool {
        self.counters.history.past.is_some() && self.settings.history.is_some()
    }

    fn note(&mut self, key: &ObjectKey, value: Noted) -> Result<()> {
        let head = self.overlay.head(&key.object)?;
        let deleted_until = self.overlay.deletion(&key.object)?.map(|deletion| deletion.time);
        let revision = self.counters.revision + 1;
        self.overlay.trail.notes.push(Note { revision, head, deleted_until, value });
        Ok(())
    }
}
