//! Pagination: the selected range of a keyspace, and the start of the next page.

use std::ops::Bound;

use bytes::Bytes;

use super::{Direction, Row};
use crate::Result;

/// Default maximum number of rows per page.
const DEFAULT_ROWS: usize = 1000;
/// Default maximum size of a page, unless its first row is larger.
const DEFAULT_BYTES: usize = 8 << 20;

/// The end of a page. The next page starts after it, regardless of writes in between. A cursor is only valid
/// for the selection and direction that produced it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor(pub Bytes);

/// A paginated selection of a key range, in one direction.
///
/// ```
/// use odgm_storage::data::{DataView, Keyspace, MemoryData, Select, Transaction};
/// use odgm_storage::data::{ApplicationDataStorage, Durability};
///
/// let store = MemoryData::new(1 << 20);
/// let mut writes = Transaction::begin(&store);
/// for key in ["user/a", "user/b", "zone/a"] {
///     writes.put(Keyspace::Data, key, "value").unwrap();
/// }
/// writes.commit(Durability::Now).unwrap();
/// let view = store.view();
/// let first = view.page(Keyspace::Data, &Select::prefix("user/").limit(1)).unwrap();
/// assert_eq!(first.rows[0].0, "user/a");
/// let next = Select::prefix("user/").limit(1).after(first.next.unwrap());
/// assert_eq!(view.page(Keyspace::Data, &next).unwrap().rows[0].0, "user/b");
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Select {
    from: Bound<Bytes>,
    to: Bound<Bytes>,
    pub(super) direction: Direction,
    rows: usize,
    bytes: usize,
    after: Option<Cursor>,
}

impl Select {
    /// Selects the keys between two bounds, in ascending order, up to 1000 rows or 8 MiB per page.
    #[must_use]
    pub fn range(from: Bound<Bytes>, to: Bound<Bytes>) -> Self {
        let (rows, bytes) = (DEFAULT_ROWS, DEFAULT_BYTES);
        Select { from, to, direction: Direction::Forward, rows, bytes, after: None }
    }

    /// Selects all keys.
    #[must_use]
    pub fn all() -> Self {
        Self::range(Bound::Unbounded, Bound::Unbounded)
    }

    /// Selects the keys that start with `prefix`.
    #[must_use]
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        let prefix = prefix.into();
        let to = prefix_end(&prefix).map_or(Bound::Unbounded, Bound::Excluded);
        let from = if prefix.is_empty() { Bound::Unbounded } else { Bound::Included(prefix) };
        Self::range(from, to)
    }

    /// Selects descending key order.
    #[must_use]
    pub fn backward(mut self) -> Self {
        self.direction = Direction::Backward;
        self
    }

    /// Sets the maximum number of rows per page, at least 1.
    #[must_use]
    pub fn limit(mut self, rows: usize) -> Self {
        self.rows = rows.max(1);
        self
    }

    /// Sets the maximum bytes of keys and values per page. The first row of a page may exceed it.
    #[must_use]
    pub fn bytes(mut self, bytes: usize) -> Self {
        self.bytes = bytes;
        self
    }

    /// Selects the page after a cursor.
    #[must_use]
    pub fn after(mut self, cursor: Cursor) -> Self {
        self.after = Some(cursor);
        self
    }

    /// Returns the bounds with the cursor applied.
    pub(super) fn bounds(&self) -> (Bound<Bytes>, Bound<Bytes>) {
        let (mut from, mut to) = (self.from.clone(), self.to.clone());
        if let Some(Cursor(at)) = &self.after {
            let beyond = |bound: &Bound<Bytes>, outside: fn(&Bytes, &Bytes) -> bool| match bound {
                Bound::Included(key) | Bound::Excluded(key) => outside(key, at),
                Bound::Unbounded => false,
            };
            match self.direction {
                Direction::Forward if !beyond(&from, |from, at| from > at) => {
                    from = Bound::Excluded(at.clone());
                }
                Direction::Backward if !beyond(&to, |to, at| to < at) => to = Bound::Excluded(at.clone()),
                _ => {}
            }
        }
        (from, to)
    }
}

/// Rows, and the cursor of the next page.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// The rows, in the order of the selection.
    pub rows: Vec<Row>,
    /// `None` when there is no further row.
    pub next: Option<Cursor>,
}

impl Page {
    pub(super) fn gather(rows: impl Iterator<Item = Result<Row>>, select: &Select) -> Result<Self> {
        let mut page = Page::default();
        let mut bytes = 0;
        for row in rows {
            let (key, value) = row?;
            bytes += key.len() + value.len();
            let full = page.rows.len() >= select.rows || bytes > select.bytes;
            if let Some((last, _)) = page.rows.last().filter(|_| full) {
                page.next = Some(Cursor(last.clone()));
                break;
            }
            page.rows.push((key, value));
        }
        Ok(page)
    }
}

/// Returns the smallest key greater than all keys that start with `prefix`, if there is one.
pub(super) fn prefix_end(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end.into())
}
