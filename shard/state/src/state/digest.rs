//! The digest of a partition: equal on replicas that have applied the same log entries.
//!
//! It covers the logical content: the counters that commands change, the settings, every object with its values, the
//! expiry times, the secondary indexes and the retained history. It does not depend on the storage backend or on which
//! records share a row. Remembered outcomes are left out: they are forgotten within a minute.
//!
//! The digest is computed in bounded steps, so that the caller can pause between them.

use std::fmt;
use std::ops::Bound;

use bytes::Bytes;
use odgm_shard_protocol::object::ObjectKey;
use odgm_storage::data::{DataView, Direction, Keyspace, RESERVED_PREFIX_END};
use xxhash_rust::xxh3::Xxh3;

use super::change_row;
use super::coordination::ALL_ROWS;
use super::counters::{Bounds, Counters, encode_counters, read_counters};
use super::index::read_settings;
use super::layout::{self, HeadRow, Row, RowFormat};
use crate::state::{ChangeKind, Position};
use crate::{Result, codec};

/// The version of the digest. Digests of different versions cannot be compared.
pub const DIGEST_VERSION: u32 = 1;

/// A step ends after this many bytes.
const STEP_BYTES: usize = 2 << 20;
/// Each record counts at least this much towards [`STEP_BYTES`].
const RECORD_BYTES: usize = 256;

/// Key ranges whose rows have one format only, and are hashed as they are: expiry times and secondary indexes, deletes
/// in progress, the usage counters, and the rows of locks and work queues.
const PLAIN_ROWS: [(Keyspace, &[u8], &[u8]); 4] = [
    (Keyspace::Index, &[0], &[RESERVED_PREFIX_END]),
    (Keyspace::Meta, b"deletion/", b"deletion0"),
    (Keyspace::Meta, b"usage", b"usage\0"),
    (Keyspace::Index, ALL_ROWS.0, ALL_ROWS.1),
];

/// Where the next step begins.
#[derive(Debug, Clone)]
enum Cursor {
    Objects(Bound<Bytes>),
    PlainRows(usize, Option<Bytes>),
    History(u64),
    End,
}

/// Computes the digest of one view. Drop it promptly, because the view pins old versions on disk.
pub struct Digester {
    view: Box<dyn DataView>,
    counters: Counters,
    cursor: Cursor,
    hasher: Box<Hasher>,
}

impl Digester {
    /// Starts the digest of a view.
    ///
    /// # Errors
    /// Fails if the counters or the settings cannot be read.
    pub fn new(view: Box<dyn DataView>) -> Result<Self> {
        let counters = read_counters(view.as_ref())?;
        let logical = Counters {
            format: RowFormat::Separate,
            requests_start: 0,
            requests_end: 0,
            history: Bounds::default(),
            ..counters
        };
        let mut hasher = Box::<Hasher>::default();
        hasher.record(b"counters", &encode_counters(&logical));
        hasher.record(b"settings", &read_settings(view.as_ref())?.encode());
        Ok(Digester { view, counters, cursor: Cursor::Objects(Bound::Unbounded), hasher })
    }

    /// Returns the last log position applied in the view.
    pub fn position(&self) -> Option<Position> {
        self.counters.applied
    }

    /// Returns the last revision in the view.
    pub fn revision(&self) -> u64 {
        self.counters.revision
    }

    /// Reads the next few megabytes and returns the digest once everything is read. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the data layer fails or a record is damaged.
    pub fn step(&mut self) -> Result<Option<u128>> {
        self.hasher.step_bytes = 0;
        while !self.hasher.is_step_complete() {
            self.cursor = match self.cursor.clone() {
                Cursor::Objects(from) => self.objects(from)?,
                Cursor::PlainRows(number, after) => self.plain_rows(number, after)?,
                Cursor::History(from) => self.history(from)?,
                Cursor::End => return Ok(Some(self.hasher.state.digest128())),
            };
        }
        Ok(None)
    }

    /// A value that shares the row of its head is hashed as if it had a row of its own.
    fn objects(&mut self, from: Bound<Bytes>) -> Result<Cursor> {
        for row in self.view.scan(Keyspace::Data, from, Bound::Unbounded, Direction::Forward) {
            let (key, row) = row?;
            if let Row::Head(object) = layout::parse_row(&key)? {
                let HeadRow { head, value } = layout::decode_head_row(&row)?;
                self.hasher.record(&key, &layout::encode_head_row(&head, None));
                if let Some(value) = value {
                    self.hasher.record(&layout::value_key(&ObjectKey { object, entry: None }), &value);
                }
            } else {
                self.hasher.record(&key, &row);
            }
            if self.hasher.is_step_complete() {
                return Ok(Cursor::Objects(Bound::Excluded(key)));
            }
        }
        Ok(Cursor::PlainRows(0, None))
    }

    /// Hashes the range of [`PLAIN_ROWS`] with this number, from its start or after a key.
    fn plain_rows(&mut self, number: usize, after: Option<Bytes>) -> Result<Cursor> {
        let Some(&(keyspace, start, end)) = PLAIN_ROWS.get(number) else {
            return Ok(Cursor::History(self.counters.history.start));
        };
        let from = after.map_or_else(|| Bound::Included(Bytes::from_static(start)), Bound::Excluded);
        for row in
            self.view.scan(keyspace, from, Bound::Excluded(Bytes::from_static(end)), Direction::Forward)
        {
            let (key, row) = row?;
            self.hasher.record(&key, &row);
            if self.hasher.is_step_complete() {
                return Ok(Cursor::PlainRows(number, Some(key)));
            }
        }
        Ok(Cursor::PlainRows(number + 1, None))
    }

    /// Changes that are no longer retained are skipped, whether their rows still exist or not.
    fn history(&mut self, from: u64) -> Result<Cursor> {
        if from > self.counters.revision {
            return Ok(Cursor::End);
        }
        for row in change_row::read(self.view.as_ref(), from, self.counters.revision, Direction::Forward) {
            let row = row?;
            let (before, copy) = (row.before, row.whole_copy(self.view.as_ref())?);
            let change = row.into_change(self.view.as_ref())?;
            let (put, payload): (_, &[u8]) = match &change.kind {
                ChangeKind::Put(value) => (Some((&value.encoding, &value.attachment)), &value.payload),
                ChangeKind::Delete => (None, &[]),
            };
            let numbers = (change.revision, change.created_revision, change.version);
            let header = (&change.key, numbers, change.expires_unix_ms, change.time, put);
            self.hasher.record(&codec::encode_versioned(0, &header), payload);
            if let Some(before) = before {
                self.hasher.record(&codec::encode(&before), &copy);
            }
            if self.hasher.is_step_complete() {
                return Ok(change.revision.checked_add(1).map_or(Cursor::End, Cursor::History));
            }
        }
        Ok(Cursor::End)
    }
}

impl fmt::Debug for Digester {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Digester").field("position", &self.position()).finish_non_exhaustive()
    }
}

#[derive(Default)]
struct Hasher {
    state: Xxh3,
    step_bytes: usize,
}

impl Hasher {
    fn record(&mut self, key: &[u8], value: &[u8]) {
        for field in [key, value] {
            self.state.update(&(field.len() as u64).to_le_bytes());
            self.state.update(field);
        }
        self.step_bytes += RECORD_BYTES.max(key.len() + value.len());
    }

    fn is_step_complete(&self) -> bool {
        self.step_bytes >= STEP_BYTES
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use odgm_shard_protocol::object::Value;
    use odgm_storage::data::{ApplicationDataStorage, Durability, MemoryData, WriteBatch};

    use super::*;
    use crate::state::{Batch, Command, Condition, Input, ObjectTable, Operation, Upkeep};

    /// Applies `first`, then puts of objects and entries, some with a time to live.
    fn partition(first: Upkeep, keys: usize, value_bytes: usize) -> Arc<MemoryData> {
        let put = |n: usize| Operation::Put {
            key: format!("o{n}{}", if n % 3 == 1 { "/entry" } else { "" }).parse().unwrap(),
            value: Value { payload: vec![7; value_bytes].into(), encoding: String::new(), attachment: None },
            ttl_ms: n.is_multiple_of(2).then_some(60_000),
            condition: Condition::None,
        };
        let operations = [Operation::Upkeep(first)].into_iter().chain((0..keys).map(put));
        let commands = operations.map(|operation| Command { rid: None, operation }).collect();
        let batch = Input::Batch(Batch { time: 1 << 60, rid_window_ms: 1_000, commands });
        let data = Arc::new(MemoryData::new(1 << 28));
        ObjectTable::open(data.clone())
            .unwrap()
            .apply(vec![(Position { term: 1, index: 1 }, batch)])
            .unwrap();
        data
    }

    /// Returns the digest and the number of steps. The digest is `None` if a record is damaged.
    fn digest(data: &MemoryData) -> (Option<u128>, usize) {
        let Ok(mut digester) = Digester::new(data.view()) else { return (None, 0) };
        let finished = (1..).find_map(|steps| Some((digester.step().transpose()?.ok(), steps)));
        finished.unwrap()
    }

    fn rows(data: &MemoryData, keyspace: Keyspace) -> Vec<(Bytes, Bytes)> {
        let view = data.view();
        view.scan(keyspace, Bound::Unbounded, Bound::Unbounded, Direction::Forward)
            .map(Result::unwrap)
            .collect()
    }

    fn write(data: &MemoryData, keyspace: Keyspace, key: &Bytes, row: Option<Bytes>) {
        let mut batch = WriteBatch::default();
        batch.operations.push((keyspace, key.clone(), row));
        data.write(batch, Durability::Later).unwrap();
    }

    #[test]
    fn the_row_format_does_not_change_the_digest() {
        let separate = partition(Upkeep::Sweep, 5_000, 1_000);
        let combined = partition(Upkeep::CombineRows, 5_000, 1_000);
        assert_ne!(rows(&separate, Keyspace::Data), rows(&combined, Keyspace::Data));
        let ((separate, steps), (combined, _)) = (digest(&separate), digest(&combined));
        assert!(separate.is_some() && steps > 4, "{steps}");
        assert_eq!(separate, combined);
    }

    #[test]
    fn every_missing_or_changed_row_changes_the_digest() {
        for first in [Upkeep::Sweep, Upkeep::CombineRows] {
            let data = partition(first, 6, 10);
            let intact = digest(&data).0;
            for keyspace in [Keyspace::Data, Keyspace::Index, Keyspace::History] {
                let rows = rows(&data, keyspace);
                assert!(!rows.is_empty(), "{keyspace:?}");
                for (key, row) in rows {
                    for changed in [None, Some([&row[..], b"x"].concat().into())] {
                        write(&data, keyspace, &key, changed);
                        assert_ne!(digest(&data).0, intact, "{keyspace:?} {key:?}");
                    }
                    write(&data, keyspace, &key, Some(row));
                }
            }
            assert_eq!(digest(&data).0, intact);
        }
    }
}
