//! A put or delete on a key with wildcards. It applies to the matching keys that have a value, page by page.

use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_transport::{KeyExpr, intersects};

use super::earlier_names::Earlier;
use super::sample::{Arrival, HeldSample};
use crate::Result;
use crate::cluster::capture::Capture;
use crate::shard::budget::Reservation;
use crate::state::{ObjectView, Selection};

/// Maximum number of keys that one page reads.
const PAGE_KEYS: usize = 2048;
/// Bytes of values, read or written, after which a page ends.
const PAGE_BYTES: usize = 2 << 20;

#[derive(Debug, Clone)]
pub(super) struct Wildcard {
    pub(super) capture: Arc<Capture>,
    pub(super) keys: KeyExpr<'static>,
    /// Makes a delete apply to earlier keys instead of the captured ones.
    pub(super) earlier: Option<Earlier>,
    pub(super) value: Option<Value>,
    pub(super) fingerprint: u64,
    pub(super) arrival: Arrival,
    /// See [`HeldSample::sent`].
    pub(super) sent: Option<Duration>,
    /// Values with a later commit time may be newer than this sample. `None` while only this replica has written.
    pub(super) until: Option<u64>,
    /// The last key of the previous page.
    pub(super) after: Option<ObjectKey>,
    pub(super) _reservation: Arc<Reservation>,
}

/// Stored keys that match, with their commit times.
#[derive(Debug, Default)]
pub(super) struct Page {
    pub(super) keys: Vec<(ObjectKey, u64)>,
    /// The key after which the next page starts.
    pub(super) next: Option<ObjectKey>,
}

impl Wildcard {
    pub(super) fn matches(&self, key: &ObjectKey) -> bool {
        let name = match &self.earlier {
            None => self.capture.original_key(key),
            Some(earlier) => earlier.name_of(key).filter(|name| intersects(self.capture.keys(), name)),
        };
        name.is_some_and(|name| intersects(&self.keys, &name))
    }

    fn selection(&self) -> Selection {
        match &self.earlier {
            None => self.capture.selection(&self.keys),
            Some(earlier) => earlier.selection(),
        }
    }

    /// Returns whether a later page may change one of these keys or, for an own value, its entries.
    pub(super) fn concerns(&self, keys: &[ObjectKey]) -> bool {
        let selection = self.selection();
        keys.iter().any(|key| {
            selection.contains(key) && self.after.as_ref().is_none_or(|after| after.object <= key.object)
        })
    }

    pub(super) fn sample(&self, key: ObjectKey) -> HeldSample {
        let Wildcard { fingerprint, arrival, sent, .. } = *self;
        HeldSample {
            time: None,
            dropped: None,
            is_unordered: false,
            key,
            value: self.value.clone(),
            ttl: self.capture.ttl,
            every: None,
            arrival,
            sent,
            fingerprint,
            reservation: None,
        }
    }

    /// Blocks on disk I/O.
    pub(super) fn next_page(&self, view: &ObjectView) -> Result<Page> {
        let (selection, mut page, mut bytes) = (self.selection(), Page::default(), 0);
        for (count, row) in (1..).zip(view.list(&selection.without_payloads(), self.after.as_ref())) {
            let (key, record) = row?;
            bytes += record.value.size();
            if record.value.encoding != Value::NONE_ENCODING && self.matches(&key) {
                bytes += self.value.as_ref().map_or(0, Value::size);
                page.keys.push((key.clone(), record.time));
            }
            if count >= PAGE_KEYS || bytes >= PAGE_BYTES {
                return Ok(Page { next: Some(key), ..page });
            }
        }
        Ok(page)
    }
}
