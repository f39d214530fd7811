//! Writes sorted rows to tables of a given size.
//!
//! Cause: fjall's flushes and merges write tables of 64 MB, and leave their files behind after an error (lsm-tree,
//! `flush_to_tables` in `tree/mod.rs`).

use std::path::PathBuf;

use fjall::{AbstractTree, Keyspace as Tree};
use lsm_tree::table::Writer;
use lsm_tree::table::filter::BloomConstructionPolicy;
use lsm_tree::{Checksum, CompressionType, InternalValue, Table};

use super::versions::set_obsolete;
use crate::Result;
use crate::data::fjall::engine_error;

/// Bytes of rows after which the size of the file is measured.
const MEASURED_BYTES: u64 = 256 << 10;
/// What a row takes in addition to its key and value.
const ROW_BYTES: u64 = 16;

/// Writes the tables of one level. Their files are removed with their last handle, until they are no longer
/// [obsolete](set_obsolete).
pub(crate) struct TableWriter<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) level: usize,
    pub(crate) table_bytes: u64,
    /// Called now and then. An error ends the write.
    pub(crate) check: &'a dyn Fn() -> Result<()>,
}

impl TableWriter<'_> {
    /// Returns durable tables. A key must not occur twice.
    pub(crate) fn write(
        &self,
        rows: impl Iterator<Item = lsm_tree::Result<InternalValue>>,
    ) -> Result<Vec<Table>> {
        let (mut rows, mut tables) = (rows.peekable(), Vec::new());
        while rows.peek().is_some() {
            let id = self.tree.tree.get_next_table_id();
            let written = self.write_one(id, &mut rows);
            // The next open would remove the file too.
            tables.extend(written.inspect_err(|_| drop(std::fs::remove_file(path(self.tree, id))))?);
        }
        Ok(tables)
    }

    fn write_one(
        &self,
        id: u64,
        rows: &mut std::iter::Peekable<impl Iterator<Item = lsm_tree::Result<InternalValue>>>,
    ) -> Result<Option<Table>> {
        let fail = |error: lsm_tree::Error| engine_error("write", self.tree.path(), error.into());
        // The tables of a flush are read by most lookups, and are soon replaced.
        let (compression, filter) = match self.level {
            0 => (CompressionType::None, BloomConstructionPolicy::FalsePositiveRate(0.0001)),
            _ => (CompressionType::Lz4, BloomConstructionPolicy::BitsPerKey(10.0)),
        };
        (self.check)()?;
        let mut writer = Writer::new(path(self.tree, id), id, self.level as u8)
            .map_err(fail)?
            .use_partitioned_index()
            .use_partitioned_filter()
            .use_data_block_compression(compression)
            .use_bloom_policy(filter);
        let bytes = |row: &InternalValue| ROW_BYTES + (row.key.user_key.len() + row.value.len()) as u64;
        let (mut measured, mut unmeasured) = (0, 0);
        while let Some(row) = rows.next_if(|row| {
            let written = measured + unmeasured;
            written == 0 || written + row.as_ref().map_or(0, bytes) <= self.table_bytes
        }) {
            let row = row.map_err(fail)?;
            unmeasured += bytes(&row);
            writer.write(row).map_err(fail)?;
            if unmeasured >= MEASURED_BYTES {
                (self.check)()?;
                let file = std::fs::metadata(path(self.tree, id)).map_err(|error| fail(error.into()))?;
                (measured, unmeasured) = (file.len().max(1), 0);
            }
        }
        let Some((_, checksum)) = writer.finish().map_err(fail)? else { return Ok(None) };
        open(self.tree, id, checksum, 0).map(Some)
    }
}

pub(super) fn path(tree: &Tree, id: u64) -> PathBuf {
    tree.path().join(format!("tables/{id}"))
}

/// Opens a table that no version lists yet. `first_sequence` is added to the sequence numbers of its rows.
pub(super) fn open(tree: &Tree, id: u64, checksum: Checksum, first_sequence: u64) -> Result<Table> {
    let config = tree.tree.tree_config();
    let (cache, files) = (config.cache.clone(), config.descriptor_table.clone());
    let table =
        Table::recover(path(tree, id), checksum, first_sequence, tree.tree.id(), cache, files, false, false);
    table
        .inspect(|table| set_obsolete(table, true))
        .map_err(|error| engine_error("open", tree.path(), error.into()))
}
