//! Earlier states of a partition. Times are log times in NTP64.

use std::fmt;
use std::sync::Arc;

use odgm_shard_protocol::model::PastRule;
use odgm_shard_protocol::protocol::past::DeleteSize;
use odgm_storage::data::Direction;

use super::change_row::{self, ChangeRow, Replaced};
use super::counters::read_counters;
use super::expiry::{ClockStep, Horizon};
use super::past_rows::PastRows;
use super::view::ObjectView;
use crate::Result;
use crate::ntp::unix_ms;
use crate::state::{Change, ChangeKind, Selection, Upkeep};

/// Number of changed rows that one scan of the history collects: about 12 MiB.
pub const WINDOW_ROWS: usize = 1 << 16;
/// Upper estimate of what the record of a change adds to the usage of its key.
const RECORD_BYTES: u64 = 64;

/// The state after all commands that were committed before a time.
#[derive(Clone)]
pub struct Past {
    pub(super) rows: PastRows,
    pub(super) time: u64,
    pub(super) revision: u64,
    horizon: Horizon,
}

impl Past {
    /// Finds the state at a time from [`ObjectView::earliest`] on. `window_rows` bounds its memory.
    ///
    /// # Errors
    /// See [`ObjectView::get`].
    pub fn new(present: Arc<ObjectView>, time: u64, steps: &[ClockStep], window_rows: usize) -> Result<Self> {
        let (view, last) = (present.healthy()?, present.revision());
        let mut first = present.first_revision_from(time)?;
        for row in change_row::read(view, first, last, Direction::Forward) {
            if !row?.before.is_some_and(|before| before.continues_command) {
                break;
            }
            first += 1;
        }
        // A time within a step has the deadlines of its start.
        let (taken, later) = steps.split_at(steps.partition_point(|step| step.to <= time));
        let unix_ms = unix_ms(later.first().map_or(time, |step| step.from.min(time)));
        let horizon = Horizon { unix_ms, steps: taken.to_vec() };
        Ok(Past { rows: PastRows::new(present, first, window_rows), time, revision: first - 1, horizon })
    }

    /// Returns a view for reads and lists by key, which hides what had expired. It has no indexes and no history.
    pub fn view(&self) -> ObjectView {
        ObjectView::of_rows(Box::new(self.rows.clone()), self.revision)
            .hiding_expired(Some(self.horizon.clone()))
    }
}

impl fmt::Debug for Past {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Past").field("revision", &self.revision).finish_non_exhaustive()
    }
}

impl ObjectView {
    /// Returns the earliest time whose state is known.
    ///
    /// # Errors
    /// See [`ObjectView::get`].
    pub fn earliest(&self) -> Result<u64> {
        let counters = read_counters(self.healthy()?)?;
        let since = counters.history.past.map_or(counters.commit_time, |past| past.since);
        Ok(self.dropped_until()?.max((since > 0).then_some(since)).map_or(0, |time| time.saturating_add(1)))
    }

    /// Returns the oldest retained revision that was committed at or after a time.
    fn first_revision_from(&self, time: u64) -> Result<u64> {
        let view = self.healthy()?;
        let (mut first, mut end) = (read_counters(view)?.history.start, self.revision() + 1);
        while first < end {
            let middle = first.midpoint(end);
            if change_row::read_one(view, middle)?.change.time < time {
                first = middle + 1;
            } else {
                end = middle;
            }
        }
        Ok(first)
    }

    /// Returns the command that keeps the state of a time during an undo, unless it would have no effect.
    ///
    /// # Errors
    /// See [`ObjectView::get`].
    pub fn hold(&self, time: u64) -> Result<Option<Upkeep>> {
        let Some(past) = read_counters(self.healthy()?)?.history.past else { return Ok(None) };
        let first = self.first_revision_from(time)?;
        let is_needed = past.rule.copies && past.held < Some(first) && first <= self.revision();
        Ok((is_needed && time >= self.earliest()?).then_some(Upkeep::HoldPast(first)))
    }

    /// Returns the rule that was applied last.
    pub fn past_rule(&self) -> Result<Option<PastRule>> {
        Ok(read_counters(self.healthy()?)?.history.past.map(|past| past.rule))
    }

    /// Like [`ObjectView::changes`], but each selected change has the value that it replaced, and is a delete if there
    /// was none. A selected change is omitted if that is not known.
    pub fn replaced<'a>(
        &'a self,
        from: u64,
        selection: &'a Selection,
    ) -> Result<impl Iterator<Item = Result<Change>> + Send + 'a> {
        let view = self.healthy()?;
        let earlier = move |row: ChangeRow| {
            if !selection.contains(&row.change.key) {
                return Ok(Some(row.change));
            }
            let (kind, expires_unix_ms, time) = match row.replaced(view, selection.has_payloads())? {
                Replaced::Unknown => return Ok(None),
                Replaced::Nothing => (ChangeKind::Delete, 0, row.change.time),
                Replaced::Value(stored, _) => {
                    (ChangeKind::Put(stored.value), stored.expires_unix_ms, stored.time)
                }
            };
            Ok(Some(Change { kind, expires_unix_ms, time, ..row.change }))
        };
        let rows = change_row::read(view, from, self.revision(), Direction::Forward);
        Ok(rows.filter_map(move |row| row.and_then(earlier).transpose()))
    }

    /// Estimates whether the history has space for a delete of the selected keys. An eighth is left to other writes.
    pub fn delete_size(&self, selection: &Selection) -> Result<DeleteSize> {
        let retain = self.settings()?.history.unwrap_or_default();
        let mut size = DeleteSize::default();
        let names = selection.clone().without_payloads();
        for (keys, row) in (1_u64..).zip(self.list(&names, None)) {
            let (key, record) = row?;
            size.bytes += RECORD_BYTES + self.key_bytes(&key, &record)?;
            let limits = [("bytes", size.bytes, retain.bytes), ("count", keys, retain.count)];
            if let Some((name, ..)) = limits.into_iter().find(|(_, used, limit)| *used > limit - limit / 8) {
                size.obstacle = Some(format!("it is too large for events.retain.{name}"));
                break;
            }
        }
        Ok(size)
    }
}
