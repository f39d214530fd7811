//! A consistent view of a store or of a checkpoint on Fjall.

use std::io::Write;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use fjall::Readable;

use super::buffer::State;
use super::database::Database;
use super::engine_error;
use super::generation::Generation;
use super::values::{self, ledger};
use crate::data::merge::{self, Rows};
use crate::data::statistics::Operations;
use crate::data::stream::write_all;
use crate::data::{DataView, Direction, Keyspace, MAX_KEY_BYTES, Row, RowStart, RowStarts, is_empty_range};
use crate::{Error, Result};

/// What a view keeps open.
enum Source {
    Serving(Arc<Generation>),
    Checkpoint(Arc<Database>),
}

impl Source {
    fn db(&self) -> &Database {
        match self {
            Source::Serving(generation) => generation.db(),
            Source::Checkpoint(database) => database,
        }
    }
}

/// A view. A view of a closed store returns [`Error::Closed`].
pub(super) struct FjallView {
    /// The snapshot must be dropped before the database.
    open: Option<(Arc<State>, Source)>,
    operations: Arc<Operations>,
}

impl FjallView {
    pub(super) fn of(generation: Option<Arc<Generation>>, operations: Arc<Operations>) -> Self {
        let open = generation.map(|generation| (generation.state(), Source::Serving(generation)));
        FjallView { open, operations }
    }

    pub(super) fn of_checkpoint(database: Arc<Database>) -> Result<Self> {
        let open = Some((State::new(database.trees())?, Source::Checkpoint(database)));
        Ok(FjallView { open, operations: Arc::default() })
    }

    /// Returns a row with references in place of its large payloads.
    fn stored(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>> {
        self.operations.gets.add(1);
        let (state, db) = self.open()?;
        // Fjall panics on an oversized key.
        if key.len() > MAX_KEY_BYTES {
            return Ok(None);
        }
        if let Some(change) = state.change(keyspace, key) {
            return Ok(change.clone());
        }
        let value = state.snapshot.get(db.keyspace(keyspace), key);
        let value = value.map_err(|error| engine_error("read", db.path(), error))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn stored_rows<'a>(
        &'a self,
        keyspace: Keyspace,
        from: Bound<Bytes>,
        to: Bound<Bytes>,
        direction: Direction,
    ) -> Box<dyn Iterator<Item = Result<Row>> + Send + 'a> {
        self.operations.scans.add(1);
        let (state, db) = match self.open() {
            Ok(open) => open,
            Err(error) => return Box::new(std::iter::once(Err(error))),
        };
        if is_empty_range(&from, &to) {
            return Box::new(std::iter::empty());
        }
        let from = within(from, Bound::Excluded);
        let to = within(to, Bound::Included);
        if is_empty_range(&from, &to) {
            return Box::new(std::iter::empty());
        }
        let range = (from, to);
        let rows = state.snapshot.range(db.keyspace(keyspace), range.clone());
        let row = |guard: fjall::Guard| match guard.into_inner() {
            Ok((key, value)) => Ok((Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value))),
            Err(error) => Err(engine_error("read", db.path(), error)),
        };
        let rows: Rows<'a> = match direction {
            Direction::Forward => Box::new(rows.map(row)),
            Direction::Backward => Box::new(rows.rev().map(row)),
        };
        let rows = state
            .changes(keyspace)
            .fold(rows, |rows, changes| merge::overlay(rows, changes.range(range.clone()), direction));
        Box::new(rows.filter(move |row| !row.as_ref().is_ok_and(|(key, _)| ledger::has(keyspace, key))))
    }

    fn resolve(&self, keyspace: Keyspace, stored: Bytes, from: usize) -> Result<Bytes> {
        let (state, db) = self.open()?;
        state.resolve(db.trees(), keyspace, stored, from)
    }

    fn start(&self, keyspace: Keyspace, stored: Bytes) -> Result<RowStart> {
        let path = self.open()?.1.path();
        values::start(keyspace, stored).ok_or_else(|| Error::Corrupt {
            path: path.to_owned(),
            offset: 0,
            what: "row with references".to_owned(),
        })
    }

    fn open(&self) -> Result<(&State, &Database)> {
        self.open.as_ref().map(|(state, source)| (&**state, source.db())).ok_or(Error::Closed)
    }
}

/// Truncates a bound to fjall's maximum key length. No valid key lies between a longer bound and its
/// truncated prefix, except that prefix itself.
fn within(bound: Bound<Bytes>, cut: fn(Bytes) -> Bound<Bytes>) -> Bound<Bytes> {
    match bound {
        Bound::Included(key) | Bound::Excluded(key) if key.len() > MAX_KEY_BYTES => {
            cut(key.slice(..MAX_KEY_BYTES))
        }
        other => other,
    }
}

impl DataView for FjallView {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>> {
        self.get_from(keyspace, key, 0)
    }

    fn get_from(&self, keyspace: Keyspace, key: &[u8], offset: usize) -> Result<Option<Bytes>> {
        self.stored(keyspace, key)?.map(|stored| self.resolve(keyspace, stored, offset)).transpose()
    }

    fn get_start(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<RowStart>> {
        self.stored(keyspace, key)?.map(|stored| self.start(keyspace, stored)).transpose()
    }

    fn splice(&self, before: &[u8], key: &[u8], after: &[u8]) -> Result<Option<Bytes>> {
        let Some((_, Source::Serving(generation))) = &self.open else { return Ok(None) };
        let stored = self.stored(Keyspace::Data, key)?.filter(|_| generation.writes().takes_references());
        Ok(stored.and_then(|stored| values::splice(before, &stored, after)))
    }

    fn exists(&self, keyspace: Keyspace, key: &[u8]) -> Result<bool> {
        self.operations.gets.add(1);
        let (state, db) = self.open()?;
        if key.len() > MAX_KEY_BYTES {
            return Ok(false);
        }
        if let Some(change) = state.change(keyspace, key) {
            return Ok(change.is_some());
        }
        let found = state.snapshot.contains_key(db.keyspace(keyspace), key);
        found.map_err(|error| engine_error("read", db.path(), error))
    }

    fn scan<'a>(
        &'a self,
        keyspace: Keyspace,
        from: Bound<Bytes>,
        to: Bound<Bytes>,
        direction: Direction,
    ) -> Rows<'a> {
        let rows = self.stored_rows(keyspace, from, to, direction);
        Box::new(
            rows.map(move |row| row.and_then(|(key, stored)| Ok((key, self.resolve(keyspace, stored, 0)?)))),
        )
    }

    fn scan_starts<'a>(
        &'a self,
        keyspace: Keyspace,
        from: Bound<Bytes>,
        to: Bound<Bytes>,
        direction: Direction,
    ) -> RowStarts<'a> {
        let rows = self.stored_rows(keyspace, from, to, direction);
        Box::new(rows.map(move |row| row.and_then(|(key, stored)| Ok((key, self.start(keyspace, stored)?)))))
    }

    fn export(&self, into: &mut dyn Write) -> Result<()> {
        let (state, db) = self.open()?;
        if state.bytes() > 0 || state.values.count() > 0 {
            return merge::export(self, into);
        }
        write_all(into, |keyspace| {
            let rows = state.snapshot.iter(db.keyspace(keyspace));
            rows.map(|guard| guard.into_inner().map_err(|error| engine_error("read", db.path(), error)))
        })
    }
}
