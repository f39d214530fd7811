//! The form that a row has in a table if its payloads are in value files.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::data::{Keyspace, MAX_VALUE_BYTES};

/// The keyspaces that may have such rows.
pub(crate) const KEYSPACES: [Keyspace; 2] = [Keyspace::Data, Keyspace::History];
/// The start of such a row. All rows of earlier versions start with a small version number.
const MARK: &[u8] = b"\xffodgm-values-1\0";

/// Where a payload was first written. This identifies it, also after its file was rewritten.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) file: u64,
    pub(super) offset: u64,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Reference {
    pub(super) origin: Origin,
    /// Less than `bytes` if the payload is compressed.
    pub(super) stored_bytes: u32,
    pub(super) bytes: u32,
    /// The xxh3-64 of the uncompressed payload.
    pub(super) checksum: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SplitRow {
    /// Each payload with the bytes before it.
    pub(super) parts: Vec<(Bytes, Reference)>,
    pub(super) rest: Bytes,
}

impl SplitRow {
    pub(super) fn encode(&self) -> Bytes {
        [MARK, &codec::encode(self)].concat().into()
    }

    /// Returns the whole row. `read` appends a payload.
    pub(super) fn assemble<E>(
        &self,
        mut read: impl FnMut(Reference, &mut Vec<u8>) -> Result<(), E>,
    ) -> Result<Bytes, E> {
        let mut row = Vec::with_capacity(self.bytes());
        for (before, reference) in &self.parts {
            row.extend_from_slice(before);
            read(*reference, &mut row)?;
        }
        row.extend_from_slice(&self.rest);
        Ok(row.into())
    }

    pub(super) fn bytes(&self) -> usize {
        self.parts.iter().map(|(before, it)| before.len() + it.bytes as usize).sum::<usize>()
            + self.rest.len()
    }
}

pub(super) fn has_references(keyspace: Keyspace, stored: &[u8]) -> bool {
    stored.starts_with(MARK) && KEYSPACES.contains(&keyspace)
}

pub(super) fn decode(stored: &[u8]) -> Option<SplitRow> {
    let row: SplitRow = codec::decode(stored.strip_prefix(MARK)?)?;
    (row.bytes() <= MAX_VALUE_BYTES && row.parts.iter().all(|(_, it)| it.stored_bytes <= it.bytes))
        .then_some(row)
}
