//! Changes layered over stored rows, so that reads see both.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::io::Write;
use std::iter::Peekable;
use std::ops::Bound;

use bytes::Bytes;

use super::stream::write_all;
use super::{DataView, Direction, Keyspace, Row, WriteBatch, is_empty_range};
use crate::Result;

/// New values by key; `None` marks a delete.
type Changes = BTreeMap<Bytes, Option<Bytes>>;

/// Items in scan order.
type Sorted<'a, T> = Peekable<Box<dyn Iterator<Item = T> + Send + 'a>>;

/// The rows of a scan.
pub(super) type Rows<'a> = Box<dyn Iterator<Item = Result<Row>> + Send + 'a>;

/// A view with the uncommitted changes of a [`Transaction`](super::Transaction) on top.
pub(super) struct Pending {
    view: Box<dyn DataView>,
    changes: [Changes; 4],
}

impl Pending {
    pub(super) fn over(view: Box<dyn DataView>) -> Self {
        Pending { view, changes: Default::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.changes.iter().all(Changes::is_empty)
    }

    pub(super) fn apply(&mut self, batch: WriteBatch) {
        for (keyspace, key, value) in batch.operations {
            self.changes[keyspace.slot()].insert(key, value);
        }
    }

    pub(super) fn into_batch(self) -> WriteBatch {
        let mut batch = WriteBatch::default();
        for (keyspace, changes) in Keyspace::ALL.into_iter().zip(self.changes) {
            batch.operations.extend(changes.into_iter().map(|(key, value)| (keyspace, key, value)));
        }
        batch
    }
}

impl DataView for Pending {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>> {
        match self.changes[keyspace.slot()].get(key) {
            Some(change) => Ok(change.clone()),
            None => self.view.get(keyspace, key),
        }
    }

    fn scan<'a>(
        &'a self,
        keyspace: Keyspace,
        from: Bound<Bytes>,
        to: Bound<Bytes>,
        direction: Direction,
    ) -> Box<dyn Iterator<Item = Result<Row>> + Send + 'a> {
        if is_empty_range(&from, &to) {
            return Box::new(std::iter::empty());
        }
        let changes = self.changes[keyspace.slot()].range((from.clone(), to.clone()));
        overlay(self.view.scan(keyspace, from, to, direction), changes, direction)
    }

    fn export(&self, into: &mut dyn Write) -> Result<()> {
        export(self, into)
    }
}

/// Applies changes, which are in ascending order, to the rows of a scan.
pub(super) fn overlay<'a>(
    rows: Rows<'a>,
    changes: impl DoubleEndedIterator<Item = (&'a Bytes, &'a Option<Bytes>)> + Send + 'a,
    direction: Direction,
) -> Rows<'a> {
    let changes: Box<dyn Iterator<Item = _> + Send + 'a> = match direction {
        Direction::Forward => Box::new(prefetched(changes)),
        Direction::Backward => Box::new(prefetched(changes.rev())),
    };
    Box::new(Merged { rows: rows.peekable(), changes: changes.peekable(), direction })
}

/// Changes are scattered over the heap, so a long scan would wait for the memory of each in turn. Touching several
/// at once overlaps those waits.
fn prefetched<'a>(
    mut changes: impl Iterator<Item = (&'a Bytes, &'a Option<Bytes>)>,
) -> impl Iterator<Item = (&'a Bytes, &'a Option<Bytes>)> {
    const CHANGES: usize = 32;
    const CACHE_LINE_BYTES: usize = 64;
    const LINES_PER_VALUE: usize = 8;
    let mut ahead: VecDeque<(&Bytes, &Option<Bytes>)> = VecDeque::new();
    let mut returned = 0;
    std::iter::from_fn(move || {
        if returned < CHANGES {
            returned += 1;
            return changes.next();
        }
        if ahead.is_empty() {
            ahead.extend(changes.by_ref().take(CHANGES));
            let mut touched = 0;
            for (key, value) in &ahead {
                let lines = value.as_deref().unwrap_or_default().iter().step_by(CACHE_LINE_BYTES);
                touched ^= lines.take(LINES_PER_VALUE).chain(key.first()).fold(0, |all, byte| all ^ byte);
            }
            std::hint::black_box(touched);
        }
        ahead.pop_front()
    })
}

/// Exports a view by scanning it.
pub(super) fn export(view: &dyn DataView, into: &mut dyn Write) -> Result<()> {
    write_all(into, |keyspace| view.scan(keyspace, Bound::Unbounded, Bound::Unbounded, Direction::Forward))
}

/// Merges two sorted sequences. A change overrides the row with the same key.
struct Merged<'a> {
    rows: Sorted<'a, Result<Row>>,
    changes: Sorted<'a, (&'a Bytes, &'a Option<Bytes>)>,
    direction: Direction,
}

impl Iterator for Merged<'_> {
    type Item = Result<Row>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let order = match (self.rows.peek(), self.changes.peek()) {
                (Some(Ok((row, _))), Some((change, _))) => match self.direction {
                    Direction::Forward => row.cmp(change),
                    Direction::Backward => Bytes::cmp(change, row),
                },
                (None, Some(_)) => Ordering::Greater,
                _ => Ordering::Less,
            };
            if order == Ordering::Less {
                return self.rows.next();
            }
            if order == Ordering::Equal {
                self.rows.next();
            }
            if let (key, Some(value)) = self.changes.next()? {
                return Some(Ok((key.clone(), value.clone())));
            }
        }
    }
}
