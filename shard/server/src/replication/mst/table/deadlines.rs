//! Adjusts TTLs when a replica's wall clock steps.
//!
//! Deadlines are wall-clock times, because the replicas share no other time. When a replica's clock steps,
//! the keys that it wrote earlier would expire too early or too late by the size of the step. It therefore
//! rewrites these keys, like a touch, with deadlines by the new clock; the other replicas merge them like any
//! write.

use std::collections::BTreeSet;

use odgm_storage::data::{Durability, Keyspace, WriteBatch};

use super::{Move, MstTable, Written};
use crate::runtime::unix_ms;
use crate::state::layout;
use crate::state::view::ObjectView;
use crate::{Error, Result};

/// `Meta` key: how far the stamps were ahead of the wall clock after its last step, NTP64.
const AHEAD: &[u8] = b"mst-ahead";
/// Number of keys processed per page.
const KEYS: usize = 500;
/// How far the stamps may be ahead at startup, NTP64, before a wall-clock step is assumed.
const NORMAL: u64 = 2 << 32;

impl MstTable {
    /// Records that this replica's wall clock stepped by `by_ms`; `now` is the time after the step.
    ///
    /// # Errors
    /// Fails if the data layer fails.
    pub fn clock_stepped(&mut self, by_ms: i64, now: u64) -> Result<()> {
        self.check()?;
        let ahead = layout::encode_record(&self.clock().saturating_sub(now));
        let mut batch = WriteBatch::default();
        batch.put(Keyspace::Meta, AHEAD, ahead);
        self.storage.write(batch, Durability::Later)?;
        self.moves.push(Move { by_ms, upto: self.clock(), from: 0, limit: KEYS });
        Ok(())
    }

    /// Checks at startup whether the wall clock, which reads `now`, was set back while the replica was down.
    ///
    /// # Errors
    /// Fails if the data layer fails.
    pub fn clock_begins(&mut self, now: u64) -> Result<()> {
        let known: Option<u64> = match self.storage.view().get(Keyspace::Meta, AHEAD)? {
            Some(row) => Some(layout::decode_record("clock", &row)?),
            None => None,
        };
        let stepped = self.clock().saturating_sub(now).saturating_sub(known.unwrap_or(0));
        if stepped > NORMAL {
            let by_ms = i64::try_from(unix_ms(stepped)).unwrap_or(i64::MAX);
            self.clock_stepped(-by_ms, now)?;
        }
        Ok(())
    }

    /// Returns the stamp up to which local writes may have deadlines that are too early.
    pub(super) fn unmoved(&self) -> u64 {
        self.moves.iter().filter(|step| step.by_ms > 0).map(|step| step.upto).max().unwrap_or(0)
    }

    /// Adjusts the next page of deadlines; returns `None` if none remain.
    ///
    /// # Errors
    /// Fails if the data layer fails; the replica must then stop.
    pub fn move_deadlines(&mut self, now: u64, durability: Durability) -> Result<Option<Written>> {
        self.check()?;
        let Some(step) = self.moves.first().copied() else { return Ok(None) };
        let storage = self.storage.clone();
        let due = ObjectView::new(storage.view()).due(step.from, u64::MAX, step.limit)?;
        let view = storage.view();
        let mut edit = self.edit(view.as_ref(), now)?;
        edit.counters.log_time = now.max(self.clock() + 1);
        let mut slots = BTreeSet::new();
        for due in &due {
            slots.extend(edit.move_deadline(self.me, due, step.upto, step.by_ms)?);
        }
        let changes = self.commit(edit, durability)?;
        match due.last().filter(|_| due.len() == step.limit) {
            None => drop(self.moves.remove(0)),
            Some(last) => {
                let first = self
                    .moves
                    .first_mut()
                    .ok_or_else(|| Error::Internal("no pending deadline adjustment".to_owned()))?;
                // More than one page of keys may share a deadline.
                first.limit = if last.expires_unix_ms > step.from { KEYS } else { 2 * step.limit };
                first.from = last.expires_unix_ms;
            }
        }
        Ok(Some(Written { outcomes: Vec::new(), changes, entries: self.read(slots)? }))
    }
}
