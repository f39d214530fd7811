//! Reads the files of a tree without fjall, skipping what is damaged.
//!
//! Cause: fjall's iterators end at the first bad block, and one bad index block or version file makes a table or a
//! database unreadable. A table starts with its data blocks, each with its own checksums (lsm-tree,
//! `table/writer/mod.rs`), so they can be read without anything else. In a version file, the list of its
//! tables follows a few short fields (`encode_into` in `version/mod.rs`).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use lsm_tree::coding::Decode;
use lsm_tree::table::block::decoder::ParsedItem;
use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::filter::standard_bloom::Builder;
use lsm_tree::table::{Block, DataBlock};
use lsm_tree::{AnyTree, Cache, Checksum, InternalValue, Table, ValueType};
use xxhash_rust::xxh3::xxh3_128;

use super::table_writer::{self, TableWriter};
use super::trees::Trees;
use super::versions::Run;
use super::{journal, merges, tables};
use crate::data::Keyspace;
use crate::data::checkpoint::has_checksum;
use crate::data::fjall::policy;
use crate::disk::dirs::{self, names};
use crate::disk::lenient::{read_file, read_range};
use crate::repair::one_bit;
use crate::{Error, Result};

const MAGIC: &[u8] = b"LSM\x03";
const HEADER_BYTES: usize = Header::serialized_len();
/// Bytes that are searched for the next block at a time.
const SEARCH_BYTES: usize = 64 << 10;

/// One version of a key.
#[derive(Debug, Clone)]
pub(crate) struct Version {
    pub(crate) key: Bytes,
    pub(crate) sequence: u64,
    /// `None` is a delete.
    pub(crate) value: Option<Bytes>,
}

/// A table of a tree.
#[derive(Debug, Clone)]
pub(crate) struct TableFile {
    path: PathBuf,
    /// Added to the sequence number of each row.
    first_sequence: u64,
    /// The level, the id and the checksum, if the version of the tree is readable.
    listed: Option<(usize, u64, u128)>,
}

/// Returns the runs of a tree, each in key order. If its version is unreadable, every table file is a run.
pub(crate) fn runs(database: &Path, tree: u64) -> Vec<Vec<TableFile>> {
    let dir = database.join(format!("keyspaces/{tree}"));
    let pointer = tables::undone_pointer(database, tree).or_else(|| read_file(&dir.join("current")).ok());
    pointer.and_then(|pointer| listed(&dir, &version(&dir, &pointer)?)).unwrap_or_else(|| {
        let paths = names(&dir.join("tables"))
            .unwrap_or_default()
            .into_iter()
            .map(|name| dir.join("tables").join(name));
        paths.map(|path| vec![TableFile { path, first_sequence: 0, listed: None }]).collect()
    })
}

/// Returns the version file that a pointer names, with a flipped bit in either of them corrected.
fn version(tree: &Path, pointer: &[u8]) -> Option<Vec<u8>> {
    let (id, rest) = pointer.split_first_chunk()?;
    let (id, sum) = (u64::from_le_bytes(*id), u128::from_le_bytes(*rest.first_chunk()?));
    let read = |id: u64| read_file(&tree.join(format!("v{id}"))).ok();
    let is_sound = |bytes: &[u8]| (xxh3_128(bytes) ^ sum).count_ones() <= 1;
    let mut similar = [id].into_iter().chain((0..64).map(|bit| id ^ (1 << bit))).filter_map(read);
    similar.find(|bytes| is_sound(bytes)).or_else(|| {
        let mut bytes = read(id)?;
        one_bit(&mut bytes, is_sound).then_some(bytes)
    })
}

fn listed(tree: &Path, version: &[u8]) -> Option<Vec<Vec<TableFile>>> {
    // The format and the version of the crate, then the type of the tree (0), its levels and its hash.
    let mut version = version.get(version.iter().position(|byte| *byte == 0)? + 3..)?;
    let mut runs = Vec::new();
    for level in 0..version.try_get_u8().ok()? {
        for _run in 0..version.try_get_u8().ok()? {
            let tables = (0..version.try_get_u32_le().ok()?).map(|_| {
                let id = version.try_get_u64_le().ok()?;
                version = version.get(1..)?;
                let listed = Some((level.into(), id, version.try_get_u128_le().ok()?));
                let first_sequence = version.try_get_u64_le().ok()?;
                Some(TableFile { path: tree.join(format!("tables/{id}")), first_sequence, listed })
            });
            runs.push(tables.collect::<Option<_>>()?);
        }
    }
    Some(runs)
}

/// Gives an empty tree the readable rows of these runs: it links the intact tables, and rewrites the others. Returns
/// `false`, and does nothing, if the order of the tables is unknown.
pub(crate) fn link(runs: &[Vec<TableFile>], into: &Trees, keyspace: Keyspace) -> Result<bool> {
    let tree = &into.keyspaces[keyspace.slot()];
    let ids: Option<Vec<u64>> = runs.iter().flatten().map(|file| Some(file.listed?.1)).collect();
    let (Some(ids), AnyTree::Standard(inner)) = (ids, &tree.tree) else { return Ok(false) };
    ids.iter().for_each(|id| inner.table_id_counter.fetch_max(id + 1));
    let mut linked = Vec::new();
    for files in runs {
        let mut run = Run { level: 0, tables: Vec::new() };
        for (file, (level, id, checksum)) in files.iter().filter_map(|file| Some((file, file.listed?))) {
            run.level = level;
            if has_checksum(&file.path, checksum) && dirs::link(&file.path, &table_writer::path(tree, id))? {
                run.tables.push(table_writer::open(
                    tree,
                    id,
                    Checksum::from_raw(checksum),
                    file.first_sequence,
                )?);
                continue;
            }
            let rows = file.blocks().flatten().flatten().map(|Version { key, sequence, value }| {
                let kind = if value.is_some() { ValueType::Value } else { ValueType::Tombstone };
                Ok(InternalValue::from_components(&key[..], &value.unwrap_or_default()[..], sequence, kind))
            });
            let writer = TableWriter { tree, level, table_bytes: policy::table_bytes(0), check: &|| Ok(()) };
            run.tables.extend(writer.write(merges::newest(rows))?);
        }
        // A block that a search has found may be part of a stored value.
        if !run.tables.is_sorted_by(|a, b| a.metadata.key_range.max() < b.metadata.key_range.min()) {
            return Ok(false);
        }
        run.tables.iter().for_each(|table| into.db.supervisor.seqno.fetch_max(table.get_highest_seqno() + 1));
        linked.push(run);
    }
    dirs::sync_dir(&tree.path().join("tables"))?;
    into.arrange(keyspace, &linked).map(|()| true)
}

/// Returns the rows of each tree in the journals of a database, and whether acknowledged batches are missing.
pub(crate) fn journaled(
    database: &Path,
    closed: Option<journal::JournalEnd>,
) -> Result<([Vec<Version>; 4], bool)> {
    let (mut trees, mut has_gap): ([Vec<Version>; 4], _) = Default::default();
    for (number, path) in journal::journals(database)? {
        let closed =
            closed.as_ref().filter(|closed| closed.number == number).map_or(0, |closed| closed.bytes);
        let bytes = journal::read_data(&path).or_else(|_| read_file(&path))?;
        has_gap |= journal::salvage(bytes, closed, |journal::Item { tree, sequence, key, value }| {
            if let Some(rows) = trees.get_mut((tree as usize).wrapping_sub(1)) {
                rows.push(Version { key, sequence, value });
            }
        });
    }
    trees.iter_mut().for_each(|rows| rows.sort_by(|a, b| (&a.key, b.sequence).cmp(&(&b.key, a.sequence))));
    Ok((trees, has_gap))
}

impl TableFile {
    /// Iterates over the data blocks. `None` stands for blocks that are unreadable.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = Option<Vec<Version>>> + use<> {
        let (table, mut next) = (self.clone(), Some(0));
        let mut last_key = Bytes::new();
        std::iter::from_fn(move || {
            let offset = next.take()?;
            let Some(header) = table.header(offset) else {
                next = table.find_header(offset + 1);
                return Some(None);
            };
            (header.block_type == BlockType::Data).then_some(())?;
            next = Some(offset + HEADER_BYTES as u64 + u64::from(header.data_length));
            // A block that was found by a search may be part of a stored value.
            let rows = table
                .rows(offset, header)
                .filter(|rows| rows.first().is_some_and(|first| first.key >= last_key));
            last_key = rows
                .as_ref()
                .and_then(|rows| rows.last())
                .map_or_else(|| last_key.clone(), |last| last.key.clone());
            Some(rows)
        })
    }

    fn header(&self, offset: u64) -> Option<Header> {
        let decode = |bytes: &[u8]| Header::decode_from(&mut &*bytes).ok();
        let mut bytes = read_range(&self.path, offset, HEADER_BYTES).ok()?;
        decode(&bytes)
            .or_else(|| one_bit(&mut bytes, |bytes| decode(bytes).is_some()).then(|| decode(&bytes))?)
    }

    fn find_header(&self, mut offset: u64) -> Option<u64> {
        loop {
            let bytes = read_range(&self.path, offset, SEARCH_BYTES + MAGIC.len()).ok()?;
            let mut starts = (offset..).zip(bytes.windows(MAGIC.len())).filter(|(_, bytes)| *bytes == MAGIC);
            match starts.find(|(start, _)| self.header(*start).is_some()) {
                Some((start, _)) => return Some(start),
                None if bytes.len() < SEARCH_BYTES => return None,
                None => offset += SEARCH_BYTES as u64,
            }
        }
    }

    fn rows(&self, offset: u64, header: Header) -> Option<Vec<Version>> {
        let mut stored =
            read_range(&self.path, offset + HEADER_BYTES as u64, header.data_length as usize).ok()?;
        let is_sound = |bytes: &[u8]| xxh3_128(bytes) == header.checksum.into_u128();
        (is_sound(&stored) || one_bit(&mut stored, is_sound)).then_some(())?;
        // Only the table's metadata names the compression, but plain rows are no valid LZ4 of their own length.
        let length = header.uncompressed_length as usize;
        let unpacked =
            lz4_flex::block::decompress(&stored, length).ok().filter(|bytes| bytes.len() == length);
        let data = unpacked.or_else(|| (stored.len() == length).then_some(stored))?;
        let block = DataBlock::new(Block { header, data: data.into() });
        let row = |item: lsm_tree::InternalValue| Version {
            key: Bytes::copy_from_slice(&item.key.user_key),
            sequence: item.key.seqno + self.first_sequence,
            value: (!item.is_tombstone()).then(|| Bytes::copy_from_slice(&item.value)),
        };
        Some(block.iter().map(|item| row(item.materialize(block.as_slice()))).collect())
    }

    /// Fails unless the file can be opened or is missing, so that a passing error is not taken for damage.
    pub(crate) fn check_access(&self) -> Result<()> {
        match std::fs::File::open(&self.path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(Error::io("open", &self.path, error))
            }
            _ => Ok(()),
        }
    }

    /// Opens the filter and the index of the table, if they are intact.
    pub(crate) fn index(&self) -> Option<TableIndex> {
        let cache = Arc::new(Cache::with_capacity_bytes(1 << 20));
        let table = Table::recover(
            self.path.clone(),
            Checksum::from_raw(0),
            self.first_sequence,
            0,
            cache,
            None,
            true,
            true,
        );
        table.ok().map(TableIndex)
    }
}

/// Tells which keys the unreadable blocks of a table may have held.
pub(crate) struct TableIndex(Table);

impl TableIndex {
    /// Returns whether an unreadable block may have held a later version of a key.
    pub(crate) fn may_hide(&self, row: &Version) -> bool {
        row.sequence < self.0.get_highest_seqno()
            && self.0.get(&row.key, u64::MAX, Builder::get_hash(&row.key)).is_err()
    }

    /// Returns the first and the last key of the table.
    pub(crate) fn bounds(&self) -> (Bytes, Bytes) {
        let range = &self.0.metadata.key_range;
        (Bytes::copy_from_slice(range.min()), Bytes::copy_from_slice(range.max()))
    }

    /// Returns the number of data blocks.
    pub(crate) fn blocks(&self) -> u64 {
        self.0.metadata.data_block_count
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;

    #[test]
    fn the_version_names_the_tables_of_a_tree_whatever_its_directory_holds() {
        let dir = tempfile::tempdir().unwrap();
        let trees = fixture::open(dir.path());
        for key in ["a", "a"] {
            fixture::put(&trees, key);
            trees.flush_memtables().unwrap();
        }
        let tables = dir.path().join("keyspaces/1/tables");
        let mut files: Vec<_> = names(&tables).unwrap().into_iter().map(|name| tables.join(name)).collect();
        std::fs::rename(&files[0], tables.join("99")).unwrap();
        let mut listed: Vec<_> = runs(dir.path(), 1).concat().into_iter().map(|table| table.path).collect();
        [&mut files, &mut listed].into_iter().for_each(|paths| paths.sort());
        assert_eq!((listed.len(), listed), (2, files));
    }
}
