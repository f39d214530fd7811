//! Resolves the rows of a damaged store. A payload whose file was rewritten needs the ledger or the list in that file.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;

use bytes::Bytes;

use super::DIR;
use super::file::{ValueFile, unpack};
use super::ledger::{self, Entry, FileRecord};
use super::row::{self, Origin, Reference};
use crate::data::Keyspace;
use crate::data::checkpoint::has_checksum;
use crate::disk::dirs::{create_dir, link, list_if_exists, sync_dir};
use crate::disk::lenient::read_range;
use crate::repair::{SEARCH_BYTES, one_bit};
use crate::{Error, Result, codec};

/// The value files of a damaged database.
pub(crate) struct DamagedValues<'a> {
    database: &'a Path,
    /// The readable rows of the ledger.
    pub(crate) ledger: BTreeMap<Bytes, Bytes>,
    /// The places of each payload according to the lists.
    listed: BTreeMap<Origin, Vec<Origin>>,
    /// By their keys in the ledger, the files that were checked. An intact one has its record, with the bytes in use.
    checked: BTreeMap<Bytes, Option<FileRecord>>,
    /// The payloads that stay in their files.
    kept: BTreeMap<Origin, Entry>,
}

impl<'a> DamagedValues<'a> {
    pub(crate) fn open(database: &'a Path) -> Result<Self> {
        let (paths, mut listed) = (list_if_exists(&database.join(DIR))?, BTreeMap::<_, Vec<_>>::new());
        for file in paths.iter().filter_map(|path| path.file_name()?.to_str()?.parse().ok()) {
            for (origin, offset) in ValueFile::new(database, file).moved()? {
                // A file is far smaller, so a larger offset is damaged.
                listed
                    .entry(origin)
                    .or_default()
                    .extend(u32::try_from(offset).is_ok().then_some(Origin { file, offset }));
            }
        }
        Ok(DamagedValues {
            database,
            ledger: BTreeMap::new(),
            listed,
            checked: BTreeMap::new(),
            kept: BTreeMap::new(),
        })
    }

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

    /// Counts the references of a row, if all its payloads are in intact files. Returns whether it can stay as it is.
    pub(crate) fn keep(&mut self, keyspace: Keyspace, stored: &[u8]) -> bool {
        if !row::has_references(keyspace, stored) {
            return true;
        }
        let found = row::decode(stored)
            .and_then(|row| row.parts.iter().map(|(_, it)| self.locate(*it)).collect::<Option<Vec<_>>>());
        for (file, entry) in found.iter().flatten() {
            let kept = self.kept.entry(entry.reference.origin).or_insert(*entry);
            kept.references += 1;
            if let (1, Some(Some(record))) = (kept.references, self.checked.get_mut(file)) {
                record.live_bytes += u64::from(entry.reference.stored_bytes);
            }
        }
        found.is_some()
    }

    /// Links the files that the [kept](Self::keep) rows need into another database, and returns the rows of its ledger.
    pub(crate) fn link_into(self, database: &Path) -> Result<impl Iterator<Item = (Bytes, Bytes)> + use<>> {
        let mut files = Vec::new();
        for (key, record) in self.checked {
            let Some(record) = record.filter(|record| record.live_bytes > 0) else { continue };
            let [from, to] = [self.database, database].map(|it| ValueFile::new(it, record.number));
            create_dir(&database.join(DIR))?;
            link(&from.path, &to.path)?;
            files.push((key, codec::encode(&record).into()));
        }
        if !files.is_empty() {
            sync_dir(&database.join(DIR))?;
        }
        let payloads = self
            .kept
            .into_iter()
            .map(|(origin, entry)| (ledger::entry_key(origin), codec::encode(&entry).into()));
        Ok(files.into_iter().chain(payloads))
    }

    /// Finds a payload in an intact file. It is read, because the ledger may lack the record of the right file.
    fn locate(&mut self, reference: Reference) -> Option<(Bytes, Entry)> {
        let origin = reference.origin;
        let (key, row) = self.ledger.range(..=ledger::file_key(origin.file)).next_back()?;
        let record: FileRecord = codec::decode(row)?;
        let file = ValueFile::new(self.database, record.number);
        let check =
            || has_checksum(&file.path, record.xxh3).then_some(FileRecord { live_bytes: 0, ..record });
        self.checked.entry(key.clone()).or_insert_with(check).as_ref()?;
        let offset = if record.number == origin.file { origin.offset } else { self.moved(origin)?.offset };
        file.read(offset, reference, &mut Vec::new()).ok()?;
        Some((key.clone(), Entry { references: 0, offset, reference }))
    }

    fn read(&self, reference: Reference, into: &mut Vec<u8>) -> Result<bool> {
        let (start, origin) = (into.len(), reference.origin);
        let mut is_sound = |stored: &[u8]| {
            into.truncate(start);
            into.extend_from_slice(stored);
            unpack(reference, into, start)
        };
        let listed = self.listed.get(&origin).into_iter().flatten().copied();
        for place in BTreeSet::from_iter(listed.chain([origin]).chain(self.moved(origin))) {
            let file = ValueFile::new(self.database, place.file);
            let mut stored = match read_range(&file.path, place.offset, reference.stored_bytes as usize) {
                Err(Error::Io { source, .. }) if source.kind() == ErrorKind::NotFound => continue,
                stored => stored?,
            };
            let is_small = reference.bytes as usize <= SEARCH_BYTES;
            if is_sound(&stored) || (is_small && one_bit(&mut stored, &mut is_sound)) {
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
