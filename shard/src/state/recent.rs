//! The heads of the objects that were changed last, in memory: each write reads its object's head, and what is
//! written is often written again.

use quick_cache::unsync::Cache;

use super::layout::{self, Head, HeadRow, Summary};
use crate::Result;
use crate::object::ObjectId;

/// How many heads a replica keeps: about 1 MiB of them.
const HEADS: usize = 8192;

/// A head as the data layer holds it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredHead {
    pub(crate) head: Head,
    /// Its row holds the object's own value, too.
    pub(crate) holds_value: bool,
    /// The summary of that value, if known: an overwrite needs its size.
    pub(crate) value: Option<Summary>,
}

impl StoredHead {
    pub(crate) fn of(row: &HeadRow) -> Result<Self> {
        let value = row.value.as_ref().map(layout::decode_stored).transpose()?.map(|stored| stored.summary());
        Ok(StoredHead { head: row.head, holds_value: value.is_some(), value })
    }
}

/// `None` for an object that is not there. Given up when a batch is not written.
#[derive(Debug)]
pub(crate) struct RecentHeads(Cache<ObjectId, Option<StoredHead>>);

impl Default for RecentHeads {
    fn default() -> Self {
        RecentHeads(Cache::new(HEADS))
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
