//! Numbered records that are appended at one end and removed at the other: the changes of the history and the
//! remembered outcomes.
//!
//! A row costs the data layer about the same regardless of its size. With [`RowFormat::Combined`], the
//! records of one log entry therefore share a row, keyed by the number of the last record. The row is removed
//! together with that record.

use std::collections::VecDeque;
use std::ops::{Bound, Range, RangeInclusive};

use bytes::{Buf, BufMut, Bytes};
use odgm_storage::data::{DataView, Direction, Keyspace, RowStart, WriteBatch};

use super::layout::{COMBINED, RowFormat};
use crate::{Error, Result};

/// Maximum total size of the records that share a row. Reading one of them reads all of them.
const ROW_BYTES: usize = 16 << 10;
/// Maximum number of combined rows whose record range a writer tracks: 1 MiB of memory.
const KNOWN_ROWS: usize = 1 << 16;

/// The location of a sequence. Its keys are the prefix followed by a number (8 bytes, big-endian).
#[derive(Debug, Clone, Copy)]
pub(super) struct Sequence {
    pub(super) keyspace: Keyspace,
    pub(super) prefix: &'static [u8],
}

impl Sequence {
    /// Iterates lazily over the records with these numbers. Removed records remain readable as long as their
    /// row exists.
    pub(super) fn read(
        self,
        view: &dyn DataView,
        numbers: RangeInclusive<u64>,
        direction: Direction,
    ) -> impl Iterator<Item = Result<(u64, Bytes)>> + Send + '_ {
        self.read_starts(view, numbers, direction).map(move |found| {
            let (number, start) = found?;
            Ok((number, if start.unread() == 0 { start.bytes } else { self.read_from(view, number, 0)? }))
        })
    }

    /// Reads a record that has its own row, from an offset on.
    pub(super) fn read_from(self, view: &dyn DataView, number: u64, offset: usize) -> Result<Bytes> {
        let rest = view.get_from(self.keyspace, &self.key(number), offset)?;
        rest.ok_or_else(|| {
            Error::Internal(format!("record {number} of {:?} is missing from its view", self.keyspace))
        })
    }

    /// Like [`Sequence::read`], but reads no large payload.
    pub(super) fn read_starts(
        self,
        view: &dyn DataView,
        numbers: RangeInclusive<u64>,
        direction: Direction,
    ) -> impl Iterator<Item = Result<(u64, RowStart)>> + Send + '_ {
        let scan = move |from: u64, to: Bound<Bytes>, direction| {
            view.scan_starts(self.keyspace, Bound::Included(self.key(from)), to, direction)
        };
        let (first, last) = (*numbers.start(), *numbers.end());
        // The row that holds the last record may be keyed by a higher number.
        let last_row = std::iter::once_with(move || {
            scan(last, Bound::Included(self.key(u64::MAX)), Direction::Forward).next()
        })
        .flatten();
        let others = (first < last).then(|| scan(first, Bound::Excluded(self.key(last)), direction));
        let others = others.into_iter().flatten();
        let rows: Box<dyn Iterator<Item = _> + Send> = match direction {
            Direction::Forward => Box::new(others.chain(last_row)),
            Direction::Backward => Box::new(last_row.chain(others)),
        };
        rows.flat_map(move |row| {
            let mut records = match row.map_err(Error::from).and_then(|row| self.records(row)) {
                Ok(records) => records.filter(|(number, _)| numbers.contains(number)).map(Ok).collect(),
                Err(error) => vec![Err(error)],
            };
            if direction == Direction::Backward {
                records.reverse();
            }
            records
        })
    }

    fn key(self, number: u64) -> Bytes {
        [self.prefix, &number.to_be_bytes()].concat().into()
    }

    fn records(self, (key, row): (Bytes, RowStart)) -> Result<impl Iterator<Item = (u64, RowStart)>> {
        let numbered = || {
            let last = u64::from_be_bytes(key.strip_prefix(self.prefix)?.try_into().ok()?);
            let records = split(row)?;
            let first = last.checked_sub(records.len().checked_sub(1)? as u64)?;
            Some((first..=last).zip(records))
        };
        let damaged =
            || Error::Internal(format!("damaged row {} of {:?}", key.escape_ascii(), self.keyspace));
        numbered().ok_or_else(damaged)
    }
}

/// Appends to and removes from a sequence without reading it.
#[derive(Debug)]
pub(super) struct SequenceWriter {
    sequence: Sequence,
    /// The open row in its combined form, and the number and total size of its records.
    open: Vec<u8>,
    open_records: u64,
    open_bytes: usize,
    /// The number of the last record.
    last: u64,
    /// Numbers that are not the key of any row, oldest first. A delete is issued for every other number,
    /// which is harmless if no row exists.
    without_row: VecDeque<Range<u64>>,
}

impl SequenceWriter {
    pub(super) fn new(sequence: Sequence) -> Self {
        SequenceWriter {
            sequence,
            open: Vec::new(),
            open_records: 0,
            open_bytes: 0,
            last: 0,
            without_row: VecDeque::new(),
        }
    }

    /// Appends a record whose number is above all others, and returns its size. It reaches the batch at the latest in
    /// [`SequenceWriter::end_row`].
    pub(super) fn push(
        &mut self,
        batch: &mut WriteBatch,
        format: RowFormat,
        number: u64,
        parts: &[&[u8]],
    ) -> usize {
        let bytes = parts.iter().map(|part| part.len()).sum();
        let fits = number == self.last + 1 && self.open_bytes + bytes <= ROW_BYTES;
        if format == RowFormat::Separate || !fits {
            self.end_row(batch);
        }
        self.last = number;
        if bytes > ROW_BYTES {
            batch.put(self.sequence.keyspace, self.sequence.key(number), parts.concat());
            return bytes;
        }
        if self.open.is_empty() {
            self.open.reserve(ROW_BYTES / 2);
            self.open.put_u8(COMBINED);
        }
        self.open.put_u16_le(u16::try_from(bytes).expect("records that share a row are within ROW_BYTES"));
        parts.iter().for_each(|part| self.open.put_slice(part));
        self.open_records += 1;
        self.open_bytes += bytes;
        bytes
    }

    /// Appends a stand-in for a record that is too large to share a row.
    pub(super) fn push_spliced(&mut self, batch: &mut WriteBatch, number: u64, row: Bytes) {
        self.end_row(batch);
        self.last = number;
        batch.put(self.sequence.keyspace, self.sequence.key(number), row);
    }

    /// Writes the open row.
    pub(super) fn end_row(&mut self, batch: &mut WriteBatch) {
        let open = std::mem::take(&mut self.open);
        let row = match self.open_records {
            0 => return,
            1 => &open[open.len() - self.open_bytes..],
            _ => {
                if self.without_row.len() < KNOWN_ROWS {
                    self.without_row.push_back(self.first_open()..self.last);
                }
                &open
            }
        };
        batch.put(self.sequence.keyspace, self.sequence.key(self.last), Bytes::copy_from_slice(row));
        (self.open_records, self.open_bytes) = (0, 0);
    }

    /// Removes the oldest record.
    pub(super) fn remove(&mut self, batch: &mut WriteBatch, number: u64) {
        if number >= self.first_open() {
            self.end_row(batch);
        }
        while self.without_row.front().is_some_and(|numbers| numbers.end <= number) {
            self.without_row.pop_front();
        }
        if !self.without_row.front().is_some_and(|numbers| numbers.contains(&number)) {
            batch.delete(self.sequence.keyspace, self.sequence.key(number));
        }
    }

    fn first_open(&self) -> u64 {
        self.last + 1 - self.open_records
    }
}

fn split(start: RowStart) -> Option<Vec<RowStart>> {
    if start.bytes.first() != Some(&COMBINED) {
        return Some(vec![start]);
    }
    let mut row = start.bytes;
    row.advance(1);
    let mut records = Vec::new();
    while !row.is_empty() {
        let length = usize::from(row.try_get_u16_le().ok()?);
        records.push((length <= row.len()).then(|| row.split_to(length).into())?);
    }
    Some(records)
}
