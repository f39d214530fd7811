//! Resolves the rows of a damaged store. Only a payload whose file was rewritten needs the ledger.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use bytes::Bytes;

use super::file::{ValueFile, unpack};
use super::ledger::{self, Entry, FileRecord};
use super::row::{self, Origin, Reference};
use crate::data::Keyspace;
use crate::disk::lenient::read_range;
use crate::repair::one_bit;
use crate::{Error, Result, codec};

/// The value files of a damaged database.
pub(crate) struct DamagedValues<'a> {
    pub(crate) database: &'a Path,
    /// The readable rows of the ledger.
    pub(crate) ledger: BTreeMap<Bytes, Bytes>,
}

impl DamagedValues<'_> {
    /// Returns a row as it was written, or `None` if one of its payloads is lost.
    pub(crate) fn resolve(&self, keyspace: Keyspace, stored: Bytes) -> Result<Option<Bytes>> {
        if !row::has_references(keyspace, &stored) {
            return Ok(Some(stored));
        }
        let Some(row) = row::decode(&stored) else { return Ok(None) };
        let mut is_whole = true;
        let row =
            row.assemble(|reference, into| self.read(reference, into).map(|found| is_whole &= found))?;
        Ok(is_whole.then_some(row))
    }

    fn read(&self, reference: Reference, into: &mut Vec<u8>) -> Result<bool> {
        let (start, origin) = (into.len(), reference.origin);
        let mut is_sound = |stored: &[u8]| {
            into.truncate(start);
            into.extend_from_slice(stored);
            unpack(reference, into, start)
        };
        for place in [origin].into_iter().chain(self.moved(origin).filter(|place| *place != origin)) {
            let file = ValueFile::new(self.database, place.file);
            let mut stored = match read_range(&file.path, place.offset, reference.stored_bytes as usize) {
                Err(Error::Io { source, .. }) if source.kind() == ErrorKind::NotFound => continue,
                stored => stored?,
            };
            // Each candidate of a compressed payload would have to be unpacked.
            let is_plain = reference.stored_bytes == reference.bytes;
            if is_sound(&stored) || (is_plain && one_bit(&mut stored, &mut is_sound)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn moved(&self, origin: Origin) -> Option<Origin> {
        let file: FileRecord =
            codec::decode(self.ledger.range(..=ledger::file_key(origin.file)).next_back()?.1)?;
        let entry: Entry = codec::decode(self.ledger.get(&ledger::entry_key(origin))?)?;
        Some(Origin { file: file.number, offset: entry.offset })
    }
}
