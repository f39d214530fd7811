//! Merges the partitions of an index query into one list, ordered by indexed value and then by key.

use std::collections::{BTreeMap, VecDeque};

use odgm_shard_protocol::object::{ObjectKey, Partition};
use odgm_shard_protocol::protocol::cursor;
use odgm_shard_protocol::protocol::end::Indexed;
use odgm_shard_protocol::protocol::request::MAX_INDEXED_KEYS;

use super::page::{Listed, Page, Pages};
use super::{ClientError, Result};

/// Minimum number of keys requested from a partition, unless the page size is lower.
const MIN_KEYS: usize = 16;

/// A merge in progress. It holds one page of each partition.
#[derive(Debug)]
pub(super) struct Ordered {
    partitions: usize,
    /// The cursor after the last returned key.
    cursor: Option<String>,
    /// The partitions that need another page before any key can be returned, with their cursors.
    exhausted: Vec<(Partition, Option<String>)>,
    /// The remaining pages, by their first keys.
    runs: BTreeMap<(Indexed, ObjectKey, Partition), Run>,
}

/// The remaining keys of a page.
#[derive(Debug)]
struct Run {
    partition: Partition,
    revision: u64,
    incarnation: String,
    keys: VecDeque<(Indexed, Listed)>,
    next: Option<String>,
}

impl Ordered {
    /// Starts a merge after a cursor, which is valid in every partition.
    pub(super) fn new(partitions: u32, cursor: Option<String>) -> Self {
        let exhausted =
            (0..partitions).rev().map(|partition| (Partition(partition), cursor.clone())).collect();
        Ordered { partitions: partitions as usize, cursor, exhausted, runs: BTreeMap::new() }
    }

    pub(super) fn cursor(&self) -> Option<String> {
        self.cursor.clone()
    }

    /// Returns the next keys, up to the first one that belongs to another partition. Cancel-safe.
    pub(super) async fn next_page(&mut self, pages: &Pages) -> Result<Option<Page>> {
        let page = pages.selected.page;
        let share = (page / self.partitions).saturating_mul(2).max(MIN_KEYS);
        let limit = share.min(page).min(MAX_INDEXED_KEYS as usize);
        while let Some((partition, cursor)) = self.exhausted.last().cloned() {
            let (objects, end) =
                pages.fetch(partition, cursor.as_deref(), limit, &[("indexed", "1")]).await?;
            pages.check_layout(&end, self.partitions as u32)?;
            let values = end.indexed.filter(|values| values.len() == objects.len());
            let values =
                values.ok_or_else(|| ClientError::Malformed("END lacks the indexed values".to_owned()))?;
            let keys = values.into_iter().zip(objects).collect();
            self.exhausted.pop();
            self.keep(Run {
                partition,
                revision: end.revision,
                incarnation: end.incarnation,
                keys,
                next: end.next,
            });
        }
        let Some((_, mut run)) = self.runs.pop_first() else { return Ok(None) };
        let bound = self.runs.first_key_value().map(|((value, key, _), _)| (value, key));
        let count = run
            .keys
            .partition_point(|(value, listed)| bound.is_none_or(|bound| (value, &listed.key) <= bound));
        let last = run.keys.get(count.saturating_sub(1));
        self.cursor = last.map(|(value, listed)| cursor::encode_hit(&value.0, &listed.key));
        let objects = run.keys.drain(..count.max(1)).map(|(_, listed)| listed).collect();
        let page = Page {
            partition: run.partition,
            revision: run.revision,
            incarnation: run.incarnation.clone(),
            objects,
        };
        self.keep(run);
        Ok(Some(page))
    }

    fn keep(&mut self, run: Run) {
        match run.keys.front() {
            Some((value, listed)) => {
                drop(self.runs.insert((value.clone(), listed.key.clone(), run.partition), run))
            }
            None if run.next.is_some() => self.exhausted.push((run.partition, run.next)),
            None => {}
        }
    }
}
