//! The part of a flush or an import that concerns value files. None of it takes effect before their tables do.

use std::collections::{BTreeMap, BTreeSet, HashMap, btree_map};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::file::{FileWriter, ValueFile};
use super::garbage::{self, Collect};
use super::ledger::{self, Entry, Ledger};
use super::row::{self, Origin, Reference, SplitRow};
use super::{KEYSPACES, MAX_REFERENCES, MIN_PAYLOAD_BYTES, Payloads, ValueFiles};
use crate::data::Keyspace;
use crate::data::fjall::buffer::Changes;
use crate::data::fjall::shared_space::Claim;
use crate::{Error, Result, codec};

/// The bytes and the number of rewrites after which a flush starts no further one.
const REWRITTEN_BYTES: u64 = 32 << 20;
const REWRITES: usize = 16;
/// The bytes of payloads after which an import starts a new file.
const IMPORTED_FILE_BYTES: usize = 8 << 20;
/// The most payloads that an import separates, because each takes about 400 bytes of memory until its end.
const IMPORTED_PAYLOADS: usize = 1 << 17;

/// The changes that one flush or import makes to the value files.
pub(crate) struct Separation<'a> {
    ledger: Ledger<'a>,
    values: ValueFiles,
    /// The changed entries. Those without references are deleted.
    entries: BTreeMap<Origin, Entry>,
    /// The keys of the changed and of the removed files.
    changed: BTreeSet<u64>,
    removed: Vec<Arc<ValueFile>>,
    writer: Option<FileWriter>,
    /// By checksum, the payloads of the replaced and of the new rows. Those of the unfinished file have their bytes.
    known: HashMap<u64, (Reference, Option<Bytes>)>,
    /// The size of the payloads in the unfinished file, before compression.
    unfinished_bytes: usize,
}

impl<'a> Separation<'a> {
    pub(crate) fn new(ledger: Ledger<'a>, values: ValueFiles) -> Self {
        let (entries, changed, removed, known) = Default::default();
        Separation { ledger, values, entries, changed, removed, writer: None, known, unfinished_bytes: 0 }
    }

    /// Releases the payloads of the rows that the changes replace, and moves their own to a new file.
    pub(crate) fn separate(&mut self, changes: &mut [Changes; 4], payloads: Option<Payloads>) -> Result<()> {
        if self.values.count() > 0 {
            KEYSPACES
                .into_iter()
                .try_for_each(|keyspace| self.release(keyspace, &changes[keyspace.slot()]))?;
        }
        for keyspace in KEYSPACES {
            for (key, row) in &changes[keyspace.slot()].clone() {
                let Some(row) = row else { continue };
                let stored = match (row::decode(row), payloads) {
                    (Some(spliced), _) => self.adopt(spliced)?,
                    (None, Some(payloads)) if row.len() >= MIN_PAYLOAD_BYTES => {
                        self.split(row, payloads(keyspace, row))?
                    }
                    (None, _) => continue,
                };
                changes[keyspace.slot()].insert(key.clone(), Some(stored));
            }
        }
        self.finish_file()?;
        self.remove_unused()
    }

    /// Moves the payloads of an imported row to a file, and returns what remains of it, unless it stays whole.
    pub(crate) fn import(
        &mut self,
        keyspace: Keyspace,
        row: &[u8],
        payloads: Option<Payloads>,
    ) -> Result<Option<Bytes>> {
        // The history comes later, and must still be able to share the payloads of the data.
        let most = if keyspace == Keyspace::Data { IMPORTED_PAYLOADS / 2 } else { IMPORTED_PAYLOADS };
        let is_wanted =
            row.len() >= MIN_PAYLOAD_BYTES && KEYSPACES.contains(&keyspace) && self.entries.len() < most;
        let Some(payloads) = payloads.filter(|_| is_wanted) else { return Ok(None) };
        if self.unfinished_bytes >= IMPORTED_FILE_BYTES {
            self.finish_file()?;
        }
        let row = Bytes::copy_from_slice(row);
        self.split(&row, payloads(keyspace, &row)).map(Some)
    }

    /// Returns the size of all files.
    pub(crate) fn bytes(&self) -> u64 {
        self.values.bytes + self.writer.as_ref().map_or(0, FileWriter::bytes)
    }

    /// Makes the payloads so far durable.
    pub(crate) fn finish_file(&mut self) -> Result<()> {
        if let Some((record, file)) = self.writer.take().map(FileWriter::finish).transpose()? {
            self.values.insert(record.number, record, file);
            self.changed.insert(record.number);
        }
        self.known.values_mut().for_each(|(_, bytes)| *bytes = None);
        self.unfinished_bytes = 0;
        Ok(())
    }

    /// Rewrites the files that are due, as far as `claim` finds disk space for their bytes.
    pub(crate) fn collect<'s>(
        &mut self,
        collect: Collect,
        claim: impl Fn(u64) -> Option<Claim<'s>>,
    ) -> Result<()> {
        let mut rewritten = 0;
        for _ in 0..REWRITES {
            let records = self.values.candidates(collect);
            let Some(range) = garbage::next_rewrite(&records, collect) else { break };
            let bytes = records[range.clone()].iter().map(|file| file.live_bytes).sum();
            let Some(claim) = (rewritten < REWRITTEN_BYTES).then(|| claim(bytes)).flatten() else { break };
            let inputs: Vec<_> = self
                .values
                .files
                .values()
                .skip(range.start)
                .take(range.len())
                .map(|(_, it)| it.clone())
                .collect();
            match self.rewrite(range) {
                Ok(()) => claim.keep_until_removed(inputs.first().map(|file| &*file.path)),
                Err(Error::Full { .. }) => break,
                // The store stays writable, so that the value can be deleted or replaced.
                Err(error @ Error::Corrupt { .. }) if matches!(collect, Collect::For(_)) => {
                    tracing::error!(%error, "failed to reclaim the space of deleted data; run `odgm cluster check`");
                    inputs.iter().for_each(|file| file.is_damaged.store(true, Ordering::Relaxed));
                }
                Err(error) => return Err(error),
            }
            rewritten += bytes;
        }
        Ok(())
    }

    /// Adds the rows of the ledger to the changes.
    pub(crate) fn record(&self, changes: &mut [Changes; 4]) {
        let meta = &mut changes[Keyspace::Meta.slot()];
        for (origin, entry) in &self.entries {
            meta.insert(
                ledger::entry_key(*origin),
                (entry.references > 0).then(|| codec::encode(entry).into()),
            );
        }
        for first in &self.changed {
            let row = self.values.files.get(first).map(|(record, _)| codec::encode(record).into());
            meta.insert(ledger::file_key(*first), row);
        }
    }

    /// Returns the files after the flush, whose tables must be durable.
    pub(crate) fn commit(self) -> ValueFiles {
        self.removed.iter().for_each(|file| file.release());
        self.values
    }

    /// Removes the files that were written since `before`.
    pub(crate) fn abandon(self, before: &ValueFiles) {
        (before.next..self.values.next)
            .for_each(|number| ValueFile::new(&self.ledger.trees.path, number).release());
    }

    fn release(&mut self, keyspace: Keyspace, changes: &Changes) -> Result<()> {
        let ledger = self.ledger;
        for key in changes.keys() {
            for reference in ledger.references(keyspace, key)? {
                let entry = self.entry(reference.origin)?;
                entry.references = entry.references.checked_sub(1).ok_or_else(|| ledger.corrupt())?;
                self.known.insert(reference.checksum, (reference, None));
            }
        }
        Ok(())
    }

    /// Counts the references of a [spliced](super::splice) row, and moves the payload that follows them.
    fn adopt(&mut self, mut row: SplitRow) -> Result<Bytes> {
        for (_, reference) in &row.parts {
            self.entry(reference.origin)?.references += 1;
        }
        if row.rest.len() >= MIN_PAYLOAD_BYTES {
            row.parts.push((Bytes::new(), self.refer(std::mem::take(&mut row.rest))?));
        }
        Ok(row.encode())
    }

    fn split(&mut self, row: &Bytes, payloads: Vec<Range<usize>>) -> Result<Bytes> {
        let (mut parts, mut end) = (Vec::new(), 0);
        for range in payloads {
            if range.len() >= MIN_PAYLOAD_BYTES && end <= range.start && range.end <= row.len() {
                parts.push((row.slice(end..range.start), self.refer(row.slice(range.clone()))?));
                end = range.end;
            }
        }
        Ok(if parts.is_empty() { row.clone() } else { SplitRow { parts, rest: row.slice(end..) }.encode() })
    }

    /// Adds a reference to a payload, which is written unless it is known.
    fn refer(&mut self, payload: Bytes) -> Result<Reference> {
        let checksum = xxh3_64(&payload);
        // The checksum is not cryptographic, and a file may be damaged, so the bytes decide.
        let same = self.known.get(&checksum).filter(|(reference, bytes)| match bytes {
            Some(bytes) => *bytes == payload,
            None => {
                let mut stored = Vec::new();
                self.values.read(self.ledger, *reference, &mut stored).is_ok() && stored == payload
            }
        });
        if let Some(&(reference, _)) = same
            && let entry @ Entry { references: ..MAX_REFERENCES, .. } = self.entry(reference.origin)?
        {
            entry.references += 1;
            return Ok(reference);
        }
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => none.insert(FileWriter::create(&self.ledger.trees.path, self.values.next)?),
        };
        let reference @ Reference { origin, .. } = writer.add(&payload, checksum)?;
        self.entries.insert(origin, Entry { references: 1, offset: origin.offset, reference });
        self.unfinished_bytes += payload.len();
        self.known.insert(checksum, (reference, Some(payload)));
        Ok(reference)
    }

    fn entry(&mut self, origin: Origin) -> Result<&mut Entry> {
        Ok(match self.entries.entry(origin) {
            btree_map::Entry::Occupied(changed) => changed.into_mut(),
            btree_map::Entry::Vacant(unchanged) => unchanged.insert(self.ledger.entry(origin)?),
        })
    }

    fn remove_unused(&mut self) -> Result<()> {
        let ledger = self.ledger;
        for (origin, entry) in self.entries.clone().into_iter().filter(|(_, entry)| entry.references == 0) {
            let (&first, _) = self.values.files.get_prev(&origin.file).ok_or_else(|| ledger.corrupt())?;
            let live_bytes = &mut self.values.files[&first].0.live_bytes;
            *live_bytes = live_bytes
                .checked_sub(entry.reference.stored_bytes.into())
                .ok_or_else(|| ledger.corrupt())?;
            self.changed.insert(first);
            if *live_bytes == 0 {
                self.remove(first);
            }
        }
        Ok(())
    }

    /// Replaces the files at these positions by one. Changes nothing if it fails.
    fn rewrite(&mut self, positions: Range<usize>) -> Result<()> {
        let keys = self.values.files.keys().copied().chain([u64::MAX]);
        let bounds = Vec::from_iter(keys.skip(positions.start).take(positions.len() + 1));
        let mut writer = FileWriter::create(&self.ledger.trees.path, self.values.next)?;
        let mut moved = Vec::new();
        for pair in bounds.windows(2) {
            let origins = Origin { file: pair[0], offset: 0 }..Origin { file: pair[1], offset: 0 };
            let mut entries = self.ledger.entries(&origins)?;
            entries.extend(self.entries.range(origins));
            for (origin, entry) in entries.into_iter().filter(|(_, entry)| entry.references > 0) {
                let offset = writer.copy(&self.values.files[&pair[0]].1, entry.offset, entry.reference)?;
                moved.push((origin, Entry { offset, ..entry }));
            }
        }
        let (record, file) = writer.finish()?;
        self.entries.extend(moved);
        bounds[..positions.len()].iter().for_each(|first| self.remove(*first));
        self.values.insert(bounds[0], record, file);
        Ok(())
    }

    fn remove(&mut self, first: u64) {
        if let Some((record, file)) = self.values.files.remove(&first) {
            self.values.bytes -= record.bytes;
            self.changed.insert(first);
            self.removed.push(file);
        }
    }
}
