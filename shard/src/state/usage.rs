//! How many objects a partition holds, and how many bytes.
//!
//! Nobody pays for it where nobody asks. From the first question on each write adds its difference, and counts a part of
//! what was there before, so that no write waits long. Few rows are counted at once.

use std::fmt;
use std::ops::Bound;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use odgm_storage::data::{ApplicationDataStorage, DataView, Direction, Durability, Keyspace, WriteBatch};
use odgm_storage::unpoisoned::Unpoisoned;

use super::layout;
use crate::Result;

/// What one write counts of the rows that were there before.
const PART_ROWS: usize = 10_000;
/// The same in bytes.
const PART_BYTES: i64 = 4 << 20;

/// What a partition holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Held {
    /// Objects.
    pub objects: u64,
    /// Bytes of keys and values.
    pub bytes: u64,
}

/// What was counted so far; below 0 while more was deleted than counted.
#[derive(Debug, Clone, Copy, Default)]
struct Sum {
    objects: i64,
    bytes: i64,
}

impl Sum {
    /// Counts the next rows of a view; gives the last one of them, or `None` when there are no more behind them.
    fn count_on(&mut self, view: &dyn DataView, after: Bound<Bytes>) -> Result<Option<Bytes>> {
        let (mut last, most) = (None, self.bytes + PART_BYTES);
        let rows = view.scan(Keyspace::Data, after, Bound::Unbounded, Direction::Forward);
        for (n, row) in rows.enumerate() {
            if n == PART_ROWS || self.bytes > most {
                return Ok(last);
            }
            let (key, row) = row?;
            self.add(&key, Some(&row), 1);
            last = Some(key);
        }
        Ok(None)
    }

    fn held(self) -> Held {
        let count = |sum: i64| u64::try_from(sum).unwrap_or(0);
        Held { objects: count(self.objects), bytes: count(self.bytes) }
    }

    fn add(&mut self, key: &[u8], row: Option<&Bytes>, sign: i64) {
        let Some(row) = row else { return };
        let mut value_bytes = Some(row.len());
        if layout::is_head(key) {
            self.objects += sign;
            value_bytes = layout::decode_head_row(row).ok().and_then(|row| Some(row.value?.len()));
        }
        self.bytes += value_bytes.map_or(0, |bytes| sign * (key.len() + bytes) as i64);
    }
}

/// The rows from before the first write that was counted.
struct Before {
    view: Box<dyn DataView>,
    /// Those behind it are still to be counted.
    last: Bound<Bytes>,
}

#[derive(Default)]
struct Count {
    sum: Sum,
    /// `None` when all are counted.
    before: Option<Before>,
}

/// Counts what a partition holds, for whoever asks.
#[derive(Default)]
pub struct Usage {
    wanted: AtomicBool,
    has_begun: AtomicBool,
    /// Held by the writer while it counts: whoever asks meanwhile reads `known`.
    count: Mutex<Count>,
    known: Mutex<Option<Held>>,
}

impl fmt::Debug for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Usage").field("known", &self.known).finish_non_exhaustive()
    }
}

impl Usage {
    /// What the partition holds; `view` is its present state. `None` while it is counted, which this call begins.
    pub(crate) fn held(&self, view: &dyn DataView) -> Option<Held> {
        self.wanted.store(true, Ordering::Relaxed);
        let mut known = self.known.lock().unpoisoned();
        // Kept until the next write: a full partition may refuse many before it has one.
        if known.is_none() && !self.has_begun.load(Ordering::Relaxed) {
            let mut sum = Sum::default();
            *known = sum.count_on(view, Bound::Unbounded).ok()?.is_none().then(|| sum.held());
        }
        *known
    }

    /// Writes a batch, and counts what it changes. There is one writer.
    pub(crate) fn write(
        &self,
        storage: &dyn ApplicationDataStorage,
        batch: WriteBatch,
        durability: Durability,
    ) -> Result<()> {
        if !self.wanted.load(Ordering::Relaxed) {
            return Ok(storage.write(batch, durability)?);
        }
        let mut count = self.count.lock().unpoisoned();
        let is_first = !self.has_begun.load(Ordering::Relaxed);
        let counted = count.next(storage, &batch, is_first);
        storage.write(batch, durability)?;
        // After a failure it is counted anew.
        let has_begun = counted.is_ok();
        let known = match counted {
            Ok(()) if count.before.is_none() => Some(count.sum.held()),
            Ok(()) => None,
            Err(error) => {
                tracing::warn!(%error, "what a partition holds can't be counted: its quota does not hold");
                *count = Count::default();
                None
            }
        };
        *self.known.lock().unpoisoned() = known;
        self.has_begun.store(has_begun, Ordering::Relaxed);
        Ok(())
    }
}

impl Count {
    /// Counts what a batch changes, and a part of what was there before.
    fn next(
        &mut self,
        storage: &dyn ApplicationDataStorage,
        batch: &WriteBatch,
        is_first: bool,
    ) -> Result<()> {
        let view = storage.view();
        for (keyspace, key, row) in &batch.operations {
            if *keyspace == Keyspace::Data {
                self.sum.add(key, view.get(Keyspace::Data, key)?.as_ref(), -1);
                self.sum.add(key, row.as_ref(), 1);
            }
        }
        if is_first {
            self.before = Some(Before { view, last: Bound::Unbounded });
        }
        if let Some(before) = &mut self.before {
            match self.sum.count_on(before.view.as_ref(), before.last.clone())? {
                Some(last) => before.last = Bound::Excluded(last),
                None => self.before = None,
            }
        }
        Ok(())
    }
}
