//! Corrects the rows of `Index` that follow from the values. Rows that are right stay as they are, so that a salvage
//! writes in proportion to the damage.

use bytes::Bytes;
use odgm_shard_protocol::object::ObjectKey;
use odgm_storage::data::{self, DataView, WriteBatch};
use odgm_storage::salvage::BulkWriter;

use crate::Result;
use crate::state::coordination::{parse_object, parse_unclaimed_key};
use crate::state::expiry;
use crate::state::index::{Progress, StoredSettings};
use crate::state::layout::{self, Row, Stored};

#[derive(Clone, Copy)]
pub(super) struct Derived<'a> {
    pub(super) view: &'a dyn DataView,
    pub(super) settings: &'a StoredSettings,
    pub(super) has_queue: bool,
}

impl Derived<'_> {
    /// Adds the missing rows of a value. An index that is being built adds its own.
    pub(super) fn complete(self, key: &ObjectKey, value: &Stored, writer: &mut BulkWriter<'_>) -> Result<()> {
        for (keyspace, key, row) in self.rows(key, value, |progress| *progress == Progress::Ready)?.operations
        {
            if self.view.get(keyspace, &key)? != row {
                writer.add(|batch| batch.operations.push((keyspace, key, row)))?;
            }
        }
        Ok(())
    }

    /// Returns whether a row of `Index` follows from a value.
    pub(super) fn has(self, row: &Bytes) -> Result<bool> {
        if let Some(key) = self.subject(row) {
            let Some(value) = layout::read_value(self.view, &key)? else { return Ok(false) };
            return Ok(self.rows(&key, &value, |_| true)?.operations.iter().any(|(_, key, _)| key == row));
        }
        let (true, Ok((created, object))) = (self.has_queue, parse_unclaimed_key(row)) else {
            return Ok(false);
        };
        // The next claim examines the objects with entries again.
        let head = layout::read_head(self.view, &object)?;
        Ok(head.is_some_and(|head| head.created_revision == created && head.entries == 0 && !head.is_lock))
    }

    fn subject(self, row: &Bytes) -> Option<ObjectKey> {
        if let Some(Ok(Row::Key(key))) = data::expiry::subject(row).map(layout::parse_row) {
            return Some(key);
        }
        let (id, object) = data::index::subject(row)?;
        let index = self.settings.indexes.iter().find(|index| index.id == id)?;
        Some(index.spec.source.key(&parse_object(&object).ok()?))
    }

    fn rows(self, key: &ObjectKey, value: &Stored, is_wanted: fn(&Progress) -> bool) -> Result<WriteBatch> {
        let mut rows = WriteBatch::default();
        expiry::change(&mut rows, key, 0, value.expires_unix_ms)?;
        for index in &self.settings.indexes {
            if is_wanted(&index.progress) && index.spec.source.concerns(key) {
                index.update(&mut rows, &self.settings.numbers, key, None, Some(value))?;
            }
        }
        Ok(rows)
    }
}
