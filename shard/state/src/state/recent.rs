//! An in-memory cache of the heads of recently changed objects. Each write reads its object's head, and
//! recently written objects are often written again.

use ahash::RandomState;
use odgm_shard_protocol::object::ObjectId;
use quick_cache::UnitWeighter;
use quick_cache::unsync::Cache;

use super::layout::{self, Head, HeadRow, Summary};
use crate::Result;

/// Capacity of a replica's head cache; about 1 MiB.
const HEADS: usize = 8192;

/// A head as stored in the data layer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredHead {
    pub(crate) head: Head,
    /// Whether the row also holds the object's own value.
    pub(crate) holds_value: bool,
    /// The summary of the own value, if known. An overwrite needs its size.
    pub(crate) value: Option<Summary>,
}

impl StoredHead {
    pub(crate) fn of(row: &HeadRow) -> Result<Self> {
        let value = row.value.as_ref().map(layout::decode_stored).transpose()?.map(|stored| stored.summary());
        Ok(StoredHead { head: row.head, holds_value: value.is_some(), value })
    }
}

/// The head cache; `None` marks an absent object. Discarded if a batch is not written.
#[derive(Debug)]
pub struct RecentHeads(Cache<ObjectId, Option<StoredHead>, UnitWeighter, RandomState>);

impl Default for RecentHeads {
    fn default() -> Self {
        RecentHeads(Cache::with(HEADS as u64, UnitWeighter, RandomState::new(), Default::default()))
    }
}

impl RecentHeads {
    pub(crate) fn get(&self, object: &ObjectId) -> Option<Option<StoredHead>> {
        self.0.get(object).copied()
    }

    pub(crate) fn set(&mut self, object: ObjectId, head: Option<StoredHead>) {
        self.0.insert(object, head);
    }
}
