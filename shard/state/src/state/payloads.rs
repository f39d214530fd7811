//! Finds the payloads in a row, so that the data layer stores those of an object and of its changes once.

use std::ops::Range;

use bytes::Bytes;
use odgm_shard_protocol::model::file::chunk_hash;
use odgm_storage::data::{Direction, Keyspace, MIN_PAYLOAD_BYTES};

use super::change_row::{self, ChangeRow};
use super::view::ObjectView;
use super::{Change, ChangeKind, layout};
use crate::Result;

/// The [`Payloads`](odgm_storage::data::Payloads) of the rows of a partition.
pub fn payloads(keyspace: Keyspace, row: &Bytes) -> Vec<Range<usize>> {
    let of_value =
        |record: &Bytes| layout::decode_stored(record).map_or(0, |stored| stored.value.payload.len());
    // A replaced value, which ends with its payload, directly precedes the new payload.
    let (replaced, own) = match keyspace {
        Keyspace::Data => (0, of_value(row)),
        Keyspace::History => {
            change_row::decode(0, &row.clone().into()).map_or((0, 0), |ChangeRow { change, copy, .. }| {
                match change.kind {
                    ChangeKind::Put(value) => (of_value(&copy), value.payload.len()),
                    ChangeKind::Delete => (of_value(&copy), 0),
                }
            })
        }
        Keyspace::Index | Keyspace::Meta => (0, 0),
    };
    let start = row.len() - own;
    vec![start - replaced..start, start..row.len()]
}

impl ObjectView {
    /// Estimates the space that discarding the history frees. A large payload that is still current would stay.
    pub fn history_own_bytes(&self) -> Result<u64> {
        let (bounds, mut bytes) = (self.history()?, self.history_bytes()?);
        for change in self.changes_reading(bounds.oldest, bounds.last, Direction::Forward, |_| false) {
            let Change { key, time, kind: ChangeKind::Put(value), .. } = change? else { continue };
            // A shared payload was not read. The size of the history omits current chunks already.
            if !(1..MIN_PAYLOAD_BYTES).contains(&value.payload.len())
                && chunk_hash(&key).is_none()
                && let Some(record) = self.describe(&key)?.filter(|record| record.time == time)
            {
                let size = self.key_bytes(&key, &record)?;
                bytes = bytes.saturating_sub(if size >= MIN_PAYLOAD_BYTES as u64 { size } else { 0 });
            }
        }
        Ok(bytes)
    }
}
