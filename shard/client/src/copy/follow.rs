//! Reads the changes of a partition after its copy, page by page, from the history of its serving replica.

use std::collections::BTreeMap;
use std::time::Instant;

use odgm_shard_protocol::object::{CollectionName, Partition};
use odgm_shard_protocol::protocol::bulk::Write;
use odgm_shard_protocol::protocol::quiet;

use super::pace::Pace;
use crate::{ClientError, Event, GridClient, Listed, Place, Result};

/// Maximum number of changes per page.
const MAX_CHANGES: usize = 4096;
/// Intended size of a page. A replay is limited only by count, so the count follows the size of recent changes.
const PAGE_BYTES: usize = 4 << 20;

/// Reads the changes of a partition in order. The caller keeps the position: after a copy, it is the revision
/// of the first page plus one, in the incarnation of that page.
#[derive(Debug)]
pub struct Follower {
    client: GridClient,
    collection: CollectionName,
    partition: Partition,
    pattern: String,
    keys_only: bool,
    pace: Pace,
    /// The average size of the changes in the last page that had any.
    change_bytes: usize,
}

/// Consecutive changes of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changes {
    /// The changes. The delete of an object's own value concerns only that key: each entry has its own event,
    /// and in an `mst` or `eventual` collection newer entries may remain.
    pub events: Vec<Event>,
    /// The revision at which the next page starts.
    pub next: u64,
    /// The last revision of the partition.
    pub revision: u64,
    /// Whether a large object was deleted whose remaining events will follow `revision`.
    pub is_deleting: bool,
}

impl Follower {
    /// Creates a follower. Sends no request.
    pub fn new(client: &GridClient, collection: &CollectionName, partition: Partition) -> Self {
        let (client, collection) = (client.clone(), collection.clone());
        Follower {
            client,
            collection,
            partition,
            pattern: "**".to_owned(),
            keys_only: false,
            pace: Pace::up_to(MAX_CHANGES),
            change_bytes: 1,
        }
    }

    /// Returns only the changes of the keys that match a pattern.
    #[must_use]
    pub fn matching(self, pattern: &str) -> Self {
        Follower { pattern: pattern.to_owned(), ..self }
    }

    /// Returns the changes with empty payloads.
    #[must_use]
    pub fn keys_only(self) -> Self {
        Follower { keys_only: true, ..self }
    }

    /// Returns the page that starts at a position. It is empty if there is no change yet. Cancel-safe.
    ///
    /// # Errors
    /// `COMPACTED` if the changes are no longer retained or the incarnation differs, and `UNSUPPORTED` if the
    /// collection retains none: copy the partition again. [`ClientError::Unknown`] if no complete page arrives
    /// before the client's deadline; the next call then requests a smaller one.
    pub async fn changes(&mut self, from: &Place) -> Result<Changes> {
        let limit = self.pace.keys().min(PAGE_BYTES / self.change_bytes).max(1);
        let (first, count) = (from.next.to_string(), limit.to_string());
        let mut parameters = vec![("from", first.as_str()), ("limit", count.as_str())];
        parameters.extend(from.incarnation.as_deref().map(|incarnation| ("incarnation", incarnation)));
        parameters.extend(self.keys_only.then_some(("keys", "1")));
        let started = Instant::now();
        let replayed = self.client.replay(&self.collection, self.partition, &self.pattern, &parameters).await;
        let (events, end) = replayed.inspect_err(|error| {
            if matches!(error, ClientError::Unknown { .. }) {
                self.pace.record(limit, started.elapsed());
            }
        })?;
        if !events.is_empty() {
            let bytes: usize =
                events.iter().map(|event| event.found.value.len() + event.found.attachment.len()).sum();
            self.change_bytes = (bytes / events.len()).max(1);
            self.pace.record(events.len(), started.elapsed());
        }
        let next = end.next.as_deref().and_then(|next| next.parse::<u64>().ok());
        let next =
            next.ok_or_else(|| ClientError::Malformed("the END of a replay has no next".to_owned()))?;
        Ok(Changes { events, next, revision: end.revision, is_deleting: end.deleting == Some(true) })
    }
}

impl GridClient {
    /// Returns the last revision of each partition in which no key that matches a pattern has changed from its revision in
    /// `from` on. Makes one attempt, and omits the partitions that do not confirm it. Needs cluster format 8.
    pub async fn quiet_partitions(
        &self,
        selected: (&CollectionName, &str),
        incarnation: &str,
        from: &[u64],
    ) -> BTreeMap<Partition, u64> {
        let mut found = BTreeMap::new();
        let Some(mut replies) = self.ask_quiet(selected, incarnation, from) else { return found };
        while found.len() < from.len()
            && let Some(reply) = replies.next().await
        {
            found.extend(reply.err().as_ref().and_then(quiet::decode));
        }
        found
    }
}

impl From<Event> for Write {
    fn from(Event { key, deleted, found, .. }: Event) -> Self {
        if deleted { Write { key, value: None, expiry_ms: 0 } } else { Write::from(Listed { key, found }) }
    }
}
