//! Keeps the [rows](hold) that tell how long locks and claims have been held.

use odgm_shard_protocol::object::{ObjectKey, Value};

use super::Executor;
use crate::Result;
use crate::state::coordination::Queue;
use crate::state::hold::{self, Age, Hold};
use crate::state::layout::{self, Head, Stored};
use crate::state::{ClaimEntry, Mode};

impl Executor<'_, '_> {
    /// Records that the last change has granted a key.
    pub(super) fn begin_hold(&mut self, key: &ObjectKey) {
        self.store_hold(key, Age { ms: 0, is_exact: true });
    }

    /// Call this when a write has its commit time, and before its value is set. A claim with another value may belong
    /// to another worker, so its row is left to become invalid.
    pub(super) fn renew_hold(&mut self, key: &ObjectKey, head: Option<Head>, value: &Value) -> Result<()> {
        if !self.is_hold(key, head) || self.counters.gate.mode != Mode::Open {
            return Ok(());
        }
        let last = self.overlay.value(key)?.filter(|last| key.entry.is_none() || last.value == *value);
        if let Some(last) = last.map(Stored::summary) {
            let row = self.overlay.index_row(&hold::row_key(key))?;
            self.store_hold(key, hold::age(row.as_deref(), last, &self.horizon()?));
        }
        Ok(())
    }

    /// Call this before the removal of a key changes the head.
    pub(super) fn end_hold(&mut self, key: &ObjectKey) -> Result<()> {
        let head = self.overlay.head(&key.object)?;
        if self.is_hold(key, head) {
            self.overlay.set_index_row(hold::row_key(key), None);
        }
        Ok(())
    }

    fn is_hold(&self, key: &ObjectKey, head: Option<Head>) -> bool {
        match key.entry {
            None => head.is_some_and(|head| head.is_lock),
            Some(_) => {
                self.counters.coordination.queue != Queue::Unused
                    && ClaimEntry::of(key) == Some(ClaimEntry::Held)
            }
        }
    }

    fn store_hold(&mut self, key: &ObjectKey, age: Age) {
        let row = layout::encode_record(&Hold { written: self.counters.commit_time, age });
        self.overlay.set_index_row(hold::row_key(key), Some(row));
    }
}
