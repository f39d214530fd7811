//! Finds the payloads in a row, so that the data layer stores those of an object and of its changes once.

use std::ops::Range;

use bytes::Bytes;
use odgm_storage::data::Keyspace;

use super::change_row::{self, ChangeRow};
use super::{ChangeKind, layout};

/// The [`Payloads`](odgm_storage::data::fjall::Payloads) of the rows of a partition.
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
