//! The journal of a store in the node's log: one entry for each batch (docs/internals/formats/data.md).
//!
//! A flush stores the index of the last batch with its rows, and then purges the log up to it. An open repeats the
//! later entries.

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};

use super::shared_space::SharedSpace;
use crate::data::{DataView, Durability, Keyspace, WriteBatch};
use crate::log::{EntryKind, LogEntry, LogPosition, RaftLogStorage, SyncPolicy};
use crate::{Error, Result};

/// The key in [`Keyspace::Meta`] of the index of the last batch in the tables.
pub(crate) const POSITION: &[u8] = b"\0journal";
const VERSION: u8 = 1;
const DELETE: u8 = 0x00;
const PUT: u8 = 0x10;
/// A put whose value ends like an earlier value of the batch. The history repeats each stored payload.
const PUT_WITH_SUFFIX: u8 = 0x20;
/// Length of the end by which such values are recognized.
const SUFFIX_BYTES: usize = 64;
/// Interval at which a write that waits for the log checks whether the node is stopping.
const PAUSE: Duration = Duration::from_secs(2);

/// The log of one store.
#[derive(Debug, Clone)]
pub(super) struct LogJournal {
    log: Arc<dyn RaftLogStorage>,
    /// The index of the last batch in the buffer or the tables; 0 before the first.
    pub(super) last: u64,
}

impl LogJournal {
    pub(super) fn new(log: Arc<dyn RaftLogStorage>, last: u64) -> Self {
        LogJournal { log, last }
    }

    /// Appends a batch, and waits until it would survive the process or, with [`Durability::Now`], a power failure.
    pub(super) fn append(
        &mut self,
        batch: &WriteBatch,
        durability: Durability,
        space: &SharedSpace,
    ) -> Result<()> {
        let position = LogPosition { term: 0, index: self.last + 1 };
        let entry = LogEntry { position, kind: EntryKind::Normal, payload: encode(batch) };
        let policy = if durability == Durability::Now { SyncPolicy::Batch } else { SyncPolicy::None };
        let (done, written) = mpsc::sync_channel(1);
        let mut is_queued = false;
        loop {
            if !is_queued {
                let done = done.clone();
                match self.log.append_under(
                    policy,
                    vec![entry.clone()],
                    Box::new(move |it| drop(done.send(it))),
                ) {
                    Err(Error::Full { .. }) => {}
                    queued => is_queued = queued.map(|()| true)?,
                }
            }
            match written.recv_timeout(PAUSE) {
                Ok(outcome) => return outcome.map(|()| self.last = position.index),
                Err(RecvTimeoutError::Timeout) if !space.is_stopped() => {}
                Err(_) => return Err(Error::Closed),
            }
        }
    }

    /// Makes all batches durable.
    pub(super) fn sync(&self) -> Result<()> {
        crate::log::wait_durable(|durable| self.log.sync(durable))
    }

    /// Returns the row that a flush stores with the batches so far.
    pub(super) fn position_row(&self) -> WriteBatch {
        let mut batch = WriteBatch::default();
        batch.put(Keyspace::Meta, POSITION, self.last.to_be_bytes().to_vec());
        batch
    }

    /// Removes the batches so far from the log. They must be durable in tables.
    pub(super) fn purge(&self) -> Result<()> {
        match self.log.purge(LogPosition { term: 0, index: self.last }) {
            // The next open repeats the purge.
            Err(Error::Closed) => Ok(()),
            purged => purged,
        }
    }
}

/// Returns the index of the last batch that the tables of a store hold.
pub(crate) fn stored_position(view: &dyn DataView) -> Result<u64> {
    let row = view.get(Keyspace::Meta, POSITION)?;
    Ok(row.and_then(|row| row[..].try_into().ok()).map_or(0, u64::from_be_bytes))
}

/// Returns the batch with this index of the store in `dir`, which the entry must hold.
pub(crate) fn batch_at(index: u64, entry: LogEntry, dir: &Path) -> Result<WriteBatch> {
    decode(entry.payload).filter(|_| entry.position.index == index).ok_or_else(|| missing(dir, index))
}

/// Returns the error for a batch that cannot be repeated.
pub(crate) fn missing(dir: &Path, index: u64) -> Error {
    let what = format!("store: batch {index} is in neither its tables nor the log");
    Error::Corrupt { path: dir.to_owned(), offset: 0, what }
}

fn encode(batch: &WriteBatch) -> Bytes {
    let mut ends = std::collections::HashMap::<&[u8], usize>::new();
    let mut bytes = vec![VERSION];
    for (number, (keyspace, key, value)) in batch.operations.iter().enumerate() {
        let end = value.as_ref().and_then(|value| value.last_chunk::<SUFFIX_BYTES>());
        let earlier = end.and_then(|end| ends.insert(end, number));
        let shared = earlier.zip(value.as_ref()).and_then(|(earlier, value)| {
            Some((earlier, common_suffix(batch.operations[earlier].2.as_ref()?, value)))
        });
        let tag = if shared.is_some() { PUT_WITH_SUFFIX } else { value.as_ref().map_or(DELETE, |_| PUT) };
        bytes.put_u8(tag | *keyspace as u8);
        bytes.put_u16_le(key.len() as u16);
        bytes.put_slice(key);
        if let Some(value) = value {
            let own = &value[..value.len() - shared.map_or(0, |(_, length)| length)];
            bytes.put_u32_le(own.len() as u32);
            bytes.put_slice(own);
        }
        if let Some((earlier, length)) = shared {
            bytes.put_u32_le(earlier as u32);
            bytes.put_u32_le(length as u32);
        }
    }
    bytes.into()
}

fn common_suffix(a: &[u8], b: &[u8]) -> usize {
    let chunks = a.rchunks_exact(SUFFIX_BYTES).zip(b.rchunks_exact(SUFFIX_BYTES));
    SUFFIX_BYTES * chunks.take_while(|(a, b)| a == b).count()
}

/// Returns the batch in the payload of an entry, or `None` if it is malformed.
pub(crate) fn decode(mut bytes: Bytes) -> Option<WriteBatch> {
    let take = |bytes: &mut Bytes, length: usize| (length <= bytes.len()).then(|| bytes.split_to(length));
    let mut batch = WriteBatch::default();
    bytes.try_get_u8().ok().filter(|version| *version == VERSION)?;
    while let Ok(first) = bytes.try_get_u8() {
        let keyspace = Keyspace::ALL.into_iter().find(|keyspace| *keyspace as u8 == first & 0x0f)?;
        let length = bytes.try_get_u16_le().ok()?;
        let key = take(&mut bytes, length.into())?;
        let value = match first & 0xf0 {
            DELETE => None,
            PUT | PUT_WITH_SUFFIX => {
                let length = bytes.try_get_u32_le().ok()?;
                Some(take(&mut bytes, length as usize)?)
            }
            _ => return None,
        };
        let value = match value {
            Some(own) if first & 0xf0 == PUT_WITH_SUFFIX => {
                let earlier = batch.operations.get(bytes.try_get_u32_le().ok()? as usize)?.2.as_ref()?;
                let from = earlier.len().checked_sub(bytes.try_get_u32_le().ok()? as usize)?;
                Some([&own[..], &earlier[from..]].concat().into())
            }
            value => value,
        };
        batch.operations.push((keyspace, key, value));
    }
    batch.validate().ok().map(|()| batch)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(payload: &[u8]) -> WriteBatch {
        let mut batch = WriteBatch::default();
        batch.put(Keyspace::History, "1", [b"change", payload].concat());
        batch.delete(Keyspace::Index, "gone");
        batch.put(Keyspace::Data, "key", [b"a longer header", payload].concat());
        batch.put(Keyspace::Meta, "empty", "");
        batch
    }

    #[test]
    fn a_payload_that_two_rows_share_is_stored_once() {
        for length in [0, 63, 64, 65, 5000] {
            let batch = batch(&Vec::from_iter((0..length).map(|at| (at % 251) as u8)));
            let encoded = encode(&batch);
            assert!(encoded.len() < length + 150, "{} bytes for {length}", encoded.len());
            assert_eq!(decode(encoded).unwrap().operations, batch.operations);
        }
    }

    #[test]
    fn a_malformed_entry_never_panics_and_a_truncated_row_is_refused() {
        let encoded = encode(&batch(&[7; 200]));
        assert!(decode(encoded.slice(..encoded.len() - 1)).is_none());
        for at in 0..encoded.len() {
            let mut bytes = encoded.to_vec();
            bytes[at] ^= 0x83;
            assert_ne!(decode(bytes.into()).map(|batch| batch.operations), Some(batch(&[7; 200]).operations));
        }
    }
}
