//! Estimates the dead rows of each table from a sample of its keys. The keys are those that end its blocks, so a row is
//! sampled about in proportion to its size.
//!
//! Cause: a table records only its number of tombstones, and the iterator over its index is private (lsm-tree,
//! `table/block_index`).

use std::collections::HashMap;
use std::fs::File;

use bytes::Bytes;
use lsm_tree::Table;
use lsm_tree::table::block::decoder::ParsedItem;
use lsm_tree::table::filter::standard_bloom::Builder;
use lsm_tree::table::{Block, BlockHandle, IndexBlock, KeyedBlockHandle};
use xxhash_rust::xxh3::xxh3_64;

use super::versions::Run;
use crate::data::fjall::policy::{Dead, TableFacts};

/// The most keys that are sampled in a table.
const KEYS: u64 = 64;

/// The samples of the tables of one tree, by their ids.
#[derive(Default)]
pub(crate) struct Samples(HashMap<u64, Sampled>);

#[derive(Default)]
struct Sampled {
    /// Read once the table may have dead rows.
    keys: Option<Vec<Sample>>,
}

struct Sample {
    key: Bytes,
    /// The part of the file that it stands for.
    bytes: u64,
    is_tombstone: bool,
    is_dead: bool,
}

/// Describes the tables of a tree without their dead rows, and reads nothing.
pub(crate) fn describe(runs: &[Run]) -> Vec<TableFacts> {
    let facts = |level, table: &Table| TableFacts {
        level,
        first: Bytes::copy_from_slice(table.metadata.key_range.min()),
        last: Bytes::copy_from_slice(table.metadata.key_range.max()),
        bytes: table.metadata.file_size,
        rows: table.metadata.item_count,
        dead: Vec::new(),
    };
    runs.iter().flat_map(|run| run.tables.iter().map(|table| facts(run.level, table))).collect()
}

impl Samples {
    /// Like [`describe`], with the dead rows. It compares only the tables that have not met in an earlier call. Rows that
    /// are unreadable count as live.
    pub(crate) fn estimate(&mut self, runs: &[Run]) -> Vec<TableFacts> {
        let mut known = std::mem::take(&mut self.0);
        let mut facts = describe(runs);
        let (mut newer, mut newer_unknown) = (Vec::<&Table>::new(), Vec::<&Table>::new());
        for (table, facts) in runs.iter().flat_map(|run| &run.tables).zip(&mut facts) {
            let earlier = known.remove(&table.id());
            let unmet = if earlier.is_some() { &newer_unknown } else { &newer };
            let range = &table.metadata.key_range;
            let above: Vec<&Table> = unmet
                .iter()
                .copied()
                .filter(|it| it.metadata.key_range.overlaps_with_key_range(range))
                .collect();
            newer_unknown.extend(earlier.is_none().then_some(table));
            newer.push(table);
            let mut sampled = earlier.unwrap_or_default();
            if !above.is_empty() || table.metadata.tombstone_count > 0 {
                for sample in sampled.keys.get_or_insert_with(|| sample(table).unwrap_or_default()) {
                    sample.is_dead =
                        sample.is_dead || above.iter().any(|newer| find(newer, &sample.key).is_some());
                }
            }
            facts.dead = dead(sampled.keys.as_deref().unwrap_or_default(), table.metadata.tombstone_count);
            self.0.insert(table.id(), sampled);
        }
        facts
    }
}

fn dead(samples: &[Sample], tombstones: u64) -> Vec<Dead> {
    // Beside large rows, no tombstone may end a block.
    let marked = samples.iter().filter(|it| it.is_tombstone).count();
    let each = tombstones / if marked > 0 { marked } else { samples.len().max(1) } as u64;
    let all = samples.iter().map(|it| Dead {
        key: it.key.clone(),
        bytes: if it.is_dead { it.bytes } else { 0 },
        tombstones: if it.is_tombstone || marked == 0 { each } else { 0 },
    });
    all.filter(|it| it.bytes + it.tombstones > 0).collect()
}

fn find(table: &Table, key: &[u8]) -> Option<lsm_tree::InternalValue> {
    table
        .metadata
        .key_range
        .contains_key(key)
        .then(|| table.get(key, u64::MAX, Builder::get_hash(key)).ok()?)?
}

/// Takes one key from each of equal parts of the file, at a position that no pattern of deletes can match.
fn sample(table: &Table) -> lsm_tree::Result<Vec<Sample>> {
    let file = File::open(&*table.path)?;
    let read = |handle: BlockHandle| -> lsm_tree::Result<Vec<KeyedBlockHandle>> {
        let index = IndexBlock::new(Block::from_file(&file, handle, table.metadata.index_block_compression)?);
        Ok(index.iter().map(|item| item.materialize(index.as_slice())).collect())
    };
    let mut blocks = read(table.regions.tli)?;
    if table.regions.index.is_some() {
        blocks = blocks
            .into_iter()
            .map(|part| read(part.into_inner()))
            .collect::<lsm_tree::Result<Vec<_>>>()?
            .concat();
    }
    let end = |block: &KeyedBlockHandle| *block.offset() + u64::from(block.size());
    let part = (blocks.last().map_or(0, end) / KEYS).max(1);
    let mut samples = Vec::<Sample>::new();
    for number in 0..KEYS {
        let offset = number * part + xxh3_64(&(table.id() * KEYS + number).to_le_bytes()) % part;
        let Some(block) = blocks.get(blocks.partition_point(|block| end(block) <= offset)) else { break };
        let (key, bytes) = (Bytes::copy_from_slice(block.end_key()), table.metadata.file_size / KEYS);
        if let Some(same) = samples.last_mut().filter(|last| last.key == key) {
            same.bytes += bytes;
            continue;
        }
        let is_tombstone =
            table.metadata.tombstone_count > 0 && find(table, &key).is_some_and(|row| row.is_tombstone());
        samples.push(Sample { key, bytes, is_tombstone, is_dead: is_tombstone });
    }
    Ok(samples)
}

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;
    use crate::data::Keyspace;
    use crate::data::fjall::policy::Layout;

    #[test]
    fn a_few_large_rows_among_many_small_ones_count_by_their_size() {
        let dir = tempfile::tempdir().unwrap();
        let (trees, mut samples) = (fixture::open(dir.path()), Samples::default());
        let mut dead_bytes = || {
            trees.flush_memtables().unwrap();
            Layout { tables: &samples.estimate(&trees.runs(Keyspace::Data)), flushes: 0 }.dead_bytes()
        };
        for number in 0..10_000_u32 {
            trees.keyspaces[0]
                .insert(number.to_be_bytes(), vec![0; if number % 50 == 0 { 15_000 } else { 10 }])
                .unwrap();
        }
        assert_eq!(dead_bytes(), 0);
        (0..10_000_u32)
            .step_by(100)
            .for_each(|number| trees.keyspaces[0].remove(number.to_be_bytes()).unwrap());
        assert!((1_000_000..2_200_000).contains(&dead_bytes()));
    }
}
