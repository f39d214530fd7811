//! The rows of a partition as they were before a revision: the current rows, overlaid with what the first later change
//! of each has replaced. Ordinary reads and lists run on them.
//!
//! The history is ordered by revision, so finding the changed rows takes a scan of all later changes. One scan
//! collects a bounded [`Window`] of them.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, Range};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use odgm_shard_protocol::object::{ObjectId, ObjectKey};
use odgm_storage::data::{DataView, Direction, Keyspace, Row as DataRow, RowStart, RowStarts};
use odgm_storage::unpoisoned::Unpoisoned;

use super::change_row::{self, Replaced};
use super::deletion::{self, Deletion};
use super::layout::{self, Head, Row};
use super::trail::parked_key;
use super::view::ObjectView;
use crate::state::ChangeKind;
use crate::{Error, Result};

/// Number of windows in memory. A page inside a large object needs that of its head too.
const WINDOWS: usize = 3;
/// Sorts after every row of `Data`, because ids are UTF-8.
pub(super) const END: Bytes = Bytes::from_static(&[0xff]);

/// Where an earlier row comes from.
#[derive(Debug, Clone, Copy)]
pub(super) enum Earlier {
    Head {
        head: Option<Head>,
        deleted_until: Option<u64>,
    },
    /// The change at `revision` replaced the value. `was_put` tells whether any change since has set one.
    Value {
        revision: u64,
        was_put: bool,
    },
    /// The own value of a changed object, which has no change itself. It may have moved to another row.
    OwnValue,
}

/// All changed rows with keys in `from..to`.
struct Window {
    from: Bytes,
    to: Bytes,
    rows: BTreeMap<Bytes, Earlier>,
}

/// Has only the rows of objects and of their deletions. Cheap to clone.
#[derive(Clone)]
pub(super) struct PastRows {
    present: Arc<ObjectView>,
    /// The first revision that is taken back.
    first: u64,
    window_rows: usize,
    /// The most recently used window comes first.
    windows: Arc<Mutex<VecDeque<Arc<Window>>>>,
}

impl PastRows {
    pub(super) fn new(present: Arc<ObjectView>, first: u64, window_rows: usize) -> Self {
        PastRows { present, first, window_rows, windows: Arc::default() }
    }

    /// Returns the first changed row in `from..to`.
    pub(super) fn first_changed(&self, from: Bytes, to: &Bytes) -> Result<Option<(Bytes, Earlier)>> {
        self.next_changed(&mut (from..to.clone()), Direction::Forward)
    }

    /// Returns the changed row at one end of a range, and moves that end past it.
    fn next_changed(
        &self,
        range: &mut Range<Bytes>,
        direction: Direction,
    ) -> Result<Option<(Bytes, Earlier)>> {
        while !range.is_empty() {
            let window = self.window(range, direction)?;
            let mut rows = window.rows.range(range.clone());
            let found = if direction == Direction::Forward { rows.next() } else { rows.next_back() };
            match direction {
                Direction::Forward => {
                    range.start = found.map_or_else(|| window.to.clone(), |row| successor(row.0))
                }
                Direction::Backward => range.end = found.map_or(&window.from, |row| row.0).clone(),
            }
            if let Some((key, earlier)) = found {
                return Ok(Some((key.clone(), *earlier)));
            }
        }
        Ok(None)
    }

    /// Looks up one row. If that takes a scan, it also collects the rows up to `to`.
    pub(super) fn changed(&self, key: &Bytes, to: &Bytes) -> Result<Option<Earlier>> {
        Ok(self.window(&(key.clone()..to.clone()), Direction::Forward)?.rows.get(key).copied())
    }

    /// Returns a window that covers one end of a range.
    fn window(&self, range: &Range<Bytes>, direction: Direction) -> Result<Arc<Window>> {
        let mut windows = self.windows.lock().unpoisoned();
        let known = windows.iter().position(|window| match direction {
            Direction::Forward => window.from <= range.start && range.start < window.to,
            Direction::Backward => window.from < range.end && range.end <= window.to,
        });
        let window = match known.and_then(|at| windows.remove(at)) {
            Some(window) => window,
            None => Arc::new(self.collect(range.start.clone(), range.end.clone(), direction)?),
        };
        windows.push_front(window.clone());
        windows.truncate(WINDOWS);
        Ok(window)
    }

    fn collect(&self, from: Bytes, to: Bytes, direction: Direction) -> Result<Window> {
        let mut window = Window { from, to, rows: BTreeMap::new() };
        let (mut next, last) = (self.first, self.present.revision());
        for row in change_row::read(self.present.healthy()?, next, last, Direction::Forward) {
            let row = row?;
            let Some(before) = row.before.filter(|_| row.change.revision == next) else { break };
            let key = &row.change.key;
            let head = Earlier::Head { head: row.head_before(), deleted_until: before.deleted_until };
            window.add(layout::head_key(&key.object), head);
            if key.entry.is_some() {
                window.add(layout::value_key(&own_key(&key.object)), Earlier::OwnValue);
            }
            let was_put = row.change.kind != ChangeKind::Delete;
            window.add(layout::value_key(key), Earlier::Value { revision: next, was_put });
            window.shrink(self.window_rows, direction);
            next += 1;
        }
        if next <= last { Err(lacks(next)) } else { Ok(window) }
    }

    fn row(&self, key: &[u8], earlier: Earlier, reads_payload: bool) -> Result<Option<RowStart>> {
        let view = self.present.healthy()?;
        match earlier {
            Earlier::Head { head, .. } => Ok(head.map(|head| layout::encode_head_row(&head, None).into())),
            Earlier::Value { revision, .. } => {
                match change_row::read_one(view, revision)?.replaced(view, reads_payload)? {
                    Replaced::Nothing => Ok(None),
                    Replaced::Value(stored, unread) => {
                        let bytes = layout::encode_stored(&stored);
                        Ok(Some(RowStart { len: bytes.len() + unread, bytes }))
                    }
                    Replaced::Unknown => Err(lacks(revision)),
                }
            }
            Earlier::OwnValue => {
                let object = object_of(key)?;
                Ok(match layout::read_start(view, &own_key(&object))? {
                    Some(start) if reads_payload && start.unread() > 0 => {
                        view.get(Keyspace::Data, key)?.map(RowStart::from)
                    }
                    Some(start) => Some(start),
                    None => view.get_start(Keyspace::Index, &parked_key(&object))?,
                })
            }
        }
    }

    fn read(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>> {
        let unchanged = || -> Result<_> { Ok(self.present.healthy()?.get(keyspace, key)?) };
        if keyspace == Keyspace::Data {
            let changed =
                self.changed(&Bytes::copy_from_slice(key), &layout::object_end(&object_of(key)?))?;
            return changed
                .map_or_else(unchanged, |earlier| Ok(self.row(key, earlier, true)?.map(|row| row.bytes)));
        }
        let Some(object) = deletion::object_of(key) else { return Ok(None) };
        match self.changed(&layout::head_key(&object), &layout::object_end(&object))? {
            Some(Earlier::Head { deleted_until, .. }) => {
                Ok(deleted_until.map(|time| layout::encode_record(&Deletion { time, ..Deletion::default() })))
            }
            _ if self.present.has_deletions() => unchanged(),
            _ => Ok(None),
        }
    }

    fn merged(
        &self,
        mut range: Range<Bytes>,
        direction: Direction,
    ) -> Result<impl Iterator<Item = Result<(Bytes, RowStart)>> + Send + '_> {
        let (from, to) = (Bound::Included(range.start.clone()), Bound::Excluded(range.end.clone()));
        let mut rows = self.present.healthy()?.scan_starts(Keyspace::Data, from, to, direction);
        let mut current = rows.next().transpose()?;
        let mut changed = self.next_changed(&mut range, direction)?;
        let is_first = move |key: &Bytes, other: &Bytes| {
            if direction == Direction::Forward { key <= other } else { key >= other }
        };
        let mut step = move || -> Result<Option<(Bytes, RowStart)>> {
            while let Some((key, earlier)) =
                changed.take_if(|(key, _)| current.as_ref().is_none_or(|(other, _)| is_first(key, other)))
            {
                if current.as_ref().is_some_and(|(other, _)| *other == key) {
                    current = rows.next().transpose()?;
                }
                changed = self.next_changed(&mut range, direction)?;
                if let Some(row) = self.row(&key, earlier, false)? {
                    return Ok(Some((key, row)));
                }
            }
            let Some(row) = current.take() else { return Ok(None) };
            current = rows.next().transpose()?;
            Ok(Some(row))
        };
        Ok(std::iter::from_fn(move || step().transpose()))
    }
}

impl Window {
    /// Drops the rows that a scan reaches last.
    fn shrink(&mut self, rows: usize, direction: Direction) {
        for _ in rows..self.rows.len() {
            match direction {
                Direction::Forward => self.to = self.rows.pop_last().map_or(END, |(key, _)| key),
                Direction::Backward => {
                    self.from = self.rows.pop_first().map_or(END, |(key, _)| successor(&key))
                }
            }
        }
    }

    /// The first change of a row decides.
    fn add(&mut self, key: Bytes, new: Earlier) {
        if key < self.from || key >= self.to {
            return;
        }
        match (self.rows.entry(key).or_insert(new), new) {
            (known @ Earlier::OwnValue, _) => *known = new,
            (Earlier::Value { was_put, .. }, Earlier::Value { was_put: true, .. }) => *was_put = true,
            _ => {}
        }
    }
}

impl DataView for PastRows {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> odgm_storage::Result<Option<Bytes>> {
        self.read(keyspace, key).map_err(of_storage)
    }

    fn export(&self, _: &mut dyn std::io::Write) -> odgm_storage::Result<()> {
        Err(of_storage(Error::Internal("an earlier state has no counters to export".to_owned())))
    }

    fn scan<'a>(
        &'a self,
        keyspace: Keyspace,
        from: Bound<Bytes>,
        to: Bound<Bytes>,
        direction: Direction,
    ) -> Box<dyn Iterator<Item = odgm_storage::Result<DataRow>> + Send + 'a> {
        Box::new(self.scan_starts(keyspace, from, to, direction).filter_map(move |row| match row {
            Ok((key, start)) if start.unread() > 0 => {
                Some(self.get(keyspace, &key).transpose()?.map(|row| (key, row)))
            }
            row => Some(row.map(|(key, start)| (key, start.bytes))),
        }))
    }

    fn scan_starts<'a>(
        &'a self,
        keyspace: Keyspace,
        from: Bound<Bytes>,
        to: Bound<Bytes>,
        direction: Direction,
    ) -> RowStarts<'a> {
        let from = match from {
            Bound::Included(key) => key,
            Bound::Excluded(key) => successor(&key),
            Bound::Unbounded => successor(&[]),
        };
        let to = match to {
            Bound::Included(key) => successor(&key),
            Bound::Excluded(key) => key,
            Bound::Unbounded => END,
        };
        let rows = match keyspace {
            Keyspace::Data => self.merged(from..to, direction),
            _ => Err(Error::Internal(format!("scan of {keyspace:?} in an earlier state"))),
        };
        match rows {
            Ok(rows) => Box::new(rows.map(|row| row.map_err(of_storage))),
            Err(error) => Box::new(std::iter::once(Err(of_storage(error)))),
        }
    }
}

/// Returns the smallest key after `key`.
pub(super) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

pub(super) fn own_key(object: &ObjectId) -> ObjectKey {
    ObjectKey { object: object.clone(), entry: None }
}

pub(super) fn object_of(key: &[u8]) -> Result<ObjectId> {
    let (Row::Head(object) | Row::Key(ObjectKey { object, .. })) = layout::parse_row(key)?;
    Ok(object)
}

fn lacks(revision: u64) -> Error {
    Error::Internal(format!("the history lacks the state before revision {revision}"))
}

fn of_storage(error: Error) -> odgm_storage::Error {
    match error {
        Error::Storage(error) => error,
        other => odgm_storage::Error::NotFound { what: format!("a row of an earlier state ({other})") },
    }
}
