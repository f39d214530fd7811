//! Reads a partition page by page, from one view that its serving replica holds.
//!
//! Nodes of version 0.1 hold no views. They are read by plain lists, whose pages form one view only if they have the
//! same revision.

use std::time::Instant;

use odgm_shard_protocol::model::NameRange;
use odgm_shard_protocol::object::{CollectionName, ObjectKey, Partition};
use odgm_shard_protocol::protocol::cursor;
use odgm_shard_protocol::protocol::tally::Tally;
use odgm_shard_protocol::protocol::{Cause, Code, End, Refusal};

use super::CopyOptions;
use super::pace::Pace;
use crate::page::Pages;
use crate::retry::Retry;
use crate::{ClientError, Consistency, GridClient, Listed, Page, Result, Selected};

/// Maximum number of keys per page. The node also ends a page after 4 MiB.
const MAX_KEYS: usize = 16_384;
/// The same for a plain list. Most partitions fit into one page, which concurrent writes cannot interrupt.
const MAX_PLAIN_KEYS: usize = 1 << 18;

/// Reads all keys of a partition in key order: objects by id, each with its own value before its entries.
#[derive(Debug)]
pub struct Reader {
    pages: Pages,
    partition: Partition,
    options: CopyOptions,
    pace: Pace,
    view: Option<String>,
    /// The incarnation and the revision of the view.
    viewed: Option<(String, u64)>,
    cursor: Option<String>,
    is_finished: bool,
    is_queue: bool,
}

impl Reader {
    /// Creates a reader of the keys that match a pattern, such as `**`. Sends no request.
    pub fn new(
        client: &GridClient,
        collection: &CollectionName,
        partition: Partition,
        pattern: &str,
        options: CopyOptions,
    ) -> Self {
        let selected = Selected {
            collection: collection.clone(),
            pattern: pattern.to_owned(),
            partition: Some(partition),
            values: true,
            consistency: Consistency::Strongest,
            page: MAX_KEYS,
            find: None,
        };
        let (pages, pace) = (Pages::new(client.clone(), selected), Pace::up_to(MAX_KEYS));
        Reader {
            pages,
            partition,
            options,
            pace,
            view: None,
            viewed: None,
            cursor: None,
            is_finished: false,
            is_queue: false,
        }
    }

    /// Keeps only the ids in a range or, if the pattern names one object, those of its entries.
    #[must_use]
    pub fn within(mut self, range: NameRange) -> Self {
        self.pages.range = range;
        self
    }

    /// Returns the next page, or `None` at the end. The first page may be empty. An object may span pages.
    /// Cancel-safe.
    ///
    /// # Errors
    /// `COMPACTED` if the view was lost, because another replica is serving or no page was requested for two
    /// minutes, or because the partition changed between two pages on a node of version 0.1.
    /// Call [`Reader::restart`] for a consistent copy; otherwise the next call continues after the
    /// last key in a new view. Other errors are those of [`Lister::next_page`](crate::Lister::next_page).
    pub async fn next_page(&mut self) -> Result<Option<Page>> {
        let partition = self.partition;
        let page = |(objects, end): (_, End)| Page {
            partition,
            revision: end.revision,
            incarnation: end.incarnation,
            objects,
        };
        let fetched = match self.fetch("pack").await {
            Err(ClientError::Refused(refused))
                if refused.cause() == Some(Cause::UnknownParameter("pack")) =>
            {
                self.fetch_plain().await.map(Some)
            }
            fetched => fetched,
        };
        Ok(fetched?.map(page))
    }

    /// Like [`Reader::next_page`], but the node sends only the tally of the keys. Each page has its own view.
    ///
    /// # Errors
    /// As [`Lister::next_page`](crate::Lister::next_page).
    pub async fn next_tally(&mut self) -> Result<Option<Tally>> {
        let Some((_, end)) = self.fetch("tally").await? else { return Ok(None) };
        Ok(Some(*end.tally.ok_or_else(|| ClientError::Malformed("END lacks the tally".to_owned()))?))
    }

    /// `form` is the parameter that selects the form of the page.
    async fn fetch(&mut self, form: &str) -> Result<Option<(Vec<Listed>, End)>> {
        let mut retry = Retry::copy(self.options.max_outage);
        if self.cursor.is_none() && !self.is_finished {
            // With the number of partitions known, a reply from a replaced partition is recognized. A failure
            // recurs below.
            drop(self.pages.client.partitions(&self.pages.selected.collection).await);
        }
        while !self.is_finished {
            let mut parameters = vec![(form, "1")];
            parameters.extend((form == "pack").then(|| ("view", self.view.as_deref().unwrap_or("new"))));
            parameters.extend(self.options.restoring.then_some(("restoring", "1")));
            let (started, keys) = (Instant::now(), self.pace.keys());
            match self.pages.fetch(self.partition, self.cursor.as_deref(), keys, &parameters).await {
                Ok((objects, end)) => {
                    let count = end.tally.as_ref().map_or(objects.len(), |tally| tally.keys as usize);
                    self.pace.record(count, started.elapsed());
                    self.advance(&end);
                    return Ok(Some((objects, end)));
                }
                Err(ClientError::Refused(refused)) => {
                    if refused.code == Code::Compacted {
                        (self.view, self.viewed) = (None, None);
                    }
                    return Err(ClientError::Refused(refused));
                }
                Err(error) => {
                    self.pace.record(keys, started.elapsed());
                    retry.after_error(error).await?;
                }
            }
        }
        Ok(None)
    }

    async fn fetch_plain(&mut self) -> Result<(Vec<Listed>, End)> {
        let (mut retry, mut keys) = (Retry::copy(self.options.max_outage), MAX_PLAIN_KEYS);
        let (objects, end) = loop {
            match self.pages.fetch(self.partition, self.cursor.as_deref(), keys, &[]).await {
                Ok(page) => break page,
                Err(error) => retry.after_error(error).await?,
            }
            keys /= 8;
        };
        if self.viewed.take().is_some_and(|viewed| viewed != (end.incarnation.clone(), end.revision)) {
            let message = "the partition changed while it was read from a node that runs an older version; \
                           pause the writes, or upgrade the node";
            return Err(ClientError::Refused(Refusal::new(Code::Compacted, message)));
        }
        self.advance(&end);
        Ok((objects, end))
    }

    /// Returns whether the pages so far say that a worker has claimed from the partition.
    pub fn is_queue(&self) -> bool {
        self.is_queue
    }

    fn advance(&mut self, end: &End) {
        self.is_queue |= end.queue == Some(true);
        (self.is_finished, self.cursor) = (end.next.is_none(), end.next.clone());
        (self.view, self.viewed) = (end.view.clone(), Some((end.incarnation.clone(), end.revision)));
    }

    /// Continues shortly before a key, with a small page, unless the reader has already passed that point.
    pub fn skip_to(&mut self, key: &ObjectKey) {
        // A name sorts after its prefixes.
        let mut before = key.to_string();
        before.pop();
        let Ok(before) = before.trim_end_matches('/').parse::<ObjectKey>() else { return };
        if self.cursor.as_deref().and_then(cursor::decode).is_none_or(|last| last < before) {
            self.cursor = Some(cursor::encode(&before));
            self.pace = Pace::up_to(MAX_KEYS);
        }
    }

    /// Starts again at the first key, in a new view.
    pub fn restart(&mut self) {
        (self.view, self.viewed, self.cursor, self.is_finished) = (None, None, None, false);
    }
}
